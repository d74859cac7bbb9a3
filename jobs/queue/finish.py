"""State changes that a worker writes for a job it has claimed.

Once the claim is lost, each function raises `ClaimLost` and writes nothing. The order is always the same:
lock the queue row by its claim, write the queue row, the history row and the timeline, send the NOTIFY, and
commit. Readers therefore never see a partial result, and a worker that lost its claim cannot write one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from uuid import UUID

from django.db import transaction

from jobs.models.activity import TimelineEvent
from jobs.models.history import Status
from jobs.queue import history, notify, sql
from jobs.queue.locks import lock_timeout, write_unless_locked
from jobs.queue.rows import AlreadyEnded, ClaimLost, Job, as_job, execute, rows, storable
from jobs.queue.timeline import note
from jobs.queue.verdict import Verdict, close, write

LONGEST_ERROR = 20_000  # characters
RETRY_DELAYS = (30, 120, 600, 3600)  # seconds before the second, third and later attempts


@contextmanager
def held(job: Job, ending: Status | None = None) -> Iterator[bool]:
    """Lock the job's queue row in a transaction, and yield whether cancellation was requested.

    The job cannot be reassigned inside the block. Raise `AlreadyEnded` if this claim has already written the
    status `ending`, and `ClaimLost` if the claim is inactive for any other reason.
    """
    with transaction.atomic():
        found = rows(sql.LOCK_HELD, {"id": job.id, "claim_id": job.claim_id})
        if not found:
            raise ClaimLost(job.id)
        if found[0]["status"] != "active":
            raise AlreadyEnded(job.id) if found[0]["status"] == ending else ClaimLost(job.id)
        yield found[0]["cancelled"]


def require_claim(job: Job) -> None:
    """Raise `ClaimLost` unless the claim is still active. Write nothing.

    Call this before an external action that only the worker with the claim may perform.
    """
    with held(job):
        pass


def start(job: Job) -> None:
    """Create or reset the job's history row as running, and send a progress event."""
    with held(job):
        history.start(job)
        notify.event("progress", job.id)


def progress(job: Job, **values: Any) -> None:
    """Update fields of the job's history row and send a progress event."""
    with held(job):
        history.update(job, **values)
        notify.event("progress", job.id)


def complete(job: Job, also: Callable[[], None] | None = None, **values: Any) -> None:
    """Mark the job as completed.

    `values` are fields of the history row, such as size and sha256. `also` is called in the same transaction
    to write related rows.
    """
    verdict = Verdict(Status.COMPLETED, None, job.worker, values=values)
    if also is None and write(job, verdict):
        return
    with held(job, Status.COMPLETED):
        if also is not None:
            also()
        close(job, verdict)


def fail(job: Job, error: str, *, warn: bool = True, **values: Any) -> None:
    """Mark the job as failed, or requeue it with a growing delay if it has attempts left.

    If `warn` is true and the job may have changed its target, a warning is appended to the error.
    """
    with held(job, Status.FAILED) as to_cancel:
        if job.attempts < job.max_attempts and not to_cancel:
            delay = RETRY_DELAYS[min(job.attempts, len(RETRY_DELAYS)) - 1]
            _put_back(job, TimelineEvent.RETRY, error, delay=delay, refund=0)
        else:
            _close(job, Status.FAILED, history.warned(job, error) if warn else error, values)


def cancelled(job: Job, reason: str, **values: Any) -> None:
    """Mark the job as cancelled."""
    with held(job, Status.CANCELLED):
        _close(job, Status.CANCELLED, history.warned(job, reason), values)


def hand_back(job: Job, reason: str, *, delay: float = 0.0) -> None:
    """Requeue the job to run after `delay` seconds, without counting the attempt.

    If cancellation was requested in the meantime, cancel the job instead.
    """
    with held(job, Status.CANCELLED) as to_cancel:
        if to_cancel:
            _close(job, Status.CANCELLED, history.warned(job, "Cancelled."), {})
        else:
            _put_back(job, TimelineEvent.HANDED_BACK, reason, delay=delay, refund=1)


def hand_back_unanswered(worker: str, known: Collection[UUID]) -> int:
    """Requeue jobs that `worker` claimed without receiving the response, and return their number.

    These are its active jobs whose claim ids are not in `known`. Jobs with a locked row are left to the
    reaper.
    """
    reason = "The answer to the claim was lost on its way to the worker."
    with lock_timeout(), transaction.atomic():
        found = rows(sql.UNANSWERED, {"worker": worker, "known": list(known)})
        jobs = [as_job(row, worker) for row in found]
        return sum(write_unless_locked(job, partial(hand_back, job, reason)) for job in jobs)


def _close(job: Job, status: Status, error: str, values: dict[str, Any]) -> None:
    close(job, Verdict(status, storable(error[:LONGEST_ERROR]), job.worker, values=values))


def _put_back(job: Job, event: TimelineEvent, reason: str, *, delay: float, refund: int) -> None:
    reason = storable(reason[:LONGEST_ERROR])
    execute(
        sql.PUT_BACK,
        {
            "id": job.id,
            "claim_id": job.claim_id,
            "delay": delay,
            "refund": refund,
            "stalled": 0,
            "reason": reason,
        },
    )
    history.put_back(job)
    note(job.id, event, attempt=job.attempts, worker=job.worker, detail=reason)
    notify.wake(job.queue)
    notify.event("progress", job.id)
