"""Enqueue recovery drills, which are automatic tests of a server's point-in-time recovery."""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.audit import record_action
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.models import PitrServer, QueuedJob, RestoreJob
from jobs.models.base import Queue
from jobs.models.history import DRILL
from jobs.models.queue import IN_QUEUE
from jobs.pitr.recovery.enqueue import require_keys
from jobs.pitr.recovery.record import describe_request
from jobs.pitr.servers import require_superuser
from jobs.pitr.windows import plan_recovery, windows_of
from jobs.queue.enqueue import enqueue


@transaction.atomic
def enqueue_pitr_drill(server: PitrServer, *, by: User) -> UUID:
    """Enqueue a drill of a server and return the job's id. Raises `ServiceError`."""
    require_superuser(by)
    latest_point(server)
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
    if job_id := unfinished_pitr_drill(server):
        return job_id
    columns = {
        "mode": DRILL,
        "database_name": server.name,
        "source_name": f"{server.name}, point-in-time recovery",
        "flags": {},
    }
    payload = columns | {"pitr_server_id": str(server.id)} | ({"scheduled": True} if scheduled else {})
    job_id = enqueue(Queue.RESTORE, server.user_id, payload)
    recovery = describe_request(server, "", None, None)
    RestoreJob.objects.create(id=job_id, user_id=server.user_id, recovery=recovery, **columns)
    return job_id


def rerun_pitr_drill(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a drill of the server of an earlier one. Raises `ServiceError`."""
    require_superuser(by)
    server = PitrServer.objects.filter(id=(row.recovery or {})["server_id"]).first()
    if server is None:
        raise ServiceError(f"The point-in-time recovery data of {row.database_name!r} has been deleted.")
    return enqueue_pitr_drill(server, by=by)


def latest_point(server: PitrServer) -> datetime:
    """Return the time that a drill recovers to. Raise `Conflict` if there is none, or no key to read it."""
    windows = windows_of(server)
    if not windows:
        raise Conflict(f"{server.name!r} has no recovery window to test. Wait for a base backup to complete.")
    plan = plan_recovery(server, at=windows[-1].end)
    try:
        require_keys(server, plan, ())
    except ServiceError:
        raise Conflict(
            f"The files of {server.name!r} are encrypted, and a drill needs a private key that pgbr stores. "
            "Store it on the storage's encryption page, or with `encrypt_storage --keep`."
        ) from None
    return windows[-1].end


def unfinished_pitr_drill(server: PitrServer) -> UUID | None:
    """Return the id of a queued or running drill of the server, or None."""
    drills = QueuedJob.objects.filter(queue=Queue.RESTORE, status__in=IN_QUEUE, payload__mode=DRILL)
    return drills.filter(payload__pitr_server_id=str(server.id)).values_list("id", flat=True).first()
