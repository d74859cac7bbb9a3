"""Per-database summaries of schedules and their problems."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from django.contrib.postgres.aggregates import BoolOr
from django.db.models import Min, Q

from dashboard.health.problems import Scope
from dashboard.health.schedule_problems import blocking_error, unhealthy_schedules
from jobs.models.scope_queries import has_data
from schedules.models import Schedule


@dataclass(frozen=True)
class ScheduleSummary:
    """A summary of the schedules of one database.

    - `exists`: it has a schedule.
    - `has_enabled`: it has an enabled schedule.
    - `includes_data`: an enabled schedule is not schema-only.
    - `drill_failed`: the last drill of an enabled schedule did not pass.
    """

    exists: bool = False
    has_enabled: bool = False
    next_run: datetime | None = None
    overdue: bool = False
    includes_data: bool = False
    drill_failed: bool = False


def summarize_by_database(scope: Scope) -> dict[UUID, ScheduleSummary]:
    """Summarize the schedules of each database."""
    unhealthy = scope.load(unhealthy_schedules)
    overdue = {one.database_id for one, health in unhealthy if health.overdue or blocking_error(one)}
    drill_failed = {one.database_id for one, health in unhealthy if one.enabled and health.failed_drill}
    fires = Q(enabled=True) & (Q(broken__isnull=True) | Q(broken=""))
    of_each = scope.visible(Schedule.objects.all()).order_by().values("database_id")
    rows = of_each.annotate(
        has_enabled=BoolOr("enabled"),
        next_run=Min("next_run_at", filter=fires),
        data=BoolOr("enabled", filter=has_data(), default=False),
    ).values_list("database_id", "has_enabled", "next_run", "data")
    return {
        database: ScheduleSummary(
            exists=True,
            has_enabled=has_enabled,
            next_run=next_run,
            overdue=database in overdue,
            includes_data=data,
            drill_failed=database in drill_failed,
        )
        for database, has_enabled, next_run, data in rows
    }
