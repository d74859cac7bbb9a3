"""Formatting of schedules for command output."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from django.db.models import QuerySet

from jobs.management.text import format_time, printable
from schedules.cron import CronError
from schedules.cron.describe import describe_cron
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import Keeping, Schedule
from schedules.retention import Policy

HEADERS = ("NAME", "DATABASE", "WHEN", "NEXT RUN", "LAST SUCCESS", "SCOPE", "HEALTH")


def load_with_health(schedules: QuerySet[Schedule]) -> list[tuple[Schedule, ScheduleHealth]]:
    """Return the schedules sorted by name, each with its health."""
    health = health_by_schedule(schedules)
    rows = schedules.select_related("database").prefetch_related("schedulestorage_set__storage")
    return [(row, health[row.id]) for row in rows.order_by("name", "id") if row.id in health]


def describe_timing(schedule: Schedule) -> str:
    """Describe when a schedule runs and in which time zone, in English.

    An invalid cron expression is shown unchanged.
    """
    try:
        description = describe_cron(schedule.cron_expression)
    except CronError:
        description = schedule.cron_expression
    return printable(f"{description} ({schedule.timezone})")


def describe_health(schedule: Schedule, found: ScheduleHealth) -> str:
    """Describe the schedule's health with the badge labels, listing all problems, worst first."""
    copies = "1 copy" if found.copies_lagging == 1 else f"{found.copies_lagging} copies"
    problems = (
        (found.broken, "broken"),
        (found.overdue, "overdue"),
        (found.failures == 1, "last run failed"),
        (found.failures > 1, f"failing: {found.failures} times"),
        (found.failed_drill, found.failed_drill.label if found.failed_drill else ""),
        (found.copies_lagging, f"{copies} lagging"),
        (schedule.retention_error, "retention failing"),
    )
    if wrong := [description for is_so, description in problems if is_so]:
        return ", ".join(wrong)
    if found.running:
        return "running"
    if not schedule.enabled:
        return "off"
    return "healthy" if found.last_success else "no backup yet"


def table_cells(schedule: Schedule, found: ScheduleHealth) -> tuple[str, ...]:
    return (
        printable(schedule.name),
        printable(schedule.database.name),
        describe_timing(schedule),
        format_time(found.next_run_at),
        format_time(found.last_success),
        schedule.scope.label,
        describe_health(schedule, found),
    )


def as_dict(schedule: Schedule, found: ScheduleHealth) -> dict[str, Any]:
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
        "skip_missed": schedule.skip_missed,
        "overlap": schedule.overlap,
        "seal_to": schedule.seal_to.splitlines(),
        "keep": _retention_rules(schedule),
        "keep_failed": schedule.keep_failed,
        "keep_proven": schedule.keep_proven,
        "drill_every": schedule.drill_every,
        "drill_days": schedule.drill_days,
        "storages": [
            {"name": each.storage.name, "keep": _retention_rules(each)}
            for each in schedule.schedulestorage_set.all()
        ],
        "state": describe_health(schedule, found),
        "next_run_at": _iso(found.next_run_at),
        "last_slot": _iso(schedule.last_slot),
        "last_status": found.last_status,
        "last_success": _iso(found.last_success),
        "last_success_id": found.last_success_id,
        "failures": found.failures,
        "overdue": found.overdue,
        "running": found.running,
        "copies_lagging": found.copies_lagging,
        "drill_error": found.failed_drill.error if found.failed_drill else None,
        "broken": found.broken,
        "retention_error": schedule.retention_error,
    }


def _retention_rules(row: Keeping) -> dict[str, int]:
    return {name.removeprefix("keep_"): value for name, value in vars(Policy.of(row)).items() if value}


def _iso(value: datetime | None) -> str | None:
    return value.isoformat() if value else None
