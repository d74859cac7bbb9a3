"""The `doctor` checks for schedules: one finding per schedule, listing all its problems."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from django.utils import timezone

from jobs.health.doctor.finding import Finding, failed, merge_findings, warning
from jobs.models import Storage
from jobs.models.selection import has_data
from pgbr.invocation import command
from schedules import problems, self_backup
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import Schedule

START_WORKER_REMEDY = f"Its time is computed by any worker's upkeep: start one with `{command('runworker')}`."
CHECK_QUEUE_REMEDY = (
    f"Check that a worker is running (`{command('runworker')}`) and the queue (`{command('list_jobs')}`)."
)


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


def check_self_backup() -> Iterator[Finding]:
    """Yield a warning if schedules are enabled but none backs up pgbr's metadata database."""
    if self_backup.is_missing():
        yield warning(
            "backup of pgbr itself", "No schedule backs up pgbr's own database.",
            f"Add one: `{command('add_self_backup')}`.",
        )  # fmt: skip


def _ok_message(schedule: Schedule) -> str:
    scope = "" if schedule.scope.is_full else f" ({schedule.scope.label})"
    return f"next run {_format_time(schedule.next_run_at)}{scope}" if schedule.enabled else "switched off"


def _schedule_findings(
    schedule: Schedule, health: ScheduleHealth, storages: list[Storage], subject: str
) -> Iterator[Finding]:
    now = timezone.now()
    if error := problems.blocking_error(schedule):
        yield failed(subject, f"It cannot run: {error}", "Edit it: its page says what is wrong.")
    elif problems.was_never_processed(schedule, now):
        yield failed(subject, "It has never been looked at, and so never fires.", START_WORKER_REMEDY)
    elif health.overdue:
        due = _format_time(problems.overdue_since(schedule, now))
        yield failed(subject, f"It is overdue: due at {due}.", CHECK_QUEUE_REMEDY)
    if schedule.enabled and health.failures:
        remedy = f"Read the log of its last run, and back up {schedule.database.name!r} again."
        yield failed(subject, f"Its last runs failed: {health.failures} in a row.", remedy)
    if schedule.enabled and (missed := problems.missed_slot(schedule, health, now)):
        newest = f"is of {_format_time(health.last_success)}" if health.last_success else "is missing"
        message = f"Its newest good backup {newest}, though one was promised for {_format_time(missed)}."
        remedy = f"Back up {schedule.database.name!r} now, and see what became of that run."
        yield failed(subject, message, remedy)
    if schedule.enabled and (drill := health.failed_drill):
        remedy = "Fix the cause, run the schedule again and drill the new backup."
        if drill.backup_id and not drill.backup_failed:
            remedy = f"Fix the cause, then run `{command('drill')} {drill.backup_id}`."
        yield failed(subject, f"Its last {drill.label}: {drill.error}", remedy)
    for storage in storages:
        message = f"Its storage {storage.name!r} failed its last test."
        yield failed(subject, message, "Mend it, and test it again.")
    if health.copies_lagging:
        message = f"{health.copies_lagging} copies to further storages are late."
        yield warning(subject, message, "See whether those storages answer.")
    if schedule.retention_error:
        message = f"Old backups cannot be cleared away: {schedule.retention_error}"
        yield warning(subject, message, "Mend what it says; it is tried again by itself.")


def _format_time(at: datetime | None) -> str:
    return f"{at:%Y-%m-%d %H:%M} UTC" if at else "not computed yet"
