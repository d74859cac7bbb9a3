"""Detection of copies whose object is missing, and of those that have reappeared."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from django.db.models import QuerySet

from jobs.catalog.sweep.report import SweepReport
from jobs.db.connections import release_connection
from jobs.models import BackupCopy, Storage
from jobs.models.storage import CopyState
from jobs.storage.base import ObjectMissing, Store

MISSING_PREFIX = "The object is gone"


def detect_missing(storage: Storage, store: Store, seen: set[UUID], swept: SweepReport) -> None:
    """Mark a storage's valid backup copies as missing if their file is gone or has the wrong size.

    Copies whose id is in `seen` were found in the listing and are not checked. Raise `StoreError`.
    """
    with release_connection():
        good = BackupCopy.objects.filter(storage=storage, state=CopyState.GOOD)
        ids = [each for each in good.values_list("id", flat=True) if each not in seen]
    for copy_id in ids:
        with release_connection():
            copy = good.filter(id=copy_id).first()
        if copy is not None and (problem := _check_object(store, copy)):
            _mark_missing(copy, problem, swept)


def recheck_missing(storage: Storage, store: Store, swept: SweepReport) -> None:
    """Mark missing copies as valid if they are back, as after a remount. Raise `StoreError`."""
    with release_connection():
        copies = list(_missing_copies(storage))
    for copy in copies:
        if _check_object(store, copy) is None:
            with release_connection():
                found = _missing_copies(storage).filter(id=copy.id).update(state=CopyState.GOOD, error=None)
            if found:
                swept.back.add(copy.storage_key, copy.size or 0, "there again", backup=str(copy.backup_id))


def storages_with_missing() -> QuerySet[BackupCopy, Any]:
    """Return a subquery of the ids of the storages that have missing copies."""
    return _all_missing_copies().values("storage_id")


def _missing_copies(storage: Storage) -> QuerySet[BackupCopy]:
    return _all_missing_copies().filter(storage=storage)


def _all_missing_copies() -> QuerySet[BackupCopy]:
    gone = BackupCopy.objects.filter(state=CopyState.FAILED, error__startswith=MISSING_PREFIX)
    return gone.filter(size__isnull=False, next_attempt_at=None)


def _mark_missing(copy: BackupCopy, problem: str, swept: SweepReport) -> None:
    """Mark a copy as missing and add it to the report.

    It is not copied again automatically, because that could fill the mount point of an unmounted disk.
    """
    columns = {"state": CopyState.FAILED, "claim_id": None, "next_attempt_at": None, "error": problem}
    with release_connection():
        found = BackupCopy.objects.filter(id=copy.id, state=CopyState.GOOD).update(**columns)
    if found:
        swept.lost.add(copy.storage_key, copy.size or 0, problem, backup=str(copy.backup_id))


def _check_object(store: Store, copy: BackupCopy) -> str | None:
    try:
        size = store.stat(copy.storage_key).size
    except ObjectMissing:
        return f"{MISSING_PREFIX} from its storage: deleted past pgbr, or a disk that is not mounted."
    if size != copy.size:
        return f"{MISSING_PREFIX}: {size} bytes lie there, {copy.size} were stored."
    return None
