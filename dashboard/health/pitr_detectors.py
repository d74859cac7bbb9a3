"""The problems of point-in-time recovery, which only superusers may know about."""

from __future__ import annotations

from collections.abc import Iterator

from dashboard.health.detectors.pitr import Kind, PitrProblem, gap_problem, problems_of, recent_gaps
from dashboard.health.problem_kinds import PITR_KINDS
from dashboard.health.problems import Problem, Scope
from jobs.models import PitrServer
from jobs.models.notification import EventKind


def server_path(server: PitrServer) -> str:
    return f"/admin/pitr/{server.pk}/"


def servers_with_problems(scope: Scope) -> dict[PitrServer, list[PitrProblem]]:
    """Return each server that the viewer may know about, and its problems. Use it with `Scope.load`."""
    servers = PitrServer.objects.select_related("storage") if scope.is_superuser else ()
    return {server: problems_of(server) for server in servers}


def server_problems(scope: Scope) -> Iterator[Problem]:
    """Yield the problems of all servers.

    A viewer sees a server's gaps as one problem. Otherwise each is its own, so that every one is notified.
    """
    for server, problems in scope.load(servers_with_problems).items():
        for found in problems:
            if found.kind is Kind.GAP and scope.viewer is None:
                yield from (_problem(server, gap_problem(server, gap), gap.pk) for gap in recent_gaps(server))
            else:
                yield _problem(server, found, server.pk)


def _problem(server: PitrServer, found: PitrProblem, key: object) -> Problem:
    # An overdue event is suppressed if its likely cause, a missing worker, is reported.
    is_late = found.kind is Kind.NOT_STREAMING and not server.error
    return Problem(
        PITR_KINDS[found.kind], server.name, server_path(server), found.detail, found.since, found.remedy,
        key=str(key), event=EventKind.OVERDUE if is_late else None, label=f"The server {server.name}",
    )  # fmt: skip
