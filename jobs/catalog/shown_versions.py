"""Updating the corrupt marks of a storage's files when it begins to show other versions of them.

pgbr writes a file once, so a key's first version is presumed intact until it is read. A later version may be
a forgery or a repair, and only its checksum tells which.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime

from django.db.models import Exists, OuterRef, QuerySet

from jobs.catalog.copies import NOT_FOUND, mark_corrupt
from jobs.catalog.digest import Digest
from jobs.catalog.lost_wal import CORRUPT_REASON, MISSING, mark_copies_lost, mark_lost
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.task import missing_copies
from jobs.models import BackupCopy, Storage
from jobs.models.pitr import WalCopy, WalFile, WalGap
from jobs.models.storage import CopyState
from pgbr.invocation import command
from pgbr.storage.base import Store
from pgbr.storage.object_names import normalize_prefix


@dataclass
class ShownVersions:
    """The keys of a storage's overwritten files, by the state of the version that it shows."""

    intact: set[str]
    corrupt: set[str]


def check_versions(storage: Storage, previous_as_of: datetime | None) -> ShownVersions:
    """Check the overwritten files as of `storage.as_of`, which need not be saved. Raise `StoreError`."""
    store, found = store_for(storage).including_hidden(), ShownVersions(set(), set())
    written = defaultdict(list)
    for version in store.list_versions(normalize_prefix(storage.prefix)):
        written[version.key].append(version.modified)
    for key, size, sha256 in _recorded_files(storage):
        times = written[key]
        shown = _count_before(times, storage.as_of)
        # A lifecycle rule may have removed the original since, which makes a forgery the first version.
        is_new = shown > _count_before(times, previous_as_of)
        if (shown > 1 or is_new) and not matches_checksum(store, key, size, sha256):
            found.corrupt.add(key)
        elif len(times) > 1 or is_new:
            found.intact.add(key)
    return found


def _count_before(times: list[datetime], as_of: datetime | None) -> int:
    """Count the versions that existed at `as_of`, or now. Like the store, leave out those of that second."""
    if as_of is None:
        return len(times)
    return sum(time < as_of.replace(microsecond=0) for time in times)


def _completed_copies(storage: Storage) -> QuerySet[BackupCopy]:
    return BackupCopy.objects.filter(storage=storage, completed_at__isnull=False)


def _recorded_files(storage: Storage) -> Iterator[tuple[str, int | None, str | None]]:
    yield from _completed_copies(storage).values_list("storage_key", "size", "sha256")
    yield from WalFile.objects.filter(server__storage=storage).values_list("storage_key", "size", "sha256")
    seconds = WalCopy.objects.filter(second__storage=storage)
    yield from seconds.values_list("storage_key", "file__size", "file__sha256")


def matches_checksum(store: Store, key: str, size: int | None, sha256: str | None) -> bool:
    if store.stat(key).size != size:
        return False
    digest = Digest()
    for chunk in store.read(key):
        digest.update(chunk)
    return digest.sha256 == sha256


def clear_marks(storage: Storage, keys: set[str]) -> None:
    """Turn the corrupt marks of these files into missing ones, which `recheck_missing` then clears."""
    corrupt = _completed_copies(storage).filter(state=CopyState.FAILED, storage_key__in=keys)
    corrupt.update(error=NOT_FOUND, next_attempt_at=None)
    reported = WalGap.objects.filter(server=OuterRef("server"), reason__contains=OuterRef("storage_key"))
    files = WalFile.objects.filter(server__storage=storage, storage_key__in=keys)
    files.filter(Exists(reported), delete_after__isnull=False).update(delete_after=MISSING)
    WalCopy.objects.filter(file__in=files).update(original_fault="")
    WalCopy.objects.filter(second__storage=storage, storage_key__in=keys).update(is_stored=True)


def set_marks(storage: Storage, keys: set[str]) -> None:
    """Mark these files as corrupt. Call this in a transaction."""
    files = WalFile.objects.filter(server__storage=storage, storage_key__in=keys)
    # A file that stayed marked as missing would count again as soon as a scan found the right size.
    missing_copies().filter(storage=storage, storage_key__in=keys).update(state=CopyState.GOOD)
    files.filter(delete_after=MISSING).update(delete_after=None)
    for copy in _completed_copies(storage).filter(storage_key__in=keys):
        mark_corrupt(copy.pk, _reason(storage, copy.storage_key))
    for file in files.select_related("server"):
        mark_lost(file.server, [file.pk], _reason(storage, file.storage_key), missing=False)
    seconds = WalCopy.objects.filter(second__storage=storage, storage_key__in=keys)
    for wal_copy in seconds.select_related("second__server"):
        mark_copies_lost(wal_copy.second.server, [wal_copy.pk])


def _reason(storage: Storage, key: str) -> str:
    return (
        f"{storage.name}, {key}: {CORRUPT_REASON}. The file was overwritten. To read an earlier version, run "
        f"`{command('storage import STORAGE --as-of TIME')}` with a time before that."
    )
