"""Warn about jobs that are already queued or running for the same target."""

from __future__ import annotations

from django.db.models import Q

from jobs.models import Database, QueuedJob
from jobs.models.base import Queue
from jobs.models.queue import IN_QUEUE, QueueStatus
from jobs.processors.preflight import Finding


def ahead(database: Database, target_name: str) -> list[Finding]:
    """Return a warning if another restore or migration into this target is queued or running.

    Such jobs run one after the other, which is safe, but the second may have been submitted by mistake from
    another browser tab or by another user.
    """
    there = str(database.pk)
    into = Q(queue=Queue.RESTORE, payload__database_id=there) | Q(
        queue=Queue.MIGRATION, payload__target_database_id=there
    )
    jobs = QueuedJob.objects.filter(into, status__in=IN_QUEUE, payload__target_name=target_name)
    first = jobs.order_by("created_at").first()
    if first is None:
        return []
    state = "running" if first.status == QueueStatus.ACTIVE else "queued"
    return [
        Finding(
            "warn",
            f"A {first.queue} into “{target_name}” is {state} already",
            f"Job {first.pk}, since {first.created_at:%Y-%m-%d %H:%M} UTC. This one would wait for it, and "
            "then write over what that has brought.",
            "Wait for it and look at what it did, unless you want both.",
        )
    ]
