"""The `doctor` checks for schedules: one finding per schedule, listing all its problems."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from django.utils import timezone

from jobs.health.doctor.finding import Finding, failed, merge_findings, warning
from jobs.models import Storage
from jobs.models.scope_queries import has_data
from pgbr.invocation import command
from schedules import problems, self_backup
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import Schedule

START_WORKER_REMEDY = f"Workers compute the next run time. Start one with `{command('runworker')}`."
CHECK_QUEUE_REMEDY = (
    f"Check that a worker is running (`{command('runworker')}`) and inspect the queue "
    f"(`{command('list_jobs')}`)."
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
            "backup of pgbr itself", "No schedule makes full backups of the metadata database.",
            f"Add one with `{command('add_self_backup')}`.",
        )  # fmt: skip


def _ok_message(schedule: Schedule) -> str:
    scope = "" if schedule.scope.is_full else f" ({schedule.scope.label})"
    return f"next run {_format_time(schedule.next_run_at)}{scope}" if schedule.enabled else "disabled"


def _schedule_findings(
    schedule: Schedule, health: ScheduleHealth, storages: list[Storage], subject: str
) -> Iterator[Finding]:
    now = timezone.now()
    if error := problems.blocking_error(schedule):
        yield failed(subject, f"The schedule cannot run: {error}", "Edit the schedule to fix the error.")
    elif problems.was_never_processed(schedule, now):
        yield failed(subject, "No worker has processed the schedule, so it cannot run.", START_WORKER_REMEDY)
    elif health.overdue:
        due = _format_time(problems.overdue_since(schedule, now))
        yield failed(subject, f"The schedule is overdue: a run was due at {due}.", CHECK_QUEUE_REMEDY)
    if schedule.enabled and health.failures:
        remedy = f"Check the log of the last run, then back up {schedule.database.name!r} again."
        runs = "run" if health.failures == 1 else f"{health.failures} runs"
        yield failed(subject, f"The last {runs} failed.", remedy)
    if schedule.enabled and (missed := problems.missed_slot(schedule, health, now)):
        newest = _format_time(health.last_success) if health.last_success else "none"
        message = f"The backup due at {_format_time(missed)} is missing. Last successful backup: {newest}."
        remedy = f"Back up {schedule.database.name!r} now, then check why that run made no backup."
        yield failed(subject, message, remedy)
    if schedule.enabled and (drill := health.failed_drill):
        remedy = "Fix the cause, run the schedule again and drill the new backup."
        if drill.backup_id and not drill.backup_failed:
            remedy = f"Fix the cause, then run `{command('drill')} {drill.backup_id}`."
        yield failed(subject, f"The last {drill.label}: {drill.error}", remedy)
    for storage in storages:
        message = f"Storage {storage.name!r} failed its last test."
        yield failed(subject, message, "Fix the storage and test it again.")
    if health.copies_lagging:
        copies = "1 copy is" if health.copies_lagging == 1 else f"{health.copies_lagging} copies are"
        message = f"{copies} lagging."
        yield warning(subject, message, "Check that the additional storages are reachable.")
    if schedule.retention_error:
        message = f"Expired backups cannot be deleted: {schedule.retention_error}"
        yield warning(subject, message, "Fix the cause. Deletion is retried automatically.")


def _format_time(at: datetime | None) -> str:
    return f"{at:%Y-%m-%d %H:%M} UTC" if at else "not computed yet"
