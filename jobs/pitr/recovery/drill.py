"""Enqueue recovery drills, which are automatic tests of a server's point-in-time recovery."""

from __future__ import annotations

from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.audit import record_action
from jobs.errors import NotFound
from jobs.models import PitrServer, QueuedJob
from jobs.models.base import Queue
from jobs.models.history import DRILL
from jobs.models.queue import IN_QUEUE
from jobs.pitr.servers import require_superuser
from jobs.queue.enqueue import enqueue


@transaction.atomic
def enqueue_pitr_drill(server: PitrServer, *, by: User) -> UUID:
    """Enqueue a drill of a server and return the job's id. Raises `ServiceError`."""
    require_superuser(by)
    job_id = request_pitr_drill(server, scheduled=False)
    record_action(by, "drill", server, job=str(job_id))
    return job_id


@transaction.atomic
def request_pitr_drill(server: PitrServer, *, scheduled: bool = True) -> UUID:
    """Enqueue a drill without checking a role or writing to the activity log.

    If one is already queued or running, return its id instead. A server that cannot be recovered still gets
    a job, so that the failure is reported. The worker chooses the point when the drill starts.
    """
    if not PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk).values_list("pk"):
        raise NotFound(f"The server {server.name!r} was removed from pgbr.")
    payload = {
        "pitr_server_id": str(server.id),
        "mode": DRILL,
        "database_name": server.name,
        "source_name": f"{server.name}, point-in-time recovery",
        "flags": {},
    } | ({"scheduled": True} if scheduled else {})
    return unfinished_pitr_drill(server) or enqueue(Queue.RESTORE, server.user_id, payload)


def unfinished_pitr_drill(server: PitrServer) -> UUID | None:
    """Return the id of a queued or running drill of the server, or None."""
    drills = QueuedJob.objects.filter(queue=Queue.RESTORE, status__in=IN_QUEUE, payload__mode=DRILL)
    return drills.filter(payload__pitr_server_id=str(server.id)).values_list("id", flat=True).first()
