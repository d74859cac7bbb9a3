"""Backups that must not be deleted because a job reads them."""

from __future__ import annotations

from uuid import UUID

from jobs.models import QueuedJob
from jobs.models.base import Queue
from jobs.models.queue import IN_QUEUE


def backups_in_use() -> set[UUID]:
    """Return the ids of all backups that a queued or running restore or drill needs."""
    unfinished = QueuedJob.objects.filter(queue=Queue.RESTORE, status__in=IN_QUEUE)
    found = unfinished.values_list("payload__backup_id", flat=True)
    return {each for each in map(_parse_id, found) if each is not None}


def _parse_id(given: object) -> UUID | None:
    try:
        return UUID(str(given))
    except ValueError:
        return None
