"""Per-database summaries of schedules and their problems."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from django.contrib.auth.models import User
from django.contrib.postgres.aggregates import BoolOr
from django.db.models import Min, Q, QuerySet

from jobs.models.scope_queries import has_data
from jobs.services import visible_to
from schedules.health import ScheduleHealth, schedules_with_problems
from schedules.models import Schedule
from schedules.problems import blocking_error

FIELDS = ("name", "user", "database", "enabled", "next_run_at", "last_slot", "broken", "retention_error")


@dataclass(frozen=True)
class ScheduleWithHealth:
    """A schedule together with its health."""

    schedule: Schedule
    health: ScheduleHealth

    @property
    def overdue(self) -> bool:
        return self.health.overdue or bool(blocking_error(self.schedule))

    @property
    def drill_failed(self) -> bool:
        return bool(self.schedule.enabled and self.health.failed_drill)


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


def visible_unhealthy_schedules(user: User) -> list[ScheduleWithHealth]:
    """Return the schedules with problems that the user can see. Uses two queries."""
    return unhealthy_schedules(visible_to(user, Schedule.objects.all()))


def unhealthy_schedules(schedules: QuerySet[Schedule]) -> list[ScheduleWithHealth]:
    found = schedules_with_problems(schedules.only(*FIELDS).order_by("name"))
    return [ScheduleWithHealth(schedule, health) for schedule, health in found]


def summarize_by_database(
    user: User, unhealthy: Collection[ScheduleWithHealth]
) -> dict[UUID, ScheduleSummary]:
    """Summarize the schedules of each database, in one query.

    `unhealthy` are the schedules that have problems.
    """
    overdue = {one.schedule.database_id for one in unhealthy if one.overdue}
    drill_failed = {one.schedule.database_id for one in unhealthy if one.drill_failed}
    fires = Q(enabled=True) & (Q(broken__isnull=True) | Q(broken=""))
    of_each = visible_to(user, Schedule.objects.all()).order_by().values("database_id")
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
