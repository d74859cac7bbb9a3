"""Schedules as listed on a database's page."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from django.utils.safestring import SafeString

from schedules.admin import columns
from schedules.admin.badges import render_badges
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import Schedule


@dataclass(frozen=True)
class ScheduleRow:
    schedule: Schedule
    health: ScheduleHealth | None

    @property
    def words(self) -> str:
        return columns.describe_timing(self.schedule)

    @property
    def next_run(self) -> SafeString | str:
        return columns.format_next_run(self.schedule)

    @property
    def badges(self) -> SafeString:
        return render_badges(self.schedule, self.health)


def with_health(schedules: Iterable[Schedule]) -> list[ScheduleRow]:
    """Pair each schedule with its health, which is computed in bulk."""
    rows = list(schedules)
    found = health_by_schedule(Schedule.objects.filter(pk__in=[row.pk for row in rows])) if rows else {}
    return [ScheduleRow(row, found.get(row.pk)) for row in rows]
