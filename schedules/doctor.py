"""The `doctor` checks for schedules: one finding per schedule, listing all its problems."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from django.utils import timezone

from jobs.health.doctor.finding import Finding, failed, merge_findings, warning
from jobs.models import Storage
from jobs.models.selection import has_data
from pgbr.invocation import command
from schedules import self_backup
from schedules.health import MAX_QUEUE_WAIT, ScheduleHealth, health_by_schedule
from schedules.models import Schedule, ScheduleStorage
from schedules.tick.firing import MISSED_AFTER

START_WORKER_REMEDY = f"Its time is computed by any worker's upkeep: start one with `{command('runworker')}`."
CHECK_QUEUE_REMEDY = (
    f"Check that a worker is running (`{command('runworker')}`) and the queue (`{command('list_jobs')}`)."
)
MEND = "Mend it, and test it again."


def check_schedules() -> Iterator[Finding]:
    rows = Schedule.objects.select_related("user", "database")
    states, broken_storages = health_by_schedule(Schedule.objects.all()), _broken_storages()
    with_data = set(rows.filter(has_data(), enabled=True).values_list("database_id", flat=True))
    for schedule in rows.order_by("name", "user_id"):
        subject = f"schedule {schedule.name!r}"
        found = list(
            _schedule_findings(schedule, states[schedule.pk], broken_storages.get(schedule.pk, []), subject)
        )
        if schedule.enabled and schedule.database_id not in with_data:
            message = (
                f"Its backups are schema only. No schedule backs up the data of {schedule.database.name!r}."
            )
            found.append(warning(subject, message, "Add a schedule that makes full backups."))
        yield merge_findings(subject, found, _ok_message(schedule))


def check_self_backup() -> Iterator[Finding]:
    """Yield a warning if backups are scheduled but the metadata database has none."""
    if self_backup.is_missing():
        yield warning(
            "backup of pgbr itself", "No schedule backs up pgbr's own database.",
            f"Add one: `{command('add_self_backup')}`.",
        )  # fmt: skip


def _ok_message(schedule: Schedule) -> str:
    scope = "" if schedule.scope.is_full else f" ({schedule.scope.label})"
    return f"next run {_format_time(schedule.next_run_at)}{scope}" if schedule.enabled else "switched off"


def _schedule_findings(
    schedule: Schedule, state: ScheduleHealth, storages: list[Storage], subject: str
) -> Iterator[Finding]:
    now = timezone.now()
    if schedule.enabled and schedule.broken:
        yield failed(subject, f"It cannot run: {schedule.broken}", "Edit it: its page says what is wrong.")
    elif schedule.enabled and schedule.next_run_at is None and schedule.created_at < now - MISSED_AFTER:
        yield failed(subject, "It has never been looked at, and so never fires.", START_WORKER_REMEDY)
    elif state.overdue:
        yield failed(
            subject, f"It is overdue: due at {_format_time(_due_time(schedule, now))}.", CHECK_QUEUE_REMEDY
        )
    if schedule.enabled and state.failures:
        remedy = f"Read the log of its last run, and back up {schedule.database.name!r} again."
        yield failed(subject, f"Its last runs failed: {state.failures} in a row.", remedy)
    if schedule.enabled and (promised := _missed_slot(schedule, state, now)):
        newest = f"is of {_format_time(state.last_success)}" if state.last_success else "is missing"
        message = f"Its newest good backup {newest}, though one was promised for {_format_time(promised)}."
        yield failed(
            subject, message, f"Back up {schedule.database.name!r} now, and see what became of that run."
        )
    if schedule.enabled and (drill := state.failed_drill):
        retest = drill.backup_id if drill.backup_id and not drill.backup_failed else None
        remedy = (
            f"Fix the cause, then run `{command('drill')} {retest}`."
            if retest
            else "Fix the cause, run the schedule again and drill the new backup."
        )
        yield failed(subject, f"Its last {drill.label}: {drill.error}", remedy)
    for storage in storages:
        yield failed(
            subject, f"Its storage {storage.name!r} failed its last test.", "Mend it, and test it again."
        )
    if state.copies_lagging:
        message = f"{state.copies_lagging} copies to further storages are late."
        yield warning(subject, message, "See whether those storages answer.")
    if schedule.retention_error:
        message = f"Old backups cannot be cleared away: {schedule.retention_error}"
        yield warning(subject, message, "Mend what it says; it is tried again by itself.")


def _due_time(schedule: Schedule, now: datetime) -> datetime | None:
    """Return when the overdue run was due. If it is already queued, `next_run_at` has moved on."""
    past = schedule.next_run_at is not None and schedule.next_run_at < now
    return schedule.next_run_at if past else schedule.last_slot


def _missed_slot(schedule: Schedule, state: ScheduleHealth, now: datetime) -> datetime | None:
    """Return the last scheduled time if its backup is missing, otherwise None.

    A backup is missing if none has succeeded since then and none is running, whether the run was cancelled,
    skipped, deleted or failed.
    """
    slot = schedule.last_slot
    if slot is None or state.running or now - slot < MAX_QUEUE_WAIT:
        return None
    return None if state.last_success and state.last_success >= slot else slot


def _broken_storages() -> dict[Any, list[Storage]]:
    """Return the storages that failed the write or read step of their last test, by schedule id."""
    found: dict[Any, list[Storage]] = {}
    for link in ScheduleStorage.objects.select_related("storage"):
        result: Any = link.storage.test_result
        if isinstance(result, dict) and (result.get("put") or result.get("get")):
            found.setdefault(link.schedule_id, []).append(link.storage)
    return found


def _format_time(at: datetime | None) -> str:
    return f"{at:%Y-%m-%d %H:%M} UTC" if at else "not computed yet"
