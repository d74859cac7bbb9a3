"""Schedules as listed on a database's page."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from django.utils.safestring import SafeString

from schedules.admin import columns
from schedules.admin.badges import badges
from schedules.health import Health, health
from schedules.models import Schedule


@dataclass(frozen=True)
class Line:
    schedule: Schedule
    health: Health | None

    @property
    def words(self) -> str:
        return columns.words(self.schedule)

    @property
    def next_run(self) -> SafeString | str:
        return columns.next_run(self.schedule)

    @property
    def badges(self) -> SafeString:
        return badges(self.schedule, self.health)


def with_health(schedules: Iterable[Schedule]) -> list[Line]:
    """Pair each schedule with its health, which is computed in bulk."""
    rows = list(schedules)
    found = health(Schedule.objects.filter(pk__in=[row.pk for row in rows])) if rows else {}
    return [Line(row, found.get(row.pk)) for row in rows]
