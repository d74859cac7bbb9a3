"""Job cancellation: immediate for a queued job, and through its worker for a running one."""

from __future__ import annotations

from uuid import UUID

from django.db import transaction

from jobs.models.activity import TimelineEvent
from jobs.queue import history, notify, sql
from jobs.queue.rows import Job, QueueRow, as_job, as_row, execute, rows
from jobs.queue.timeline import note


def cancel(job_id: UUID, reason: str) -> str:
    """Cancel a queued job, or ask the worker of a running job to stop it.

    Return "cancelled" if the job was queued, "requested" if its worker was notified, and "" if it had already
    finished.
    """
    with transaction.atomic():
        found = rows(sql.LOCK_UNFINISHED, {"id": job_id})
        if not found:
            return ""
        if found[0]["status"] == "pending":
            _end(as_row(found[0]), reason)
            return "cancelled"
        _request(as_job(found[0], found[0]["locked_by"]), reason)
        return "requested"


def _end(job: QueueRow, reason: str) -> None:
    reason = history.warned(job, reason)
    execute(sql.CANCEL_WAITING, {"id": job.id, "reason": reason})
    history.cancel(job, reason)
    note(job.id, TimelineEvent.CANCELLED, detail=reason)
    notify.event("failed", job.id)


def _request(job: Job, reason: str) -> None:
    execute(sql.REQUEST_CANCEL, {"id": job.id})
    note(job.id, TimelineEvent.CANCEL_REQUESTED, attempt=job.attempts, worker=job.worker, detail=reason)
    notify.cancel(job.id)
