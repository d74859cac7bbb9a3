"""Validating a backup request and enqueueing its job."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.access.roles import require_backup_role, visible_to
from jobs.catalog.expiry import KeepOptions
from jobs.catalog.storages import find_default_storage, require_destination, usable_storages
from jobs.catalog.usable_copies import lost_message
from jobs.databases.admission_rules import dump_needs
from jobs.errors import NotFound, ServiceError
from jobs.kinds import BACKUP
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, Storage
from jobs.models.activity import TimelineEvent
from jobs.models.base import Queue
from jobs.models.queue import QueueStatus
from jobs.queue.admission import need_columns
from jobs.queue.history import record_event
from jobs.risks.table import UNENCRYPTED
from jobs.runtime.acceptance import accepted_risks
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.util.text import uuid_or_none

# An idle worker can claim a job between the two clicks of a double click.
DOUBLE_CLICK_WINDOW = timedelta(seconds=10)


@transaction.atomic
def enqueue_backup(
    database: Database,
    flags: Mapping[str, Any],
    *,
    by: User,
    storage: Storage | None = None,
    seal_to: Sequence[str] = (),
    schedule_id: UUID | None = None,
    slot: datetime | None = None,
    max_attempts: int = 1,
    label: str = "",
    pin: bool = False,
    expire_days: int | None = None,
    schedule_name: str = "",
    accept: Sequence[str] = (),
) -> UUID:
    """Enqueue a backup on behalf of the database's owner, and return the job's id.

    The backup moves to the trash `expire_days` after it completes, but not while it is pinned. If the
    database's other backups are encrypted, so is one without a schedule, unless it accepts `unencrypted`.

    Raise `InvalidFlags` with every problem in `flags` (see `DumpFlags`), `InvalidValue`
    for the label or the expiry, `NotFound`, or `ServiceError` if a manual backup's storage is lost or
    disabled, or there is no storage.
    """
    require_backup_role(by)
    if not visible_to(by, Database.objects.filter(id=database.id)).exists():
        raise NotFound(f"There is no database named {database.name!r}.")
    if storage is not None and not usable_storages(database.user).filter(id=storage.id).exists():
        raise NotFound(f"There is no storage named {storage.name!r}.")
    if schedule_id is None and (chosen := storage or database.storage) and chosen.lost_at:
        raise ServiceError(lost_message([chosen]))
    if schedule_id is None or storage is None:  # A schedule's job can fail over to its other storages.
        require_destination(storage or database.storage)
    accepted = accepted_risks(accept)
    if schedule_id is None and not seal_to and UNENCRYPTED not in accept:
        seal_to = inherited_recipients(database, storage)
    columns: dict[str, Any] = {"schedule_id": schedule_id, "slot": slot, "max_attempts": max_attempts}
    planned = plan_backup(database, flags, storage=storage, seal_to=seal_to, **columns)
    planned.payload |= KeepOptions(label, pin, expire_days).to_payload()
    if schedule_name:
        planned.payload["schedule_name"] = schedule_name
    planned.save(force_insert=True)
    record_event(planned.id, TimelineEvent.ENQUEUED)
    record_action(by, "backup", database, job=str(planned.id), **accepted)
    return planned.id


@transaction.atomic
def backup_at_once(database: Database, *, by: User) -> tuple[UUID, bool]:
    """Enqueue a backup with default options, and return the job's id and whether it is new.

    If an identical manual backup is already queued or has only just started, return that job instead, even
    for concurrent requests. Raise `NotFound` if the user cannot see the database.
    """
    require_backup_role(by)
    visible = visible_to(by, Database.objects.filter(id=database.id))
    list(visible.select_for_update(no_key=True).values_list("id"))
    planned = plan_backup(database, {}, seal_to=inherited_recipients(database, None))
    same = {"queue": planned.queue, "user_id": planned.user_id, "payload": planned.payload}
    just_started = Q(status=QueueStatus.ACTIVE, created_at__gt=Now() - DOUBLE_CLICK_WINDOW)
    jobs = visible_to(by, QueuedJob.objects.filter(**same, schedule_id=None))
    existing = jobs.filter(Q(status=QueueStatus.PENDING) | just_started).order_by("created_at").first()
    return (existing.id, False) if existing else (enqueue_backup(database, {}, by=by), True)


def inherited_recipients(database: Database, storage: Storage | None) -> list[str]:
    """Return the public keys of the database's own storage and of its enabled schedules.

    A backup without a schedule needs none of them if its `storage` (None for the database's) is encrypted.
    """
    own = database.storage or find_default_storage()
    if (destination := storage or own) and destination.seal_to:
        return []
    texts = [own.seal_to] if own else []
    for row in database.schedules.filter(enabled=True).values_list("seal_to", "storages__seal_to"):
        texts += filter(None, row)
    return sorted(set("\n".join(texts).split()))


def primary_storage(storages: Sequence[Storage]) -> Storage | None:
    """Return the first of a schedule's storages that is not lost, or None if it has no storages.

    If all are lost, return the first. The job then fails and says why, instead of using a default storage.
    """
    return min(storages, key=lambda storage: storage.lost_at is not None, default=None)


def plan_backup(
    database: Database,
    flags: Mapping[str, Any],
    *,
    storage: Storage | None = None,
    seal_to: Sequence[str] = (),
    late: bool = False,
    **columns: Any,
) -> QueuedJob:
    """Return an unsaved backup job for the database's owner.

    No query runs, except to load the owner of a database that has a concurrency limit.

    `seal_to` lists public keys to encrypt to, in addition to those of the storage.

    Raise `InvalidFlags`, or `ServiceError` if the storage belongs to another user.
    """
    payload: dict[str, Any] = {
        "database_id": str(database.id),
        "database_name": database.name,
        "flags": DumpFlags.from_dict(flags).to_dict(),
    }
    if storage is not None:
        if storage.user_id not in (None, database.user_id):
            raise ServiceError(f"The storage {storage.name!r} belongs to another user. Select another one.")
        payload["storage_id"] = str(storage.id)
    if seal_to:
        payload["seal_to"] = list(seal_to)
    if late:
        payload["late"] = True
    columns |= need_columns(dump_needs(database))
    return QueuedJob(queue=Queue.BACKUP, kind=BACKUP, user_id=database.user_id, payload=payload, **columns)


def rerun_unscheduled_backup(row: BackupJob, *, by: User) -> UUID:
    """Enqueue a backup with the settings of an earlier one. Raise `ServiceError`."""
    database = row.database
    if database is None:
        raise ServiceError(f"The database {row.database_name!r} of job {row.id} has been removed from pgbr.")
    storage = None  # If the job specified no storage, the rerun uses the database's current one.
    if storage_id := original_storage_id(row.id):
        storage = usable_storages(database.user).filter(id=storage_id).first()
        if storage is None:
            raise ServiceError(
                f"The storage selected for job {row.id} no longer exists. Start a new backup of "
                f"{database.name!r} and select another storage."
            )
    seal_to, keep = original_recipients(row), asdict(KeepOptions.for_rerun(row))
    return enqueue_backup(database, row.flags, by=by, storage=storage, seal_to=seal_to, **keep)


def original_recipients(row: BackupJob) -> list[str]:
    """Return the public keys that a backup job specified as encryption recipients, for its rerun.

    If its queue row has been purged, return the keys that the backup was encrypted to.
    """
    payload = QueuedJob.objects.filter(id=row.id).values_list("payload", flat=True).first()
    if payload is None:
        found = row.manifest_dict.get("sealed")
    else:
        found = payload.get("seal_to") if isinstance(payload, dict) else None
    return [str(key) for key in found] if isinstance(found, list) else []


def original_storage_id(job_id: UUID) -> UUID | None:
    """Return the storage that a backup job specified, or None if it used its database's."""
    queued = QueuedJob.objects.filter(id=job_id).values_list("payload", flat=True)
    if not queued:  # The queue row was purged, so use the storage that holds the backup.
        return BackupCopy.objects.filter(backup_id=job_id).values_list("storage_id", flat=True).first()
    payload = queued[0]
    return uuid_or_none(payload.get("storage_id")) if isinstance(payload, dict) else None
