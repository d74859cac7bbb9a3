"""Queue rows and claimed jobs as immutable values."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import QuerySet

from jobs.kinds import JobKind, stored_kind
from jobs.models.queue import QueuedJob, QueueStatus, Readable

RERUN_KEY = "rerun"  # the payload key with the number of a schedule's automatic re-run
MAX_NAME_LENGTH = 200  # characters of a name in a log line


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
    kind: JobKind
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
        claim = {"job": self.id, "queue": self.queue, "attempt": self.attempts, "worker": self.worker}
        return claim | subject_fields(self.kind, self.payload) | {"schedule_id": self.schedule_id}


def subject_fields(kind: JobKind, payload: Any) -> dict[str, Any]:
    """Return a job's kind, database, source, target, schedule and size for log lines, without a query.

    `database` is the one that a backup reads, or that a restore or migration writes to. `size` is that of the
    file to restore. The payload may be malformed, and unknown values are None.
    """
    given = payload if isinstance(payload, dict) else {}

    def name(*keys: str) -> str | None:
        found = (given.get(key) for key in keys)
        return next((one[:MAX_NAME_LENGTH] for one in found if one and isinstance(one, str)), None)

    size = given.get("source_size")
    return {
        "kind": kind.log_name or kind.name,
        "database": name("database_name", "target_database_name"),
        "source": name("source_name", "source_database_name"),
        "target": name("target_name"),
        "schedule": name("schedule_name"),
        "size": size if type(size) is int else None,
    }


def current_owner(job: QueueRow) -> QuerySet[QueuedJob, Any]:
    """Return a subquery for the id of the job's current owner.

    `job.user_id` is the owner at the time of the claim. The job and the objects it works on may have been
    transferred to another user since.
    """
    return QueuedJob.objects.filter(id=job.id).values("user_id")


def queued_reruns(schedule_ids: Collection[UUID]) -> QuerySet[QueuedJob]:
    """Return the schedules' queued re-runs, locked so that no worker claims them in this transaction."""
    queued = QueuedJob.objects.filter(schedule_id__in=schedule_ids, status=QueueStatus.PENDING)
    return queued.filter(payload__has_key=RERUN_KEY).select_for_update().order_by("id")


def to_queue_row(row: Mapping[str, Any]) -> QueueRow:
    return QueueRow(**_columns(row))


def to_job(row: Mapping[str, Any], worker: str, *, begun: bool = False) -> Job:
    return Job(**_columns(row), claim_id=row["claim_id"], worker=worker, begun=begun)


def _columns(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `QueueRow` fields of a row, decoding the payload (Django returns jsonb as text)."""
    columns = {name: row[name] for name in QueueRow.__dataclass_fields__}
    return columns | {
        "kind": stored_kind(row["kind"]),
        "payload": json.loads(columns["payload"], cls=Readable),
    }
