"""Template tags that show schedules on database, backup and storage pages.

The pages belong to `jobs`, which cannot import `schedules`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django import template
from django.urls import reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from dashboard.pages.schedules.columns import format_next_run, format_relative_time, render_badges
from dashboard.pages.schedules.timing import format_in_zone
from jobs.models import BackupJob, Database, Storage
from schedules import encryption, nightly, reruns
from schedules.health import health_by_schedule
from schedules.models import Schedule

register = template.Library()


@register.filter
def at(instant: datetime, zone: str) -> SafeString:
    """Format a time in `zone`, with a tooltip giving it to the second in the viewer's time zone."""
    tooltip, shown = formats.exact(instant), format_in_zone(instant, zone)
    return format_html('<time datetime="{}" title="{}">{}</time>', instant.isoformat(), tooltip, shown)


@register.inclusion_tag("schedules/of_database.html", takes_context=True)
def schedules_of(context: Mapping[str, Any], database: Database) -> dict[str, Any]:
    schedules = list(Schedule.objects.filter(database=database).order_by("name")[:20])
    ids = [each.pk for each in schedules]
    health = health_by_schedule(Schedule.objects.filter(pk__in=ids)) if schedules else {}
    rows = [(each, render_badges(each, health.get(each.pk)), format_next_run(each)) for each in schedules]
    return {"database": database, "rows": rows, "can_administer": context.get("can_administer")}


@register.inclusion_tag("schedules/of_backup.html")
def schedule_of(backup: BackupJob) -> dict[str, Any]:
    schedule = Schedule.objects.filter(pk=backup.schedule_id).first() if backup.schedule_id else None
    skipped = encryption.skipped_storages(backup, schedule) if schedule else []
    slot = format_relative_time(backup.slot, schedule.timezone if schedule else "UTC") if backup.slot else ""
    context: dict[str, Any] = {"backup": backup, "schedule": schedule, "slot": slot, "skipped": skipped}
    if rerun := reruns.rerun_of(backup):
        page = reverse(f"admin:jobs_{rerun._meta.model_name}_change", args=[rerun.pk])
        context |= {"rerun": rerun, "rerun_url": page, "rerun_status": formats.status(rerun.status)}
    return context


@register.simple_tag
def encrypting_schedules(storage: Storage) -> list[Schedule]:
    """Return the schedules that store encrypted backups in the storage."""
    return [schedule for schedule, recipients in encryption.schedules_writing_to(storage) if recipients]


@register.filter
def gets_drills(database: Database) -> bool:
    return nightly.gets_drills(database)


@register.simple_tag
def drilling_schedules(storage: Storage) -> list[Schedule]:
    """Return the schedules with drills that store backups in the storage."""
    found = encryption.schedules_writing_to(storage)
    return [schedule for schedule, _ in found if schedule.drill_every or schedule.drill_days]
