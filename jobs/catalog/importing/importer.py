"""Import of a storage's backups: listing its files, reading their manifests and creating their rows."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, islice
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role
from jobs.catalog import expired_runs
from jobs.catalog.directories import forget_marker_if_unused
from jobs.catalog.importing.manifest_record import InvalidManifest, ManifestRecord, parse_manifest
from jobs.catalog.manifest import read_manifest
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.orphans import FILE_NAME_PATTERN, same_location_ids
from jobs.catalog.sweep.task import request_sweep
from jobs.errors import Forbidden, NotFound
from jobs.kinds import BACKUP
from jobs.metadata.sql import sanitize_text
from jobs.models import BackupCopy, BackupJob, Database, Storage, TimelineLine
from jobs.models.activity import TimelineEvent
from jobs.models.history import Status
from jobs.models.instance import restored_at
from jobs.models.storage import CopyState
from pgbr.storage.base import Store, StoreError
from pgbr.storage.object_names import backup_file_key, manifest_key, normalize_prefix

MAX_CONCURRENT_READS = 8  # Concurrent requests, to hide the round-trip time to a distant bucket.
PAGE_SIZE = 200  # Manifests submitted to the reader threads at a time.
BATCH_SIZE = 200  # Backups imported per transaction.
NO_FILE = "only its manifest was found"


@dataclass
class StorageListing:
    """The backup files in a storage, and which of them have a manifest or a globals file.

    `artifacts` maps each key to its size in bytes. `hidden` holds those that are behind a delete marker.
    """

    artifacts: dict[str, int] = field(default_factory=dict)
    manifests: set[str] = field(default_factory=set)
    globals: set[str] = field(default_factory=set)
    hidden: set[str] = field(default_factory=set)


def list_backup_files(store: Store, prefix: str, *, include_deleted: bool = False) -> StorageListing:
    """List the objects under `prefix` that follow pgbr's naming scheme. Raise `StoreError`."""
    found, prefix = StorageListing(), normalize_prefix(prefix)
    for info in chain(store.list(prefix), store.list_hidden(prefix) if include_deleted else ()):
        key = backup_file_key(info.key)
        if key != info.key:
            (found.manifests if info.key == manifest_key(key) else found.globals).add(key)
        elif _is_backup_file(key):
            found.artifacts[key] = info.size
            if info.hidden:
                found.hidden.add(key)
    return found


def _is_backup_file(key: str) -> bool:
    return bool(FILE_NAME_PATTERN.fullmatch(key.rsplit("/", 1)[-1])) and not key.endswith(".upload")


def _has_deleted_backups(store: Store, prefix: str) -> bool:
    """Return whether a delete marker hides a backup file, or False if the storage does not tell."""
    try:
        return any(_is_backup_file(info.key) for info in store.list_hidden(normalize_prefix(prefix)))
    except StoreError:
        return False


def read_records(
    store: Store, listing: StorageListing
) -> Iterator[tuple[str, ManifestRecord | InvalidManifest]]:
    """Yield the key of each backup file, newest first, with its parsed manifest.

    If the manifest cannot be used, yield an `InvalidManifest` with the reason instead. Raise `StoreError` if
    the storage is unreachable.
    """
    keys = iter(sorted(listing.artifacts, key=lambda key: key.rsplit("/", 1)[-1], reverse=True))
    with ThreadPoolExecutor(MAX_CONCURRENT_READS, thread_name_prefix="manifests") as pool:
        while page := list(islice(keys, PAGE_SIZE)):
            yield from zip(page, pool.map(partial(_read_record, store, listing), page), strict=True)


def _read_record(store: Store, listing: StorageListing, key: str) -> ManifestRecord | InvalidManifest:
    if key not in listing.manifests:
        return InvalidManifest("it has no manifest")
    try:
        manifest = read_manifest(store, key)
        if manifest is None:
            return InvalidManifest("its manifest is invalid")
        record = parse_manifest(manifest, key, listing.artifacts[key], has_globals=key in listing.globals)
        return replace(record, hidden=key in listing.hidden)
    except InvalidManifest as error:
        return error
    except StoreError as error:
        if error.transient:
            raise
        return InvalidManifest(f"its manifest cannot be read: {error}")


@dataclass
class ImportResult:
    """The result of importing the existing backups in a storage.

    - `backups`: backups that were new to this instance.
    - `copies`: new copies of backups that were already known.
    - `databases`: the names of the databases that were created.
    - `known`: the number of backup files that already had a row.
    - `rejected`: the key of each rejected file, with the reason as a clause.
    - `omits_deleted`: whether backups behind delete markers were left out.
    """

    backups: list[ManifestRecord] = field(default_factory=list)
    copies: list[ManifestRecord] = field(default_factory=list)
    databases: list[str] = field(default_factory=list)
    known: int = 0
    rejected: list[tuple[str, str]] = field(default_factory=list)
    omits_deleted: bool = False


def require_may_import(storage: Storage, by: User) -> None:
    """Raise `Forbidden` or `NotFound` unless the user may import the storage."""
    require_role(by, Role.ADMIN)
    if not by.is_superuser and storage.user_id != by.pk:  # Instance-wide ones contain every user's backups.
        raise NotFound(f"You have no storage named {storage.name!r}.")


def import_backups(
    storage: Storage, owner: User, *, by: User, dry_run: bool = False, include_deleted: bool = False
) -> ImportResult:
    """Import the backups in `storage` that have no row yet into the history of `owner`.

    An interrupted import continues where it stopped when it is run again. With `dry_run`, only report what
    would be imported. `include_deleted` adds the backups behind delete markers, which include those that
    pgbr deleted on purpose. Raise `Forbidden`, `NotFound`, `StoreError` or `CannotDecrypt`.
    """
    require_may_import(storage, by)
    if not by.is_superuser and owner.pk != by.pk:
        raise Forbidden("Only a pgbr superuser can import backups for another user.")
    if not dry_run:
        forget_marker_if_unused(storage)
    store, result = store_for(storage), ImportResult()
    if include_deleted:
        store = store.including_hidden()
    listing = list_backup_files(store, storage.prefix, include_deleted=include_deleted)
    result.omits_deleted = not include_deleted and _has_deleted_backups(store, storage.prefix)
    without_file = sorted(listing.manifests - listing.artifacts.keys())
    result.rejected += [(key, NO_FILE) for key in without_file if _is_backup_file(key)]
    storage_ids = same_location_ids(storage)
    found = read_records(store, listing)
    while batch := list(islice(found, BATCH_SIZE)):
        usable = [record for _, record in batch if isinstance(record, ManifestRecord)]
        result.rejected += [(key, str(error)) for key, error in batch if isinstance(error, InvalidManifest)]
        with transaction.atomic():
            _import_batch(storage, owner, usable, storage_ids, result)
            if dry_run:
                transaction.set_rollback(True)
    if not dry_run:
        record_action(by, "adopt", storage, backups=len(result.backups), copies=len(result.copies))
        request_sweep(storage)
    return result


def _import_batch(
    storage: Storage, owner: User, batch: list[ManifestRecord], storage_ids: list[UUID], result: ImportResult
) -> None:
    keys = [record.key for record in batch]
    recorded = BackupCopy.objects.filter(storage__in=storage_ids, storage_key__in=keys)
    known = dict(recorded.values_list("storage_key", "sha256"))
    rows = BackupJob.with_expired.select_for_update().in_bulk([record.job_id for record in batch])
    for record in batch:
        if storage.as_of and known.get(record.key) not in (None, record.sha256):
            result.rejected.append((record.key, "it is already recorded with a different SHA-256"))
        elif record.key in known:
            result.known += 1
        elif (row := rows.get(record.job_id)) is None:
            rows[record.job_id] = _create_backup(storage, owner, record, result)
            result.backups.append(record)
        elif row.user_id == owner.pk and lacks_file(row, record):
            save_completed(storage, row, record)
            result.backups.append(record)
        elif reason := _conflict_reason(row, owner, record):
            result.rejected.append((record.key, reason))
        else:
            _create_copy(storage, row, record)
            result.copies.append(record)


def lacks_file(row: BackupJob, record: ManifestRecord) -> bool:
    """Return whether a known run has no stored copy, and becomes a backup with the file that was found."""
    return expired_runs.is_record_of(row, record.size, record.sha256) or was_unfinished_at_restore(row)


def was_unfinished_at_restore(row: BackupJob) -> bool:
    """Return whether a backup job ended only because pgbr's metadata database was restored.

    Such a job was unfinished in the restored dump. `jobs.queue.metadata_restore` ends it, although it may
    have gone on to store a backup.
    """
    at = restored_at()
    ended = row.status in (Status.FAILED, Status.CANCELLED) and row.trashed_at is None
    return bool(at and ended and row.completed_at and row.completed_at <= at and not row.copies.exists())


def _conflict_reason(row: BackupJob, owner: User, record: ManifestRecord) -> str:
    """Return why a file found in a storage is not a copy of the known backup `row`, or "" if it is."""
    if row.user_id != owner.pk:
        return "another user's backup has the same ID"
    if row.status != Status.COMPLETED or row.trashed_at is not None:
        state = "in the trash" if row.trashed_at else row.status
        return f"backup {row.pk} is already recorded and is {state}"
    if (row.size, row.sha256) != (record.size, record.sha256):
        return f"backup {row.pk} is already recorded with a different size or SHA-256"
    return ""


def _create_backup(storage: Storage, owner: User, record: ManifestRecord, result: ImportResult) -> BackupJob:
    database, created = Database.objects.get_or_create(user=owner, name=record.name)
    if created and record.name not in result.databases:  # A dry run creates it again in every batch.
        result.databases.append(record.name)
    row = BackupJob(
        kind=BACKUP,
        id=record.job_id,
        user=owner,
        created_at=record.started_at,
        database=database,
        database_name=record.name,
        flags=record.flags,
        label=record.label,
    )
    save_completed(storage, row, record)
    return row


def save_completed(storage: Storage, row: BackupJob, record: ManifestRecord) -> None:
    """Save `row` as a completed backup with the manifest's values, and create its copy."""
    expired_runs.revive(row)
    row.status, row.error, row.manifest = Status.COMPLETED, None, record.manifest
    row.storage_key, row.size, row.sha256 = record.key, record.size, record.sha256
    row.started_at, row.completed_at = record.started_at, record.ended_at
    row.hearsay = storage.user_id is not None
    row.save()
    TimelineLine.objects.create(
        job_id=row.pk, event=TimelineEvent.ADOPTED, detail=sanitize_text(f"from {storage.name}: {record.key}")
    )
    _create_copy(storage, row, record)


def _create_copy(storage: Storage, row: BackupJob, record: ManifestRecord) -> None:
    BackupCopy.objects.create(
        backup=row,
        storage=storage,
        state=CopyState.GOOD,
        is_first=row.storage_key == record.key,
        storage_key=record.key,
        size=record.size,
        sha256=record.sha256,
        has_globals=record.has_globals,
        hidden=record.hidden,
        created_at=record.started_at,
        completed_at=record.ended_at,
    )
