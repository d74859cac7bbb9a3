"""Detection of copies whose object is missing, and of those that have reappeared."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from django.db.models import QuerySet

from jobs.copying.lease import briefly
from jobs.models import BackupCopy, Storage
from jobs.models.storage import CopyState
from jobs.storage.base import ObjectMissing, Store
from jobs.sweeping.report import Swept

GONE = "The object is gone"


def look_for_lost(storage: Storage, store: Store, seen: set[UUID], swept: Swept) -> None:
    """Mark the valid copies not in `seen` as missing if the store confirms it. Raise `StoreError`."""
    with briefly():
        good = BackupCopy.objects.filter(storage=storage, state=CopyState.GOOD)
        ids = [each for each in good.values_list("id", flat=True) if each not in seen]
    for copy_id in ids:
        with briefly():
            copy = good.filter(id=copy_id).first()
        if copy is not None and (problem := _problem(store, copy)):
            _lose(copy, problem, swept)


def look_again(storage: Storage, store: Store, swept: Swept) -> None:
    """Mark missing copies as valid if they are back, as after a remount. Raise `StoreError`."""
    with briefly():
        copies = list(_lost(storage))
    for copy in copies:
        if _problem(store, copy) is None:
            with briefly():
                found = _lost(storage).filter(id=copy.id).update(state=CopyState.GOOD, error=None)
            if found:
                swept.back.add(copy.storage_key, copy.size or 0, "there again", backup=str(copy.backup_id))


def with_lost() -> QuerySet[BackupCopy, Any]:
    """Return a subquery of the ids of the storages that have missing copies."""
    return _all_lost().values("storage_id")


def _lost(storage: Storage) -> QuerySet[BackupCopy]:
    return _all_lost().filter(storage=storage)


def _all_lost() -> QuerySet[BackupCopy]:
    gone = BackupCopy.objects.filter(state=CopyState.FAILED, error__startswith=GONE)
    return gone.filter(size__isnull=False, next_attempt_at=None)


def _lose(copy: BackupCopy, problem: str, swept: Swept) -> None:
    """Mark a copy as missing and add it to the report.

    It is not copied again automatically, because that could fill the mount point of an unmounted disk.
    """
    columns = {"state": CopyState.FAILED, "claim_id": None, "next_attempt_at": None, "error": problem}
    with briefly():
        found = BackupCopy.objects.filter(id=copy.id, state=CopyState.GOOD).update(**columns)
    if found:
        swept.lost.add(copy.storage_key, copy.size or 0, problem, backup=str(copy.backup_id))


def _problem(store: Store, copy: BackupCopy) -> str | None:
    try:
        size = store.stat(copy.storage_key).size
    except ObjectMissing:
        return f"{GONE} from its storage: deleted past pgbr, or a disk that is not mounted."
    if size != copy.size:
        return f"{GONE}: {size} bytes lie there, {copy.size} were stored."
    return None
