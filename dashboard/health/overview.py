"""Everything that the Overview says about the databases that one user can see."""

from __future__ import annotations

from django.contrib.auth.models import User

from dashboard.health.database_rows import database_rows, mark_problems
from dashboard.health.detectors.databases import overview_problems
from dashboard.health.pitr_detectors import servers_with_problems
from dashboard.health.problem_groups import group_by_kind
from dashboard.health.problems import Problem, Scope
from dashboard.health.protection import stalled_databases
from dashboard.health.schedule_summaries import summarize_by_database
from dashboard.health.server_problems import unreachable_databases
from jobs.guide.evidence import recent_incidents


class OverviewState:
    """The databases' `rows`, worst first, the recent drops and large changes, and the problems by kind."""

    def __init__(self, user: User) -> None:
        self.scope = Scope(user)
        self.servers = self.scope.load(servers_with_problems)
        self.changes = recent_incidents(user, with_routine=True) if self.servers else []
        self.incidents = [(database, each) for database, each in self.changes if each.is_open]
        changed = {database.pk for database, _ in self.incidents}
        schedules = summarize_by_database(self.scope)
        stalled, unreachable = stalled_databases(self.scope), unreachable_databases(self.scope)
        rows = database_rows(user, schedules, changed, stalled, unreachable)
        problems = overview_problems(user, self.scope, rows)
        self.rows = mark_problems(rows, problems)
        self.groups = group_by_kind(problems)

    @property
    def problems(self) -> list[Problem]:
        """The problems of all groups, most severe first."""
        return [problem for group in self.groups for problem in group.items]
