"""Creation of backup, copy and database rows from the manifests found in a storage."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.adopting.looking import listed, records
from jobs.adopting.manifest import Record, Unusable
from jobs.models import BackupCopy, BackupJob, Database, Storage, TimelineLine
from jobs.models.activity import TimelineEvent
from jobs.models.history import Status
from jobs.models.instance import restored_at
from jobs.models.storage import CopyState
from jobs.queue.rows import storable
from jobs.recording import record
from jobs.refusals import Forbidden
from jobs.roles import Role, require
from jobs.services import NotFound
from jobs.stores import store_for
from jobs.sweeping import want_sweep
from jobs.sweeping.strays import of_the_same_place

BATCH = 200


@dataclass
class Adopted:
    """The result of importing a storage.

    - `backups`: backups that were new to this instance.
    - `copies`: new copies of backups that were already known.
    - `databases`: the names of the databases that were created.
    - `known`: the number of backup files that already had a row.
    - `refused`: the key of each rejected file, with the reason as a clause.
    """

    backups: list[Record] = field(default_factory=list)
    copies: list[Record] = field(default_factory=list)
    databases: list[str] = field(default_factory=list)
    known: int = 0
    refused: list[tuple[str, str]] = field(default_factory=list)


def adopt(storage: Storage, owner: User, *, by: User, dry_run: bool = False) -> Adopted:
    """Import the backups in `storage` that have no row yet into the history of `owner`.

    An interrupted import continues where it stopped when it is run again. With `dry_run`, only report what
    would be imported. Raise `Forbidden`, `NotFound`, `StoreError` or `CannotDecrypt`.
    """
    require(by, Role.ADMIN)
    if not by.is_superuser:
        if storage.user_id != by.pk:  # Instance-wide storages contain every user's backups.
            raise NotFound(f"You have no storage {storage.name!r}.")
        if owner.pk != by.pk:
            raise Forbidden("Only a superuser adopts backups for somebody else.")
    store, adopted = store_for(storage), Adopted()
    listing = listed(store, storage.prefix)
    places = of_the_same_place(storage)
    found = records(store, listing)
    while batch := list(islice(found, BATCH)):
        usable = list(_usable(batch, adopted))
        with transaction.atomic():
            _take(storage, owner, usable, places, adopted)
            if dry_run:
                transaction.set_rollback(True)
    if not dry_run:
        record(by, "adopt", storage, backups=len(adopted.backups), copies=len(adopted.copies))
        want_sweep(storage)
    return adopted


def _usable(batch: Iterable[tuple[str, Record | Unusable]], adopted: Adopted) -> Iterator[Record]:
    for key, one in batch:
        if isinstance(one, Unusable):
            adopted.refused.append((key, str(one)))
        else:
            yield one


def _take(storage: Storage, owner: User, batch: list[Record], places: list[UUID], adopted: Adopted) -> None:
    keys = [one.key for one in batch]
    spoken_of = BackupCopy.objects.filter(storage__in=places, storage_key__in=keys)
    known = set(spoken_of.values_list("storage_key", flat=True))
    rows = BackupJob.objects.select_for_update().in_bulk([one.job_id for one in batch])
    for one in batch:
        if one.key in known:
            adopted.known += 1
        elif (row := rows.get(one.job_id)) is None:
            rows[one.job_id] = _backup(storage, owner, one, adopted)
            adopted.backups.append(one)
        elif row.user_id == owner.pk and _is_forgotten(row):
            _tell(storage, row, one)
            adopted.backups.append(one)
        elif why := _another(row, owner, one):
            adopted.refused.append((one.key, why))
        else:
            _copy(storage, row, one)
            adopted.copies.append(one)


def _is_forgotten(row: BackupJob) -> bool:
    """Return whether the job was unfinished in the dump the metadata database was restored from.

    `jobs.moved` ends such jobs after the restore, although they may have gone on to store a backup.
    """
    at = restored_at()
    ended = row.status in (Status.FAILED, Status.CANCELLED) and row.trashed_at is None
    return bool(at and ended and row.completed_at and row.completed_at <= at and not row.copies.exists())


def _another(row: BackupJob, owner: User, one: Record) -> str:
    """Return the reason why `one` is not a copy of the backup `row`, or "" if it is."""
    if row.user_id != owner.pk:
        return "another account's backup has the same id"
    if row.status != Status.COMPLETED or row.trashed_at is not None:
        state = "in the trash" if row.trashed_at else row.status
        return f"the backup {row.pk} is {state} here"
    if (row.size, row.sha256) != (one.size, one.sha256):
        return f"the backup {row.pk} is another one here: its SHA-256 differs"
    return ""


def _backup(storage: Storage, owner: User, one: Record, adopted: Adopted) -> BackupJob:
    database, made = Database.objects.get_or_create(user=owner, name=one.name)
    if made and one.name not in adopted.databases:  # A dry run creates it again in every batch.
        adopted.databases.append(one.name)
    row = BackupJob(
        id=one.job_id,
        user=owner,
        created_at=one.started_at,
        database=database,
        database_name=one.name,
        flags=one.flags,
    )
    _tell(storage, row, one)
    return row


def _tell(storage: Storage, row: BackupJob, one: Record) -> None:
    """Save `row` as a completed backup with the manifest's values, and create its copy."""
    row.status, row.error, row.manifest = Status.COMPLETED, None, one.manifest
    row.storage_key, row.size, row.sha256 = one.key, one.size, one.sha256
    row.started_at, row.completed_at = one.started_at, one.ended_at
    row.hearsay = storage.user_id is not None
    row.save()
    TimelineLine.objects.create(
        job_id=row.pk, event=TimelineEvent.ADOPTED, detail=storable(f"from {storage.name}: {one.key}")
    )
    _copy(storage, row, one)


def _copy(storage: Storage, row: BackupJob, one: Record) -> None:
    BackupCopy.objects.create(
        backup=row,
        storage=storage,
        state=CopyState.GOOD,
        is_first=row.storage_key == one.key,
        storage_key=one.key,
        size=one.size,
        sha256=one.sha256,
        has_globals=one.has_globals,
        created_at=one.started_at,
        completed_at=one.ended_at,
    )
