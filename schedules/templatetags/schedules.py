"""Template tags that show schedules on database, backup and storage pages.

Those pages belong to `jobs`, which cannot import `schedules`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django import template
from django.utils.html import format_html
from django.utils.safestring import SafeString

from jobs.admin.common import formats
from jobs.models import BackupJob, Database, Storage
from schedules import encryption
from schedules.admin import columns
from schedules.admin.columns import render_badges
from schedules.admin.timing import format_in_zone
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


register = template.Library()


@register.filter
def at(instant: datetime, zone: str) -> SafeString:
    """Format a time in `zone`, with a tooltip giving it to the second in the viewer's time zone."""
    seen, shown = formats.exact(instant), format_in_zone(instant, zone)
    return format_html('<time datetime="{}" title="{}">{}</time>', instant.isoformat(), seen, shown)


@register.inclusion_tag("schedules/of_database.html", takes_context=True)
def schedules_of(context: Mapping[str, Any], database: Database) -> dict[str, Any]:
    rows = Schedule.objects.filter(database=database).order_by("name")[:20]
    shown = {"database": database, "lines": with_health(rows)}
    return shown | {"can_administer": context.get("can_administer")}


@register.inclusion_tag("schedules/of_backup.html")
def schedule_of(backup: BackupJob) -> dict[str, Any]:
    schedule = Schedule.objects.filter(pk=backup.schedule_id).first() if backup.schedule_id else None
    skipped = encryption.skipped_storages(backup, schedule) if schedule else []
    return {"backup": backup, "schedule": schedule, "slot": slot_of(backup, schedule), "skipped": skipped}


@register.simple_tag
def encrypting_schedules(storage: Storage) -> list[Schedule]:
    """Return the schedules that store encrypted backups in the storage."""
    return [schedule for schedule, recipients in encryption.schedules_writing_to(storage) if recipients]


@register.simple_tag
def drilling_schedules(storage: Storage) -> list[Schedule]:
    """Return the schedules with drills that store backups in the storage."""
    found = encryption.schedules_writing_to(storage)
    return [schedule for schedule, _ in found if schedule.drill_every or schedule.drill_days]


def slot_of(backup: BackupJob, schedule: Schedule | None) -> str:
    if backup.slot is None:
        return ""
    return columns.format_relative_time(backup.slot, schedule.timezone if schedule else "UTC")
