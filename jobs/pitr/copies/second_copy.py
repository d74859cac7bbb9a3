"""Keeping a server's second storage equal to its first, apart from streaming.

The second storage has the same layout under a different directory name, so that it can be imported alone,
and so that two storages at one location never share a file. Base backups become `BackupCopy` rows, which the
catalog copies and deletes. Files are copied as they are, so they stay encrypted to the first storage's keys.
"""

from __future__ import annotations

import hashlib
import logging
import time
from contextlib import closing, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import IO
from uuid import uuid4

from django.db import transaction
from django.db.models import Exists, F, OuterRef, Q, QuerySet
from django.db.models.functions import Coalesce, Now
from django.utils import timezone

from jobs.catalog import deletion
from jobs.catalog.copier.same_location import Location
from jobs.catalog.copies import good_copies, mark_missing
from jobs.catalog.lost_wal import stored_copies
from jobs.catalog.storages import is_disabled, requires_encryption, store_for, unreachable_storage_ids
from jobs.catalog.sweep.task import check_object, missing_copies
from jobs.catalog.usable_copies import surviving_copies
from jobs.errors import InvalidValue
from jobs.metadata.lease import Lease
from jobs.metadata.sql import sanitize_text
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.models.pitr import PitrServer, SecondCopy, WalCopy, WalFile
from jobs.pitr.copies import stored_files
from jobs.pitr.wal import layout
from jobs.pitr.wal.wal_files import delete_objects, live_files, manifest_of, server_metadata
from jobs.pitr.wal.wal_reader import LOST, WalReader, download
from jobs.pitr.windows import intact_bases
from jobs.runtime import scratch
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import CHUNK_BYTES, AlreadyExists, ObjectMissing, StoreError, StoreInterrupted
from pgbr.storage.object_names import ENCRYPTED_SUFFIX, manifest_key, normalize_prefix
from pgbr.util import shutdown

LEASE = Lease("leased_until", timedelta(minutes=5))
ROUND_SECONDS = 30.0  # for each server
BATCH_SIZE = 32
REFUSED_DELAY = timedelta(days=1)  # before a refused deletion, or that of an only copy, is tried again
MANIFEST_COLUMNS = ("timeline", "start_lsn", "end_lsn", "records_end_lsn", "last_commit_at", "complete_until")
IS_CURRENT = Q(storage=F("server__second_storage"), server__keep_days__gt=0)

log = logging.getLogger(__name__)


def require_compatible(first: Storage, second: Storage | None) -> None:
    """Raise `InvalidValue` unless `second` can hold a copy of what is stored in `first`."""
    if second is None:
        return
    if Location(first, normalize_prefix(first.prefix)).is_same_by_config(
        Location(second, normalize_prefix(second.prefix))
    ):
        reason = "point to the same location. Choose another second storage."
    elif second.seal_to and not first.seal_to:
        reason = (
            "do not match: files are copied as they are, and only the second storage is encrypted. Encrypt "
            "the first one too."
        )
    else:
        return
    raise InvalidValue("second_storage", f"The storages {first.name!r} and {second.name!r} {reason}")


def copy_due() -> int:
    """Update every second storage, and empty former ones. Return how many were tried (upkeep task)."""
    known = SecondCopy.objects.filter(server=OuterRef("pk"), storage=OuterRef("second_storage"))
    started = PitrServer.objects.filter(keep_days__gt=0, segment_bytes__isnull=False)
    for server in started.filter(~Exists(known), second_storage__isnull=False):
        if storage := server.second_storage:
            folder = layout.server_directory(storage.prefix, server.name, uuid4())
            SecondCopy.objects.get_or_create(server=server, storage=storage, defaults={"folder": folder})
    ids = list(SecondCopy.objects.values_list("pk", flat=True))
    return sum(_run_round(pk, time.monotonic() + ROUND_SECONDS) for pk in ids)


def delete_all(server: PitrServer, deadline: float) -> bool:
    """Delete the second copies of a server that is being deleted, and return whether they are gone."""
    rows = SecondCopy.objects.filter(server=server)
    for pk in list(rows.values_list("pk", flat=True)):
        _run_round(pk, deadline)
    return not rows.exists()


def uncopied_wal(second: SecondCopy) -> QuerySet[WalFile]:
    """Return the WAL files that a second storage lacks, including those that it must not get."""
    return live_files(second.server).filter(
        ~Exists(WalCopy.objects.filter(second=second, file=OuterRef("pk"), is_stored=True))
    )


def base_copies(second: SecondCopy) -> QuerySet[BackupCopy]:
    return BackupCopy.objects.filter(storage_id=second.storage_id, storage_key__startswith=second.folder)


def _run_round(pk: int, deadline: float) -> bool:
    row = SecondCopy.objects.filter(pk=pk)
    is_current = row.filter(IS_CURRENT).exists()
    away, free = unreachable_storage_ids(), row.filter(Q(leased_until=None) | Q(leased_until__lte=Now()))
    if is_current:
        free = free.exclude(server__storage__in=away)
    else:  # There is nothing to delete in a storage that is lost or was never written.
        free.filter(Q(storage__lost_at__isnull=False) | Q(described="")).delete()
    free = free.exclude(storage__in=away)
    if shutdown.is_requested() or (second := LEASE.take_next(free, no_key=True)) is None:
        return False
    try:
        work = _Round(second, deadline, is_current=is_current)
        work.update() if is_current else work.empty()
        row.update(error="", error_since=None)
    except StoreInterrupted:
        pass
    except (StoreError, CannotDecrypt, OSError) as error:
        if str(error) != second.error:
            log.warning("could not update the second storage of %s: %s", second.server.name, error)
        row.update(error=sanitize_text(str(error)), error_since=Coalesce("error_since", Now()))
    finally:
        row.update(leased_until=None)
    return True


class _Round:
    """The work on one leased `SecondCopy` until `deadline`, a `time.monotonic` value."""

    def __init__(self, second: SecondCopy, deadline: float, *, is_current: bool) -> None:
        self._second, self._server, self._deadline = second, second.server, deadline
        self._row = SecondCopy.objects.filter(pk=second.pk)
        to_write = is_current or not is_disabled(second.storage)  # A disabled storage can still be emptied.
        self._store = store_for(second.storage, retry_seconds=deletion.RETRY_SECONDS, to_write=to_write)

    def update(self) -> None:
        self._describe()
        self._plan_base_backups()
        self._plan_missing_base_backups()
        # These are selected first, so that whatever superseded them is copied before they are deleted.
        gone = self._second.files.filter(~Exists(WalFile.objects.filter(pk=OuterRef("file_id"))))
        expired = list(gone.exclude(kept_until__gt=Now()))
        if self._copy_wal():
            self._delete(expired)

    def empty(self) -> None:
        """After any grace period, delete everything that is not an only copy, and then the row."""
        second = self._second
        if second.grace_until and second.grace_until > timezone.now() and not self._server.is_being_deleted:
            # Only the copying ends now. An unfinished copy would otherwise be tried again and again.
            self._mark_base_backups(Q(completed_at=None))
            return
        self._mark_base_backups(deletion.due_filter() | Q(completed_at=None))
        deletion.delete_marked(base_copies(second), seconds=self._deadline - time.monotonic())
        self._delete(list(second.files.exclude(kept_until__gt=Now())))
        if not (second.files.exists() or base_copies(second).exists()):
            keys = list(server_metadata(self._server, self._second.folder))
            with suppress(StoreError):  # The credentials may not allow listing.
                keys += [info.key for info in self._store.list(second.folder)]  # reserved timelines
            for key in dict.fromkeys(keys):
                self._store.delete(key)
            self._row.delete()

    def _has_time(self) -> bool:
        return time.monotonic() < self._deadline and not shutdown.is_requested() and LEASE.renew(self._row)

    @transaction.atomic
    def _plan_base_backups(self) -> None:
        second = self._second
        missing = intact_bases(self._server).exclude(backup__in=base_copies(second).values("backup_id"))
        rows = BackupJob.objects.filter(id__in=missing.values("backup_id"), trashed_at=None)
        if requires_encryption(second.storage_id):
            rows = rows.filter(storage_key__endswith=ENCRYPTED_SUFFIX)
        for backup in deletion.lock_backups(rows, wait=False):
            key = second.key_for(backup.storage_key or "")
            backup.copies.create(
                storage=second.storage, storage_key=key, is_first=False, next_attempt_at=Now()
            )

    def _plan_missing_base_backups(self) -> None:
        """Have the base backups that one storage has lost copied from the other, once both are reachable."""
        missing = missing_copies().filter(
            backup__in=intact_bases(self._server).values("backup_id"),
            storage__in=(self._server.storage_id, self._second.storage_id),
        )
        with suppress(StoreError):  # The copier would wait for a day after it found no source.
            for copy in missing.select_related("backup", "storage"):
                store_for(copy.storage, retry_seconds=0).require_mounted()
                for source in good_copies(copy.backup):
                    if problem := check_object(store_for(source.storage, retry_seconds=0), source):
                        mark_missing(source.pk, problem)
                    else:
                        missing.filter(pk=copy.pk).update(next_attempt_at=Now())

    def _describe(self) -> None:
        files = server_metadata(self._server, self._second.folder)
        digest = hashlib.sha256(b"".join(files.values())).hexdigest()
        if digest != self._second.described:
            self._store.prepare()
            for key, content in files.items():
                stored_files.write_metadata(self._store, key, content)
            self._repair_base_manifests()
            self._row.update(described=digest)
            self._second.described = digest

    def _repair_base_manifests(self) -> None:
        storage = self._second.storage
        try:
            for key, content in stored_files.bad_base_manifests(storage, self._store, self._second.folder):
                stored_files.rewrite(storage, key, content)
        except StoreError as error:
            if error.transient:
                raise
            log.warning("could not check or repair the manifest of a base backup: %s", error)

    def _copy_wal(self) -> bool:
        """Copy the WAL that was stored before the call, and return whether that is done."""
        newest = live_files(self._server).order_by("-pk").values_list("pk", flat=True).first()
        due = uncopied_wal(self._second).filter(pk__lte=newest or 0)
        # A corrupt copy that the storage refuses to replace must not hold back new WAL.
        was_tried = Exists(self._second.files.filter(file=OuterRef("pk")))
        due = due.order_by(was_tried.asc(), "timeline", "start_lsn")
        while self._has_time():
            allowed = due.exclude(recipients=[]) if requires_encryption(self._second.storage_id) else due
            if not (files := list(allowed.select_related("server")[:BATCH_SIZE])):
                return True
            # Otherwise the files on an unmounted disk would be removed from the windows.
            store_for(self._server.storage, retry_seconds=deletion.RETRY_SECONDS).require_mounted()
            self._describe()  # A new timeline's WAL is useless without its history file.
            with scratch.make_temporary_directory("wal") as folder:
                reader = WalReader(self._server, folder, shutdown.is_requested, deletion.RETRY_SECONDS)
                with closing(reader.read(files)) as verified:
                    for file, spool in verified:
                        self._copy(file, spool, folder)
        return False

    def _copy(self, file: WalFile, spool: IO[bytes], folder: Path) -> None:
        key, store = self._second.key_for(file.storage_key), self._store
        columns = {"file": file} | {name: getattr(file, name) for name in MANIFEST_COLUMNS}
        copy, is_new = self._second.files.update_or_create(storage_key=key, defaults=columns)
        if not is_new:  # An earlier attempt may have left an unfinished or a corrupt object.
            store.discard_all(key)
        is_verified = False
        with suppress(AlreadyExists), store.writer(key, size_hint=file.size) as writer:
            # Even if the commit fails here, another worker may find the file intact and record it.
            writer.relied_on = lambda: True
            for chunk in iter(partial(spool.read, CHUNK_BYTES), b""):
                writer.write(chunk)
            writer.commit()
            is_verified = writer.verified
        if not (is_verified or self._is_intact(key, file, folder)):
            spool.seek(0)
            stored_files.rewrite_wal(self._second.storage, key, file, spool)
        store.put_bytes(manifest_key(key), manifest_of(file), overwrite=True)
        WalCopy.objects.filter(pk=copy.pk).update(is_stored=True)
        LEASE.renew(self._row)

    def _is_intact(self, key: str, file: WalFile, folder: Path) -> bool:
        try:
            download(self._store, key, file, folder).close()
        except LOST:
            return False
        return True

    @transaction.atomic
    def _mark_base_backups(self, selected: Q) -> None:
        copies = base_copies(self._second).filter(deletion.unlocked_filter(), selected)
        needed = intact_bases(self._server).values("backup_id")
        others = surviving_copies().filter(backup=OuterRef("backup_id")).exclude(pk=OuterRef("pk"))
        deletion.lock_backups(BackupJob.objects.filter(id__in=copies.values("backup_id")))
        spare = [
            copy.pk
            for copy in copies.filter(backup__in=needed).filter(Exists(others)).select_related("backup")
            if self._is_in_first(copy.backup.storage_key or "", copy.backup.size)
        ]
        deletion.mark_copies(copies.filter(~Q(backup__in=needed) | Q(pk__in=spare)))

    def _is_in_first(self, key: str, size: int | None) -> bool:
        """Ask the storage, because a user may replace the second one before a scan has found a loss."""
        try:
            return store_for(self._server.storage, retry_seconds=0).stat(key).size == size
        except ObjectMissing:
            return False

    def _is_only_copy(self, copy: WalCopy) -> bool:
        file = live_files(self._server).filter(pk=copy.file_id).first()
        if file is None or not copy.is_stored or stored_copies().filter(file=file).count() > 1:
            return False
        return bool(copy.original_fault) or not self._is_in_first(file.storage_key, file.size)

    def _delete(self, copies: list[WalCopy]) -> None:
        for copy in copies:
            if not self._has_time():
                return
            row = WalCopy.objects.filter(pk=copy.pk)
            if self._is_only_copy(copy) or delete_objects(self._store, copy.storage_key):
                row.update(kept_until=Now() + REFUSED_DELAY)
            else:
                row.delete()
