"""Detection and cleanup of orphans: stored objects that no row refers to.

An orphan is deleted only if all of the following hold:

- Its manifest shows that this installation wrote it, for a job known to the metadata database.
- It is more than a day old and not under an object lock.
- Its backup has expired, was deleted, or has a valid copy elsewhere.

A manifest with an unknown job can mean that the metadata database was reverted to an older state. The object
may then be the only trace of a valid backup, so it is kept. So is everything written before the metadata
database was restored from a backup.
"""

from __future__ import annotations

import re
import time
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.utils import timezone

from jobs.catalog.manifest import read_manifest
from jobs.catalog.storage_types.registry import type_of
from jobs.catalog.sweep.report import SweepReport
from jobs.catalog.usable_copies import surviving_copies
from jobs.metadata.connections import release_connection
from jobs.models import BackupCopy, BackupJob, QueuedJob, Storage, TimelineLine, Upload
from jobs.models.history import Status
from jobs.models.instance import instance_key, restored_at
from jobs.models.queue import IN_QUEUE
from pgbr.invocation import command
from pgbr.storage.base import PROBE_NAME, ObjectInfo, ObjectMissing, Store, StoreError
from pgbr.storage.local.folder import MARKER_FILE
from pgbr.storage.object_names import backup_file_key, globals_key, key_with_prefix, manifest_key
from pgbr.util.text import uuid_or_none

MIN_ORPHAN_AGE = timedelta(days=1)
MAX_INSPECTED = 1000  # Orphans inspected per sweep. Each costs a few requests.
MAX_REMEMBERED = 100_000  # Beyond this, each object is counted as a separate backup file.
# The file names that `pgbr.storage.object_names` generates.
FILE_NAME_PATTERN = re.compile(
    r"\d{8}T\d{6}Z_[A-Za-z0-9._-]+_(?:[0-9a-f]{8}-[0-9a-f]{4}\.(?:dump|sql(?:\.gz|\.zst)?|tar)(?:\.age)?|[0-9a-f]{32}\.upload)"
)


class OrphanScanner:
    """A scanner that classifies a storage listing page by page and deletes unneeded orphans.

    Each backup is inspected once, in whatever order its dump, globals and manifest are listed.
    Orphans found after the deadline `until` (a `time.monotonic` value) are reported but not inspected.
    """

    def __init__(self, storage: Storage, store: Store, report: SweepReport, until: float) -> None:
        self._storage = storage
        self._store = store
        self._report = report
        self._until = until
        self._done: set[str] = set()
        with release_connection():
            self._instance, self._restored_at = str(instance_key()), restored_at()
            self._storage_ids = same_location_ids(storage)

    def scan_page(self, infos: list[ObjectInfo]) -> None:
        """Classify one page of a storage's objects, and delete the orphaned files that are safe to delete.

        Raise `StoreError` if the storage is unreachable.
        """
        keys = {backup_file_key(info.key) for info in infos}
        with release_connection():
            known = _known_keys(keys, storage__in=self._storage_ids)
        for info in infos:
            key = backup_file_key(info.key)
            if key in known:
                self._report.known.tally(info.size)
            elif not FILE_NAME_PATTERN.fullmatch(key.rsplit("/", 1)[-1]):
                if not key.endswith((PROBE_NAME, MARKER_FILE)):  # SFTP can show a local storage's marker.
                    self._report.foreign.tally(info.size)
            elif key not in self._done:
                if len(self._done) < MAX_REMEMBERED:
                    self._done.add(key)
                self._handle_orphan(key, info)

    def _handle_orphan(self, key: str, info: ObjectInfo) -> None:
        has_time = len(self._done) <= MAX_INSPECTED and time.monotonic() < self._until
        try:
            reason = self._reason_to_keep(key) if has_time else "it was not inspected in this scan"
            if not reason:
                for each in (key, globals_key(key), manifest_key(key)):
                    self._store.delete(each)
        except StoreError as error:
            if error.transient:
                raise
            reason = str(error)
        if reason:
            self._report.strays.add(key, info.size, reason)
        else:
            self._report.deleted.add(key, info.size, "this instance wrote it and no longer needs it")

    def _reason_to_keep(self, key: str) -> str:
        """Return the reason why an orphan must be kept, or "" if it can safely be deleted."""
        written = self._modified(manifest_key(key))
        manifest = read_manifest(self._store, key) if written else None
        if manifest is None or written is None:
            return "it has no manifest that identifies its origin"
        if manifest.get("instance") != self._instance:
            return "another pgbr instance wrote it"
        if not self._matches_manifest(manifest, key):
            return "its manifest describes a different file"
        if timezone.now() - max(written, self._modified(key) or written) < MIN_ORPHAN_AGE:
            return "it is less than a day old"
        if self._restored_at and written < self._restored_at:
            return (
                "it predates a restore of the metadata database; "
                f"run `{command('storage import')}` to import valid backups"
            )
        with release_connection():
            reason = _reason_needed(manifest, key)
        if reason:
            return reason
        return "it is under an object lock" if self._store.locked_until(key) else ""

    def _modified(self, key: str) -> datetime | None:
        try:
            return self._store.stat(key).modified
        except ObjectMissing:
            return None

    def _matches_manifest(self, manifest: dict[str, Any], key: str) -> bool:
        """Return whether `key` is where pgbr would have stored the file that the manifest describes.

        That is the key of the first copy or, in S3, the key that a copy in this storage would have. A file
        that a user copied elsewhere is not pgbr's to delete. Directories require an exact match, because one
        can be inside another storage's directory, where the same file has a different key.
        """
        artifact = manifest.get("artifact")
        named = str(artifact.get("key", "")) if isinstance(artifact, dict) else ""
        if type_of(self._storage).place != "directory":
            return key in (named, key_with_prefix(named, self._storage.prefix))
        return named == key


def same_location_ids(storage: Storage) -> list[UUID]:
    """Return the ids of all storages, of any owner, that are configured with the same location.

    An ownership transfer creates such a duplicate. Objects known to any of them are not orphans, and one
    user's objects must not be reported to another.
    """
    location = type_of(storage).location(storage)
    return list(Storage.objects.filter(**location).values_list("id", flat=True))


def _known_keys(keys: set[str], **columns: Any) -> set[str]:
    """Return the object keys among `keys` that belong to a recorded backup copy or upload.

    `columns` filters the rows that count.
    """
    copies, uploads = (
        model._default_manager.filter(storage_key__in=keys, **columns) for model in (BackupCopy, Upload)
    )
    return {*copies.values_list("storage_key", flat=True), *uploads.values_list("storage_key", flat=True)}


def _reason_needed(manifest: dict[str, Any], key: str) -> str:
    if (job_id := uuid_or_none(manifest.get("job_id"))) is None:
        return "its manifest has no valid job ID"
    if _known_keys({key}):  # Check all storages, because two of them can point to the same location.
        return "another storage has a file with the same path, and they may be the same file"
    if QueuedJob.objects.filter(id=job_id, status__in=IN_QUEUE).exists():
        return "its job has not finished"
    backup = BackupJob.with_expired.filter(id=job_id).first()
    if backup is None:
        known = TimelineLine.objects.filter(job_id=job_id).exists()
        return (
            ""
            if known
            else (
                "this instance wrote it, but its job is unknown; the metadata database may be older than the "
                "file"
            )
        )
    stored = surviving_copies().filter(backup=backup).exists()
    if backup.status == Status.COMPLETED and not stored and backup.expired_at is None:
        return f"it may be the only remaining copy of backup {backup.id}"
    return ""
