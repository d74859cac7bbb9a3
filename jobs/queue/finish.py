"""State changes that a worker writes for a job it has claimed.

Once the claim is lost, each state change raises `ClaimLost` and writes nothing. The order is always the same:
lock the queue row by its claim, write the queue row, the history row and the timeline, send the NOTIFY, and
commit. Readers therefore never see a partial result, and a worker that lost its claim cannot write one.

The reaper also uses `finalize_job` and `write_requeue`, on queue rows that it has locked itself.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from uuid import UUID

from django.db import connection, transaction
from django.db.utils import OperationalError

from jobs.metadata.locks import is_lock_timeout, lock_timeout
from jobs.metadata.sql import execute, fetch_rows, sanitize_text
from jobs.models.activity import TimelineEvent
from jobs.models.base import Queue
from jobs.models.history import HISTORY, Status
from jobs.queue import history, hooks, notify, sql
from jobs.queue.history import record_event
from jobs.queue.job import AlreadyEnded, ClaimLost, Job, to_job
from pgbr.util.private_text import hide

MAX_ERROR_LENGTH = 20_000  # characters
RETRY_DELAYS = (30, 120, 600, 3600)  # seconds before the second, third and later attempts

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class JobResult:
    """The final status of a job.

    `worker` is the process that reports it, or None for the reaper. `stalled` is added to the job's count of
    heartbeat timeouts. `values` are further fields of the history row.
    """

    status: Status
    error: str | None
    worker: str | None
    stalled: int = 0
    values: Mapping[str, Any] = field(default_factory=dict)


def retry_delay(failures: int) -> int:
    """Return the seconds before the next attempt or re-run, given the number of failures so far."""
    return RETRY_DELAYS[min(failures, len(RETRY_DELAYS)) - 1]


def write_result(job: Job, result: JobResult) -> bool:
    """Write a job's final status in one statement, and return whether it was written.

    No surrounding transaction is needed. Nothing is written if the worker no longer holds the job or the job
    has no history row.
    """
    columns = history.to_columns(job, result.values)
    parameters = {
        "id": job.id,
        "claim_id": job.claim_id,
        "status": result.status.value,
        "error": result.error,
        "stalled": result.stalled,
        "worker": result.worker,
        "channel": notify.EVENTS,
        "event": "completed" if result.status is Status.COMPLETED else "failed",
    }
    return bool(execute(sql.finish_statement(job.queue, tuple(columns)), columns | parameters))


def finalize_job(job: Job, result: JobResult) -> None:
    """Write the final status, recreating the job's history row if it is missing.

    The caller must have locked the queue row in a transaction.
    """
    if not write_result(job, result):
        history.start(job)
        write_result(job, result)


def write_unless_locked(job: Job, write: Callable[[], None]) -> bool:
    """Run a job's database write in a savepoint, and return whether it succeeded.

    If it times out on a lock, roll back only that write and return False.
    """
    try:
        with transaction.atomic():
            write()
            # Deferred foreign keys lock rows too. At COMMIT, a timeout would fail the whole transaction.
            connection.check_constraints()
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
        log.warning("job skipped for now: another session has locked one of its rows", extra=job.log_fields)
        return False
    return True


@contextmanager
def lock_claim(job: Job, ending: Status | None = None) -> Iterator[bool]:
    """Lock the job's queue row in a transaction, and yield whether cancellation was requested.

    The job cannot be reassigned inside the block. Raise `AlreadyEnded` if this claim has already written the
    status `ending`, and `ClaimLost` if the claim is inactive for any other reason.
    """
    with transaction.atomic():
        found = fetch_rows(sql.LOCK_CLAIM, {"id": job.id, "claim_id": job.claim_id})
        if not found:
            raise ClaimLost(job.id)
        if found[0]["status"] != "active":
            raise AlreadyEnded(job.id) if found[0]["status"] == ending else ClaimLost(job.id)
        yield found[0]["cancelled"]


def require_claim(job: Job) -> None:
    """Raise `ClaimLost` unless this worker still holds the job. Write nothing.

    Call this before an external action that only the worker with the claim may perform.
    """
    with lock_claim(job):
        pass


def start(job: Job) -> None:
    """Create or reset the job's history row as running, and send a progress event."""
    with lock_claim(job):
        history.start(job)
        notify.send_event("progress", job.id)


def save_progress(job: Job, **values: Any) -> None:
    """Update fields of the job's history row and send a progress event."""
    with lock_claim(job):
        HISTORY[job.queue].objects.filter(id=job.id).update(**history.without_private_parts(values))
        notify.send_event("progress", job.id)


def complete(job: Job, also: Callable[[], None] | None = None, **values: Any) -> None:
    """Mark the job as completed.

    `values` are fields of the history row, such as size and sha256. `also` is called in the same transaction
    to write related rows.
    """
    result = JobResult(Status.COMPLETED, None, job.worker, values=values)
    if also is None and write_result(job, result):
        return
    with lock_claim(job, Status.COMPLETED):
        if also is not None:
            also()
        finalize_job(job, result)


def fail(job: Job, error: str, *, warn: bool = True, transient: bool = False, **values: Any) -> None:
    """Mark the job as failed, or requeue it with a growing delay if it has attempts left.

    If `warn` is true and the job may have changed its target, a warning is appended to the error. If the
    failure of a backup is `transient`, its schedule may enqueue a re-run in the same transaction.
    """
    error = hide(error)
    with lock_claim(job, Status.FAILED) as to_cancel:
        if job.attempts < job.max_attempts and not to_cancel:
            write_requeue(job, error, TimelineEvent.RETRY, delay=retry_delay(job.attempts), refund=0)
            return
        error = history.add_target_warning(job, error) if warn else error
        if transient and job.queue == Queue.BACKUP and job.schedule_id and not to_cancel:
            sequel = hooks.installed.after_transient_failure(job)
            values |= {"transient": True, "rerun_at": sequel.rerun_at}
            if sequel.note:
                error = f"{error[: MAX_ERROR_LENGTH - len(sequel.note) - 1]}\n{sequel.note}"
        _finalize_with_error(job, Status.FAILED, error, values)


def mark_cancelled(job: Job, reason: str, **values: Any) -> None:
    """Mark the job as cancelled."""
    with lock_claim(job, Status.CANCELLED):
        _finalize_with_error(job, Status.CANCELLED, history.add_target_warning(job, reason), values)


def requeue(job: Job, reason: str, *, delay: float = 0.0) -> None:
    """Requeue the job to run after `delay` seconds, without counting the attempt.

    If cancellation was requested in the meantime, cancel the job instead.
    """
    with lock_claim(job, Status.CANCELLED) as to_cancel:
        if to_cancel:
            _finalize_with_error(job, Status.CANCELLED, history.add_target_warning(job, "Cancelled."), {})
        else:
            write_requeue(job, reason, TimelineEvent.HANDED_BACK, delay=delay, refund=1)


def requeue_unconfirmed(worker: str, known: Collection[UUID]) -> int:
    """Requeue jobs that `worker` claimed without receiving the response, and return their number.

    These are its active jobs whose claim ids are not in `known`. Jobs with a locked row are left to the
    reaper.
    """
    reason = "The worker did not receive the response to its claim."
    with lock_timeout(), transaction.atomic():
        found = fetch_rows(sql.UNCONFIRMED_CLAIMS, {"worker": worker, "known": list(known)})
        jobs = [to_job(row, worker) for row in found]
        return sum(write_unless_locked(job, partial(requeue, job, reason)) for job in jobs)


def _finalize_with_error(job: Job, status: Status, error: str, values: dict[str, Any]) -> None:
    finalize_job(job, JobResult(status, sanitize_text(error[:MAX_ERROR_LENGTH]), job.worker, values=values))


def write_requeue(
    job: Job, reason: str, event: TimelineEvent | None, *, delay: float, refund: int, stalled: int = 0
) -> None:
    """Return a job to the queue. The caller must have locked the queue row in a transaction.

    `event`, if given, is recorded in the timeline. `refund` is subtracted from the job's attempts, and
    `stalled` is added to its count of heartbeat timeouts.
    """
    reason = sanitize_text(hide(reason)[:MAX_ERROR_LENGTH])
    values = {"delay": delay, "refund": refund, "stalled": stalled, "reason": reason}
    execute(sql.REQUEUE, {"id": job.id, "claim_id": job.claim_id, **values})
    history.reset_to_pending(job)
    if event is not None:
        record_event(job.id, event, attempt=job.attempts, worker=job.worker, detail=reason)
    notify.wake(job.queue)
    notify.send_event("progress", job.id)
