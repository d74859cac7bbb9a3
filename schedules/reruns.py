"""Re-runs of a schedule's backup after a transient failure.

The failed job stays failed. Its re-run is a new job, inserted in the transaction that records the failure, so
the claim that allows only one result also allows only one re-run.

A re-run's payload has its number. Its slot is the time at which it is due, which is also the `rerun_at` of
the failed backup.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from django.db.models import Q

from jobs.metadata.sql import fetch_rows
from jobs.models import BackupJob, QueuedJob
from jobs.models.activity import TimelineEvent
from jobs.models.history import Status
from jobs.models.queue import QueueStatus
from jobs.queue.cancel import cancel_reruns
from jobs.queue.finish import retry_delay
from jobs.queue.history import record_event
from jobs.queue.hooks import Sequel
from jobs.queue.job import RERUN_KEY, Job, queued_reruns
from jobs.services import ServiceError
from pgbr.invocation import command
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.util.text import format_utc
from schedules import spec, tick
from schedules.models import Schedule, SkippedSlot

# A backup that gives way deletes its partial file before its failure is recorded and its re-run is planned.
CLEANUP_TIME = timedelta(minutes=1)


class _NoRerun(Exception):
    """A failed backup is not re-run. The message says why."""


def after_transient_failure(job: Job) -> Sequel:
    """Enqueue the re-run of a schedule's failed backup if the schedule asks for one, and say what follows.

    The caller has locked the job's queue row. The schedule is locked too, so a concurrent change or scheduler
    tick either comes first or sees the re-run.
    """
    locked = Schedule.objects.select_for_update(no_key=True, of=("self",)).select_related("database__user")
    schedule = locked.filter(id=job.schedule_id, enabled=True).first() if job.schedule_id else None
    if schedule is None:
        return Sequel()
    if not schedule.rerun_failed:
        return Sequel(_suggestion(schedule))
    try:
        rerun = _plan_rerun(schedule, job)
    except _NoRerun as reason:
        return Sequel(str(reason))
    count, run_at = f"{_number(rerun.payload)} of {schedule.rerun_failed}", rerun.run_at
    rerun.last_error = f"Re-run {count}, after job {job.id} failed."
    rerun.save(force_insert=True)
    record_event(rerun.id, TimelineEvent.ENQUEUED, detail=rerun.last_error)
    return Sequel(f"Another run follows at {format_utc(run_at, seconds=True)} (re-run {count}).", run_at)


def may_give_way(job: Job) -> bool:
    """Return whether a running backup may fail now, so that the sessions that wait for it can continue.

    It may only if a re-run follows and the schedule's previous occurrence produced a backup. Frequent schema
    changes could otherwise prevent every backup.
    """
    willing = Schedule.objects.filter(enabled=True, give_way=True)
    schedule = willing.filter(id=job.schedule_id).first() if job.schedule_id else None
    if schedule is None:
        return False
    try:
        _plan_rerun(schedule, job, fails_in=CLEANUP_TIME)
    except _NoRerun:
        return False
    return not _previous_occurrence_failed(schedule, job)


def warnings(schedule: Schedule) -> list[str]:
    """Return a warning if the schedule asks to give way, but cannot."""
    if schedule.give_way and not schedule.rerun_failed:
        return ["The schedule's backups will not give way, because it has no re-runs. Allow at least one."]
    return []


def _previous_occurrence_failed(schedule: Schedule, job: Job) -> bool:
    """Return whether the scheduled time before that of `job` has no backup, even after its re-runs."""
    runs = BackupJob.with_expired.filter(schedule_id=schedule.id).only("slot", "status", "created_at")
    first_attempt = runs.get(id=job.id)
    for _ in range(_number(job.payload)):
        first_attempt = runs.filter(rerun_at=first_attempt.slot).first() or first_attempt
    began = first_attempt.slot or first_attempt.created_at  # A manual run has no scheduled time.
    previous = runs.filter(slot__lt=began).order_by("-slot").first()
    skipped = SkippedSlot.objects.filter(schedule_id=schedule.id, slot__lt=began)
    if previous is None:
        return skipped.exists()
    return previous.status != Status.COMPLETED or skipped.filter(slot__gt=previous.slot).exists()


def _plan_rerun(schedule: Schedule, job: Job, fails_in: timedelta = timedelta(0)) -> QueuedJob:
    """Return the unsaved re-run that follows the failure of `job`, or raise `_NoRerun`."""
    number = _number(job.payload) + 1
    if number > schedule.rerun_failed:
        raise _NoRerun("No other run follows before the next scheduled one: this was the last re-run.")
    (clock,) = fetch_rows(tick.CLOCK, {})
    run_at = clock["now"] + fails_in + timedelta(seconds=retry_delay(number))
    if _is_past_next_run(schedule, job, run_at):
        raise _NoRerun("The backup is not re-run, because that would be after the schedule's next run.")
    try:
        rerun = _plan(schedule)
    except (InvalidFlags, ServiceError) as error:  # The scheduler tick reports the schedule as broken.
        raise _NoRerun("The backup is not re-run, because its schedule cannot run.") from error
    rerun.payload[RERUN_KEY] = number
    rerun.run_at = rerun.slot = run_at
    return rerun


def apply_settings(schedule: Schedule) -> None:
    """Give a changed schedule's queued re-runs its new settings, or cancel those that it no longer wants.

    The caller has locked the schedule. A re-run can wait for an hour, and must not miss new encryption.
    """
    if not (schedule.enabled and schedule.rerun_failed):
        subject = "Re-runs were" if schedule.enabled else "The schedule was"
        cancel_reruns([schedule.id], f"{subject} disabled.")
        return
    for job in queued_reruns([schedule.id]):
        job.payload = _plan(schedule).payload | {RERUN_KEY: _number(job.payload)}
        job.save(update_fields=["payload"])


def rerun_of(backup: BackupJob) -> QueuedJob | BackupJob | None:
    """Return the re-run of a failed backup: its history row, or its queue row until it starts."""
    if backup.rerun_at is None or backup.schedule_id is None:
        return None
    same = Q(schedule_id=backup.schedule_id, slot=backup.rerun_at)
    queued = QueuedJob.objects.filter(same, status=QueueStatus.PENDING)
    return BackupJob.with_expired.filter(same).first() or queued.first()


def _plan(schedule: Schedule) -> QueuedJob:
    return tick.plan_run(schedule, [target.storage for target in spec.targets_of(schedule)])


def _number(payload: object) -> int:
    """Return which re-run a job is, or 0 for a first run."""
    number = payload.get(RERUN_KEY) if isinstance(payload, dict) else None
    return max(number, 0) if isinstance(number, int) else 0


def _is_past_next_run(schedule: Schedule, job: Job, run_at: datetime) -> bool:
    """Return whether the run after `job` is due by `run_at`, or was already due while the job ran."""
    if schedule.last_slot is not None and schedule.last_slot > (job.slot or job.created_at):
        return True
    return schedule.next_run_at is not None and schedule.next_run_at <= run_at


def _suggestion(schedule: Schedule) -> str:
    """Return advice about re-runs for a schedule's first transient failure, and "" for later ones."""
    if BackupJob.with_expired.filter(schedule_id=schedule.id, transient=True).exists():
        return ""
    return (
        "Failures like this one usually pass. To run the backup again automatically, set “Re-runs after a "
        f"transient failure” in the schedule, or run `{command('schedule edit NAME --rerun-failed 2')}`."
    )
