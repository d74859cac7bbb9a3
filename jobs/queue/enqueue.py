"""Inserting jobs into the queue, in the caller's transaction."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any
from uuid import UUID

from jobs.metadata.sql import fetch_rows
from jobs.models import QueuedJob
from jobs.models.activity import TimelineEvent
from jobs.models.base import Queue
from jobs.queue import sql
from jobs.queue.history import record_event


def enqueue_many(planned: Sequence[QueuedJob], detail: str = "") -> set[UUID]:
    """Enqueue scheduled backups from `plan_backup` in one statement, and return the new jobs' ids.

    A scheduled time that already has a job, in the queue or only in the history, does not get a second one.
    `detail` is added to each job's timeline.
    """
    names = ("id", "user_id", "payload", "schedule_id", "slot", "needs", "waits_for")
    columns = [{name: getattr(job, name) for name in names} for job in planned]
    parameters = {"planned": json.dumps(columns, default=str), "detail": detail}
    return {row["id"] for row in fetch_rows(sql.ENQUEUE_BACKUPS, parameters)}


def enqueue(
    queue: Queue, user_id: int, payload: dict[str, Any], max_attempts: int = 1, **columns: Any
) -> UUID:
    """Add a job to a queue and return its id. The caller must have validated the payload.

    Without a `kind` among the `columns`, the queue and the payload decide the job's kind.
    """
    job = QueuedJob.objects.create(
        queue=queue, user_id=user_id, payload=payload, max_attempts=max_attempts, **columns
    )
    record_event(job.id, TimelineEvent.ENQUEUED)
    return job.id
