"""Enqueueing base backups.

A server has at most one that is queued or running, except that a full one can wait for a running incremental.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import QuerySet
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.kinds import BASE_BACKUP
from jobs.models import BackupJob, QueuedJob
from jobs.models.activity import TimelineEvent
from jobs.models.base import Queue
from jobs.models.pitr import PitrServer
from jobs.models.queue import IN_QUEUE, QueueStatus
from jobs.pitr.servers import require_superuser
from jobs.queue import notify
from jobs.queue.admission import Need, need_columns
from jobs.queue.history import record_event
from pgbr.invocation import command
from pgbr.postgres.dump.scope import PHYSICAL

# The pause after the first, second and later failures in a row. Every attempt forces a checkpoint.
RETRY_PAUSES = tuple(timedelta(minutes=minutes) for minutes in (1, 5, 15, 60, 240))
INCREMENTAL = "incremental"  # in the payload, and in the flags of the job's row, if one was asked for


@transaction.atomic
def enqueue_base_backup(server: PitrServer, *, by: User, incremental: bool = False) -> UUID:
    """Enqueue a base backup and return the job's id, or that of the one that is queued or running.

    A queued retry no longer waits for its pause. Raise `Forbidden`, `NotFound` or `Conflict`.
    """
    require_superuser(by)
    row = _lock(server)
    if row is None:
        raise NotFound(f"There is no server named {server.name!r} with point-in-time recovery.")
    if refusal := why_not_ready(row):
        raise Conflict(refusal)
    if job_id := _join(row, incremental):
        waiting = QueuedJob.objects.filter(id=job_id, status=QueueStatus.PENDING, run_at__gt=Now())
        if waiting.update(run_at=Now(), last_error=None):
            notify.wake(Queue.BACKUP)
    else:
        job_id = _enqueue(row, "", None, incremental)
    record_action(by, "backup", row, job=str(job_id))
    return job_id


@transaction.atomic
def request_base_backup(
    server: PitrServer, reason: str, *, pause: bool = True, incremental: bool = False
) -> UUID | None:
    """Make sure that a base backup is queued or running, and return its id. `reason` goes in its timeline.

    With `pause`, a job that follows a failed or cancelled one starts only after a while, so this can be
    called repeatedly. Return None if the server is disabled or has not passed its pre-flight check.
    """
    row = _lock(server)
    if row is None or why_not_ready(row):
        return None
    return _join(row, incremental) or _enqueue(
        row, reason, _end_of_pause(row) if pause else None, incremental
    )


def rerun_base_backup(backup: BackupJob, *, by: User) -> UUID:
    """Enqueue a base backup of the same server and kind as an earlier one. Raise `ServiceError`."""
    require_superuser(by)
    server = PitrServer.objects.filter(name=backup.database_name).first()
    if server is None:
        raise ServiceError(f"The server {backup.database_name!r} of job {backup.id} was removed from pgbr.")
    incremental = INCREMENTAL in backup.flags or bool((backup.manifest or {}).get("parent"))
    return enqueue_base_backup(server, by=by, incremental=incremental)


def unfinished_base_backup(server: PitrServer) -> UUID | None:
    """Return the id of the server's latest queued or running base backup, if there is one."""
    jobs = _jobs_of(server).filter(status__in=IN_QUEUE)
    return jobs.order_by("created_at").values_list("id", flat=True).last()


def why_not_ready(server: PitrServer) -> str:
    """Return why no base backup of the server can be taken, or ""."""
    if not server.enabled or server.database_id is None:
        return (
            f"Point-in-time recovery is disabled for {server.name!r}, so it takes no base backups. "
            f"Enable it with `{command('pitr enable')}`."
        )
    if not server.system_identifier:
        return (
            f"The server {server.name!r} has not passed its pre-flight check yet. Its first base backup "
            f"starts when it has. See `{command('pitr status')}`."
        )
    return ""


def _lock(server: PitrServer) -> PitrServer | None:
    return PitrServer.objects.select_for_update(no_key=True).filter(id=server.id).first()


def _jobs_of(server: PitrServer) -> QuerySet[QueuedJob]:
    return QueuedJob.objects.filter(queue=Queue.BACKUP, payload__pitr_server_id=str(server.id))


def _join(server: PitrServer, incremental: bool) -> UUID | None:
    """Return the unfinished job that serves a request. A queued incremental can become a full backup."""
    if incremental:
        return unfinished_base_backup(server)
    jobs = _jobs_of(server).filter(status__in=IN_QUEUE)
    full = jobs.exclude(payload__has_key=INCREMENTAL).values_list("id", flat=True)
    if not full.exists():
        jobs.filter(status=QueueStatus.PENDING).update(payload=_payload(server, incremental=False))
    return full.first()


def _end_of_pause(server: PitrServer) -> datetime | None:
    """Return when the next attempt may start, or None unless the last base backup failed or was cancelled."""
    ended = _jobs_of(server).exclude(completed_at=None).order_by("-completed_at")
    latest = ended.values_list("status", "completed_at")[: len(RETRY_PAUSES)]
    failures: list[datetime] = []
    for status, completed_at in latest:
        if status == QueueStatus.COMPLETED:
            break
        if completed_at:
            failures.append(completed_at)
    return failures[0] + RETRY_PAUSES[len(failures) - 1] if failures else None


def _payload(server: PitrServer, incremental: bool) -> dict[str, Any]:
    kind = {INCREMENTAL: True} if incremental else {}
    flags = {PHYSICAL: True, **kind}
    return {"pitr_server_id": str(server.id), "database_name": server.name, "flags": flags, **kind}


def _enqueue(server: PitrServer, reason: str, not_before: datetime | None, incremental: bool) -> UUID:
    turn = Need(key=f"base:{server.id}", limit=1, reason="Waiting for the server's running base backup.")
    columns = {"payload": _payload(server, incremental), **need_columns([turn])}
    job = QueuedJob.objects.create(queue=Queue.BACKUP, kind=BASE_BACKUP, user_id=server.user_id, **columns)
    if not_before is not None:
        waiting = "Waiting before the next attempt, because the last base backup did not complete."
        early = QueuedJob.objects.filter(id=job.id, run_at__lt=not_before)
        early.update(run_at=not_before, last_error=waiting)
    record_event(job.id, TimelineEvent.ENQUEUED, detail=reason)
    return job.id
