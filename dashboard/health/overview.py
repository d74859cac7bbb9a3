"""Everything that the Overview and `status` say about the databases that one user can see."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from django.conf import settings
from django.contrib.auth.models import User

from dashboard.health import problem_kinds as kinds
from dashboard.health.current import find_problems
from dashboard.health.database_rows import DatabaseRow, database_rows, mark_problems, recent_changes
from dashboard.health.detectors.databases import replacements
from dashboard.health.pitr_problems import servers_with_problems
from dashboard.health.problem_groups import group_by_kind
from dashboard.health.problems import Problem, Scope, admin_path
from dashboard.health.server_links import tie_to_databases
from jobs.access.roles import owner_label
from jobs.catalog.storages import pick_default_storage

ASK_SUPERUSER_ADVICE = "Ask a pgbr superuser, who can see the error and fix it."


class OverviewState:
    """The databases' `rows`, worst first, the recent drops and large changes, and the problems by kind."""

    def __init__(self, user: User) -> None:
        self.scope = Scope(user)
        self.servers = self.scope.load(servers_with_problems)
        self.changes = self.scope.load(recent_changes)
        self.incidents = [(database, each) for database, each in self.changes if each.is_open]
        problems = overview_problems(user, self.scope)
        self.rows = mark_problems(self.scope.load(database_rows), problems)
        self.groups = group_by_kind(problems)

    @property
    def problems(self) -> list[Problem]:
        """The problems of all groups, most severe first."""
        return [problem for group in self.groups for problem in group.items]


def overview_problems(user: User, scope: Scope) -> list[Problem]:
    """Return the problems with the links, owners and advice that the user sees. `scope` is the user's."""
    rows = scope.load(database_rows)
    listed = _without_repetitions(find_problems(scope), rows)
    found = list(tie_to_databases(listed, scope, replacements(scope)))
    owners = _owner_labels(user, rows, found)
    return [
        replace(
            _for_viewer(one, scope),
            owner=owners.get(one.user_id, ""),
            url=settings.BASE_PATH + one.url,
            fix_url=one.fix_url and settings.BASE_PATH + one.fix_url,
        )
        for one in found
    ]


def _owner_labels(user: User, rows: Sequence[DatabaseRow], found: Iterable[Problem]) -> dict[int | None, str]:
    """Return the labels of the problems' owners by user id. The viewer's own label is empty."""
    owners: dict[int | None, str] = {row.database.user_id: row.owner for row in rows}
    owners[user.pk] = ""
    owner_ids = {problem.user_id for problem in found if problem.user_id}
    for other in User.objects.filter(pk__in=owner_ids - owners.keys()):
        owners[other.pk] = owner_label(other)
    return owners


def _without_repetitions(problems: Iterable[Problem], rows: Sequence[DatabaseRow]) -> Iterator[Problem]:
    """Leave out recent changes, which have alarms, and a schedule's failure if its database reports it."""
    reported = {
        kinds.SCHEDULE_FAILING: {row.database.pk for row in rows if row.is_failing},
        kinds.SCHEDULE_DRILL_FAILED: {row.failed_drill.id for row in rows if row.failed_drill},
    }
    for problem in problems:
        is_reported = not reported.get(problem.kind, set()).isdisjoint(problem.about)
        if not is_reported and problem.kind is not kinds.DATA_CHANGED:
            yield problem


def _for_viewer(problem: Problem, scope: Scope) -> Problem:
    """Mark the default storage, and hide an instance-wide storage's error, which may have a path or a key."""
    if "storage" not in problem.facts or problem.user_id is not None:
        return problem
    default = pick_default_storage(scope.storages)
    if default and problem.url == admin_path("jobs/storage", default.pk):
        problem = replace(problem, label=f"{problem.name} (the default storage)")
    return problem if scope.is_superuser else replace(problem, detail="", remedy=ASK_SUPERUSER_ADVICE)
