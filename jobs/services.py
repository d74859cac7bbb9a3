"""The API through which the web interface, commands and schedules create and change jobs.

Every function runs in the caller's transaction, so a request that is rolled back enqueues nothing.
"""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, TypeVar
from uuid import UUID

from django.contrib.auth.models import User
from django.db import models, transaction
from django.db.models import Q
from django.db.models.functions import Now

from jobs.models import Database, QueuedJob, Storage
from jobs.models.activity import TimelineEvent
from jobs.models.base import Queue
from jobs.models.queue import QueueStatus
from jobs.pgtools.flags import DumpFlags
from jobs.queue import cancel as queue_cancel
from jobs.queue import sql
from jobs.queue.rows import rows
from jobs.queue.timeline import note
from jobs.recording import record as record
from jobs.refusals import Forbidden as Forbidden
from jobs.refusals import NotFound as NotFound
from jobs.refusals import ServiceError as ServiceError
from jobs.roles import Role, require
from jobs.stores import usable_by

Row = TypeVar("Row", bound=models.Model)

# An idle worker can claim a job between the two clicks of a double click.
PRESSED_TWICE = timedelta(seconds=10)


def visible_to(user: User, rows: models.QuerySet[Row]) -> models.QuerySet[Row]:
    """Filter `rows` to those the user may access: their own, or all of them for a superuser."""
    return rows if user.is_superuser else rows.filter(user_id=user.pk)


def find_database(user: User, name: str) -> Database:
    """Return the database called `name`, preferring the user's own. Raise `NotFound`."""
    found = Database.objects.filter(user_id=user.pk, name=name).first()
    if found is None and user.is_superuser:
        candidates = list(Database.objects.filter(name=name)[:2])
        if len(candidates) > 1:
            raise NotFound(f"Several users have a database called {name!r}. Choose the owner with --user.")
        found = candidates[0] if candidates else None
    if found is None:
        names = visible_to(user, Database.objects.order_by("name")).values_list("name", flat=True)
        known = ", ".join(names.distinct()[:10])
        raise NotFound(
            f"No database is called {name!r}. Registered: {known or 'none yet (see add_database)'}."
        )
    return found


def find_storage(database: Database, name: str) -> Storage:
    """Return the storage called `name` that can hold this database's backups.

    Prefer a storage that belongs to the database's owner. Raise `NotFound` if there is none.
    """
    usable = usable_by(database.user).order_by("user_id")
    found = usable.filter(name=name).first()
    if found is None:
        known = ", ".join(usable.values_list("name", flat=True)[:10]) or "none"
        raise NotFound(f"No storage is called {name!r}. There is: {known}.")
    return found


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
) -> UUID:
    """Enqueue a backup on behalf of the database's owner, and return the job's id.

    Raise `jobs.pgtools.errors.InvalidFlags` with every problem in `flags` (see `DumpFlags`), or `NotFound`.
    """
    require(by, Role.OPERATOR)
    if not visible_to(by, Database.objects.filter(id=database.id)).exists():
        raise NotFound(f"No database is called {database.name!r}.")
    if storage is not None and not usable_by(database.user).filter(id=storage.id).exists():
        raise NotFound(f"No storage is called {storage.name!r}.")
    planned = plan_backup(
        database,
        flags,
        storage=storage,
        seal_to=seal_to,
        schedule_id=schedule_id,
        slot=slot,
        max_attempts=max_attempts,
    )
    planned.save(force_insert=True)
    note(planned.id, TimelineEvent.ENQUEUED)
    record(by, "backup", database, job=str(planned.id))
    return planned.id


@transaction.atomic
def backup_at_once(database: Database, *, by: User) -> tuple[UUID, bool]:
    """Enqueue a backup with default options, and return the job's id and whether it is new.

    If an identical manual backup is already queued or has only just started, return that job instead, even
    for concurrent requests. Raise `NotFound` if the user cannot see the database.
    """
    require(by, Role.OPERATOR)
    mine = visible_to(by, Database.objects.filter(id=database.id))
    list(mine.select_for_update(no_key=True).values_list("id"))
    planned = plan_backup(database, {})
    same = {"queue": planned.queue, "user_id": planned.user_id, "payload": planned.payload}
    young = Q(status=QueueStatus.ACTIVE, created_at__gt=Now() - PRESSED_TWICE)
    jobs = visible_to(by, QueuedJob.objects.filter(**same, schedule_id=None))
    enough = jobs.filter(Q(status=QueueStatus.PENDING) | young).order_by("created_at").first()
    return (enough.id, False) if enough else (enqueue_backup(database, {}, by=by), True)


def plan_backup(
    database: Database,
    flags: Mapping[str, Any],
    *,
    storage: Storage | None = None,
    seal_to: Sequence[str] = (),
    late: bool = False,
    **columns: Any,
) -> QueuedJob:
    """Return an unsaved backup job for the database's owner, without running any query.

    `seal_to` lists public keys to encrypt to, in addition to those of the storage.

    Raise `jobs.pgtools.errors.InvalidFlags`, or `ServiceError` if the storage belongs to another user.
    """
    payload: dict[str, Any] = {
        "database_id": str(database.id),
        "database_name": database.name,
        "flags": DumpFlags.from_dict(flags).to_dict(),
    }
    if storage is not None:
        if storage.user_id not in (None, database.user_id):
            raise ServiceError(f"The storage {storage.name!r} is another account's: choose another one.")
        payload["storage_id"] = str(storage.id)
    if seal_to:
        payload["seal_to"] = list(seal_to)
    if late:
        payload["late"] = True
    return QueuedJob(queue=Queue.BACKUP, user_id=database.user_id, payload=payload, **columns)


def enqueue_many(planned: Sequence[QueuedJob], detail: str = "") -> set[UUID]:
    """Enqueue scheduled backups from `plan_backup` in one statement, and return the ids enqueued.

    A scheduled time that already has a job, in the queue or only in the history, does not get a second one.
    `detail` is added to each job's timeline.
    """
    columns = [
        {
            "id": job.id,
            "user_id": job.user_id,
            "payload": job.payload,
            "schedule_id": job.schedule_id,
            "slot": job.slot,
        }
        for job in planned
    ]
    parameters = {"planned": json.dumps(columns, default=str), "detail": detail}
    return {row["id"] for row in rows(sql.ENQUEUE_BACKUPS, parameters)}


def enqueue(
    queue: Queue, user_id: int, payload: dict[str, Any], max_attempts: int = 1, **columns: Any
) -> UUID:
    """Add a job to a queue and return its id. The caller must have validated the payload."""
    job_id = uuid.uuid4()
    QueuedJob.objects.create(
        id=job_id, queue=queue, user_id=user_id, payload=payload, max_attempts=max_attempts, **columns
    )
    note(job_id, TimelineEvent.ENQUEUED)
    return job_id


@transaction.atomic
def cancel_job(job_id: UUID, *, by: User) -> str:
    """Cancel a job. Return "cancelled" if it was queued, or "requested" if it is running.

    The worker stops a running job within seconds. Raise `NotFound`, or `ServiceError` if the job has already
    ended.
    """
    require(by, Role.OPERATOR)
    job = visible_to(by, QueuedJob.objects.filter(id=job_id)).first()
    if job is None:
        raise NotFound(f"No job {job_id} is waiting or running.")
    outcome = queue_cancel.cancel(job_id, f"Cancelled by {by.get_username()}.")
    if not outcome:
        job.refresh_from_db()
        raise ServiceError(f"Job {job_id} has ended already: {job.status}.")
    record(by, "cancel", job)
    return outcome
