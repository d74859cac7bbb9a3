"""The problems of point-in-time recovery, as the Overview ties them to the servers' databases."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from dataclasses import replace
from uuid import UUID

from dashboard.health import pitr_kinds
from dashboard.health.pitr_problems import server_path, servers_with_problems
from dashboard.health.problems import Problem, Scope
from dashboard.health.protection import databases_with_server_problems
from jobs.models import PitrServer
from jobs.pitr.moved_databases import unprotected_databases
from jobs.pitr.source.source_access import is_unreachable


def tie_to_databases(
    problems: Iterable[Problem], scope: Scope, restored: Container[UUID]
) -> Iterator[Problem]:
    """Name the databases of each server's problem in `about`, and link to the next step after a loss.

    `restored` has the ids of the databases that only await their switch to a new server.
    """
    servers = {server_path(server): server for server in scope.load(servers_with_problems)}
    for problem in problems:
        server = servers.get(problem.url)
        yield _tie(problem, server, scope, restored) if server else problem


def _tie(problem: Problem, server: PitrServer, scope: Scope, restored: Container[UUID]) -> Problem:
    # The original advice names commands, so `status` keeps it.
    if problem.kind is pitr_kinds.DATABASE_MOVED and (moved := unprotected_databases(server)):
        return replace(
            problem,
            about=tuple(database.pk for database in moved),
            remedy=f"Enable it for the new server of {moved[0].name}, or dismiss this problem.",
            fix_url=f"/admin/jobs/database/{moved[0].pk}/overview/",
            doctor_advice=problem.advice,
        )
    if problem.kind is pitr_kinds.SLOT_LEFT:
        remedy = "Try again on the server's page or, if the server is gone, click Mark as dropped there."
        return replace(problem, remedy=remedy, fix_url=problem.url, doctor_advice=problem.advice)
    on_server = [each for each, its in scope.load(databases_with_server_problems).items() if its == server]
    problem = replace(problem, about=tuple(database.pk for database in on_server))
    waiting = [each for each in on_server if each.pk not in restored and not each.target_only]
    if problem.kind is pitr_kinds.NOT_STREAMING and is_unreachable(server) and waiting:
        remedy = f"pgbr keeps trying. If the server is lost, restore {waiting[0].name} on a new one."
        return replace(problem, remedy=remedy, fix_url=f"/admin/jobs/restore/{waiting[0].pk}/?what=server")
    return problem
