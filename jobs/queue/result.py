"""A job's final status, written to its queue row, history row and timeline."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from jobs.db.sql import execute
from jobs.models.history import Status
from jobs.queue import history, notify, sql
from jobs.queue.job import Job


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
