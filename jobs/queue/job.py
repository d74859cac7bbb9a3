"""Queue rows and claimed jobs as immutable values."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import QuerySet

from jobs.models.queue import QueuedJob, Readable


class ClaimLost(Exception):
    """The worker no longer holds the job and must not write anything about it."""

    def __init__(self, job_id: UUID) -> None:
        super().__init__(f"job {job_id} is no longer held by this claim")


class AlreadyEnded(Exception):
    """This worker has already written the job's final status, but the reply to its COMMIT was lost."""

    def __init__(self, job_id: UUID) -> None:
        super().__init__(f"job {job_id} was already finished with this result by this claim")


@dataclass(frozen=True)
class QueueRow:
    """A row of job_queue. `payload` is unvalidated JSON of any shape."""

    id: UUID
    queue: str
    user_id: int
    payload: Any
    attempts: int
    max_attempts: int
    stalls: int
    schedule_id: UUID | None
    slot: datetime | None
    created_at: datetime


@dataclass(frozen=True)
class Job(QueueRow):
    """An active job that `worker` holds under `claim_id`.

    `begun` is true if the claim has already written the job's history row.
    """

    claim_id: UUID
    worker: str
    begun: bool = False

    @property
    def log_fields(self) -> dict[str, Any]:
        return {"job": self.id, "queue": self.queue, "attempt": self.attempts, "worker": self.worker}


def current_owner(job: QueueRow) -> QuerySet[QueuedJob, Any]:
    """Return a subquery for the id of the job's current owner.

    `job.user_id` is the owner at the time of the claim. The job and the objects it works on may have been
    transferred to another user since.
    """
    return QueuedJob.objects.filter(id=job.id).values("user_id")


def to_queue_row(row: Mapping[str, Any]) -> QueueRow:
    return QueueRow(**_columns(row))


def to_job(row: Mapping[str, Any], worker: str, *, begun: bool = False) -> Job:
    return Job(**_columns(row), claim_id=row["claim_id"], worker=worker, begun=begun)


def _columns(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `QueueRow` fields of a row, decoding the payload (Django returns jsonb as text)."""
    columns = {name: row[name] for name in QueueRow.__dataclass_fields__}
    return columns | {"payload": json.loads(columns["payload"], cls=Readable)}
