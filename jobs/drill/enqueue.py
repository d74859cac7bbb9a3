"""Enqueue restore drills, which are automatic restore tests of a backup."""

from __future__ import annotations

from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role
from jobs.catalog.encryption import needs_private_key
from jobs.errors import ServiceError
from jobs.kinds import DRILL
from jobs.models import BackupJob, Database, QueuedJob, RestoreJob
from jobs.models.base import Queue
from jobs.models.queue import IN_QUEUE
from jobs.queue.enqueue import enqueue
from jobs.restore.enqueue import backup_payload, require_dump, require_same_owner, require_visible
from pgbr.invocation import command


@transaction.atomic
def enqueue_drill(backup: BackupJob, *, by: User, at: Database | None = None) -> UUID:
    """Enqueue a drill of a backup and return the job's id.

    With `at`, the drill uses a temporary database on that database's server instead of a temporary server.
    Raises `NotFound` or `ServiceError`.
    """
    require_role(by, Role.OPERATOR)
    require_visible(backup, by)
    require_dump(backup)
    if reason := drill_blocker(backup):
        raise ServiceError(f"Cannot run a drill of backup {backup.id}. {reason}")
    job_id = request_drill(backup, by=by, at=at)
    record_action(by, "drill", backup, job=str(job_id))
    return job_id


@transaction.atomic
def request_drill(
    backup: BackupJob,
    *,
    by: User,
    at: Database | None = None,
    scheduled: bool = False,
    schedule_name: str = "",
) -> UUID:
    """Enqueue a drill without checking the user's role or writing to the activity log.

    If a drill of this backup is already queued or running, return its id instead. A backup that
    `drill_blocker` rejects still gets a job, so that its failure appears in the history and in notifications.
    `scheduled` only labels the drill in job lists, for as long as the queue keeps its job. `schedule_name`
    appears in its log lines.
    """
    payload = {"mode": DRILL.mode, "database_name": backup.database_name, "flags": {}} | backup_payload(
        backup, by
    )
    if backup.database_id:  # The payload names the source database, but the drill never touches it.
        payload["database_id"] = str(backup.database_id)
    if scheduled:
        payload |= {"scheduled": True, "schedule_name": schedule_name}
    if at is not None:
        require_visible(at, by)
        require_same_owner(backup, at)
        payload |= {"database_id": str(at.id), "database_name": at.name, "target_name": at.name}
    return unfinished_drill(backup) or enqueue(Queue.RESTORE, backup.user_id, payload, kind=DRILL)


def drill_blocker(backup: BackupJob) -> str:
    """Return why a drill cannot decrypt the backup and how to fix that, or "" if it can."""
    if not needs_private_key(backup):
        return ""
    return (
        "The backup is encrypted, and pgbr does not have its private key. Store the key in "
        f"the storage's encryption settings, or with `{command('storage encrypt --key-file PATH --keep')}`. "
        "You can also restore the backup with the key and check it manually, but that records no drill "
        "result."
    )


def unfinished_drill(backup: BackupJob) -> UUID | None:
    """Return the id of a queued or running drill of the backup, or None."""
    drills = QueuedJob.objects.filter(queue=Queue.RESTORE, status__in=IN_QUEUE, kind=DRILL)
    return drills.filter(payload__backup_id=str(backup.id)).values_list("id", flat=True).first()


def rerun_drill(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a drill like an earlier one. Raises `ServiceError` if its backup or server is gone."""
    if (backup := row.stored_backup) is None:
        raise ServiceError(f"The backup of job {row.id}, {row.source_name!r}, no longer exists.")
    if row.target_name and row.database is None:
        raise ServiceError(f"The database {row.database_name!r} was removed from pgbr.")
    return enqueue_drill(backup, by=by, at=row.database if row.target_name else None)
