"""Schedules with their health, in words and as JSON, for commands and the API."""

from __future__ import annotations

from typing import Any

from django.db.models import QuerySet

from pgbr.util.text import iso_time
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import Keeping, Schedule
from schedules.retention import Policy
from schedules.spec import SETTINGS


def load_with_health(schedules: QuerySet[Schedule]) -> list[tuple[Schedule, ScheduleHealth]]:
    """Return the schedules sorted by name, each with its health."""
    health = health_by_schedule(schedules)
    rows = schedules.select_related("database", "refresh_target")
    rows = rows.prefetch_related("schedulestorage_set__storage")
    return [(row, health[row.id]) for row in rows.order_by("name", "id") if row.id in health]


def describe_timing(schedule: Schedule) -> str:
    """Describe when a schedule runs and in which time zone, in English.

    An invalid cron expression is shown unchanged.
    """
    return f"{schedule.cron_description} ({schedule.timezone})"


def describe_health(schedule: Schedule, health: ScheduleHealth) -> str:
    """Describe the schedule's health with the badge labels, listing all problems, worst first.

    The result is also the `state` value of --json output, so its wording must not change.
    """
    copies = "1 copy" if health.copies_lagging == 1 else f"{health.copies_lagging} copies"
    problems = (
        (health.broken, "broken"),
        (health.overdue, "overdue"),
        (health.failures == 1, "last run failed"),
        (health.failures > 1, f"failing: {health.failures} times"),
        (health.failed_drill, health.failed_drill.label if health.failed_drill else ""),
        (health.refresh_error, "refresh failed"),
        (health.copies_lagging, f"{copies} lagging"),
        (schedule.retention_error, "retention failing"),
    )
    labels = [label for applies, label in problems if applies]
    if labels:
        return ", ".join(labels)
    if health.running:
        return "running"
    if not schedule.enabled:
        return "off"
    return "healthy" if health.last_success else "no backup yet"


def as_dict(schedule: Schedule, health: ScheduleHealth) -> dict[str, Any]:
    """Return a schedule's settings and health as a dict for --json output.

    Times are ISO 8601 in UTC. Unset retention rules are omitted.
    """
    return {
        "id": str(schedule.id),
        "name": schedule.name,
        "database": schedule.database.name,
        "cron": schedule.cron_expression,
        "timezone": schedule.timezone,
        "words": describe_timing(schedule),
        "enabled": schedule.enabled,
        "flags": schedule.flags,
        **schedule.scope.as_dict(),
        **{name: getattr(schedule, name) for name in SETTINGS},
        "overlap": schedule.overlap,
        "seal_to": schedule.seal_to.splitlines(),
        "keep": _retention_rules(schedule),
        "refresh": schedule.refresh_target.name if schedule.refresh_target else "",
        "refresh_sql": schedule.refresh_sql,
        "storages": [
            {"name": each.storage.name, "keep": _retention_rules(each)}
            for each in schedule.schedulestorage_set.all()
        ],
        "state": describe_health(schedule, health),
        "next_run_at": iso_time(health.next_run_at),
        "last_slot": iso_time(schedule.last_slot),
        "last_status": health.last_status,
        "last_success": iso_time(health.last_success),
        "last_success_id": health.last_success_id,
        "failures": health.failures,
        "overdue": health.overdue,
        "running": health.running,
        "copies_lagging": health.copies_lagging,
        "drill_error": health.failed_drill.error if health.failed_drill else None,
        "refresh_error": health.refresh_error,
        "broken": health.broken,
        "retention_error": schedule.retention_error,
    }


def _retention_rules(row: Keeping) -> dict[str, int]:
    return {name.removeprefix("keep_"): value for name, value in vars(Policy.of(row)).items() if value}
