"""The `doctor` checks for schedules: one finding per schedule, listing all its problems."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from django.utils import timezone

from dashboard.health import schedule_problems as problems
from dashboard.health.doctor.finding import failed, finding_of, merge_findings, warning
from jobs.models import Storage
from jobs.models.scope_queries import has_data
from jobs.runtime.finding import Finding
from pgbr.invocation import command
from pgbr.util.text import format_utc
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import Schedule

START_WORKER_ADVICE = f"Workers compute the next run time. Start one with `{command('runworker')}`."


def check_schedules() -> Iterator[Finding]:
    rows = Schedule.objects.select_related("user", "database")
    health, broken_storages = health_by_schedule(Schedule.objects.all()), problems.unusable_storages()
    with_data = set(rows.filter(has_data(), enabled=True).values_list("database_id", flat=True))
    for schedule in rows.order_by("name", "user_id"):
        subject = f"schedule {schedule.name!r}"
        storages = broken_storages.get(schedule.pk, [])
        found = list(_schedule_findings(schedule, health[schedule.pk], storages, subject))
        if schedule.enabled and schedule.database_id not in with_data:
            message = (
                f"Its backups are schema only. No schedule backs up the data of {schedule.database.name!r}."
            )
            found.append(warning(subject, message, "Add a schedule that makes full backups."))
        yield merge_findings(subject, found, _ok_message(schedule))


def _ok_message(schedule: Schedule) -> str:
    scope = "" if schedule.scope.is_full else f" ({schedule.scope.label})"
    return f"next run {_format_time(schedule.next_run_at)}{scope}" if schedule.enabled else "disabled"


def _schedule_findings(
    schedule: Schedule, health: ScheduleHealth, storages: list[Storage], subject: str
) -> Iterator[Finding]:
    """Yield the schedule's problems, and the results of checks that are too slow for the list of problems."""
    now = timezone.now()
    if not problems.blocking_error(schedule) and problems.was_never_processed(schedule, now):
        yield failed(subject, "No worker has processed the schedule, so it cannot run.", START_WORKER_ADVICE)
    yield from map(finding_of, problems.problems_of(schedule, health))
    if schedule.enabled and (missed := problems.missed_slot(schedule, health, now)):
        newest = _format_time(health.last_success) if health.last_success else "none"
        message = f"The backup due at {_format_time(missed)} is missing. Last successful backup: {newest}."
        remedy = f"Back up {schedule.database.name!r} now, then check why that run made no backup."
        yield failed(subject, message, remedy)
    for storage in storages:
        message = f"Storage {storage.name!r} failed its last test."
        yield failed(subject, message, "Fix the storage and test it again.")


def _format_time(at: datetime | None) -> str:
    return format_utc(at) if at else "not computed yet"
