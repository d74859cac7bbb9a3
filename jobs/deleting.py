"""Two-step deletion of stored copies: mark them under a lock, then delete their objects.

The caller that marks a copy must establish, while the rows are locked, that nothing needs it. A marked copy
is never read again, and its deletion is retried until it succeeds. A copy becomes valid again only if it is
intact and its storage refuses the deletion or has an object lock on it. `next_attempt_at` then says when it
may be marked again.

Locks are always taken in the same order: backups before copies, and older before newer. Enqueueing a restore
also locks the backup.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.db import connection, transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Coalesce, Now
from django.utils import timezone

from jobs import ending
from jobs.backoff import pause_after
from jobs.backups_in_use import backups_in_use
from jobs.crypto import CannotDecrypt
from jobs.models import BackupCopy, BackupJob
from jobs.models.history import Status
from jobs.models.selection import covers
from jobs.models.storage import CopyState
from jobs.overtaken import own_up
from jobs.storage.base import FOREVER, Store, StoreError
from jobs.storage.keys import globals_key, manifest_key
from jobs.stores import out_of_reach, store_for

AT_ONCE = 5000  # Ids per statement.
LEASE = timedelta(minutes=10)  # The time allowed for one attempt.
WRITERS_NOTICE = timedelta(minutes=3)  # Must be longer than the lease in `jobs.copying`.
RETRY_FIRST, RETRY_LONGEST = 60.0, 6 * 3600.0
PATIENCE_SECONDS = 5.0  # How long to retry an unreachable storage.
ROUND_SECONDS = 120.0  # After this, other upkeep tasks get to run.
LOOK_AGAIN = timedelta(days=1)  # How often to check whether a legal hold is still in place.
ENDED = (Status.COMPLETED, Status.FAILED, Status.CANCELLED)
Age = tuple[datetime, UUID]

log = logging.getLogger(__name__)


def due() -> Q:
    """Return a filter for copies whose deletion may be attempted now."""
    return Q(next_attempt_at=None) | Q(next_attempt_at__lte=Now())


def unlocked() -> Q:
    """Return a filter for copies not known to be under an object lock with a future end date."""
    return Q(locked_until=None) | Q(locked_until__lte=Now()) | Q(locked_until__gte=FOREVER)


def batches(ids: Sequence[UUID]) -> Iterator[Sequence[UUID]]:
    """Split ids into batches that are small enough for one statement."""
    for start in range(0, len(ids), AT_ONCE):
        yield ids[start : start + AT_ONCE]


def moment(prefix: str = "") -> Coalesce:
    """Return an expression for the time that retention orders backups by.

    This is the scheduled time, or failing that the start time, or the creation time.
    """
    return Coalesce(f"{prefix}slot", f"{prefix}started_at", f"{prefix}created_at")


# Marking (inside a transaction)


def locked(rows: QuerySet[BackupJob], *, wait: bool = True) -> list[BackupJob]:
    """Lock and return the backups, omitting any that stopped matching during the wait for a lock."""
    return list(in_order(rows, wait=wait).defer("log", "manifest"))


def in_order(rows: QuerySet[BackupJob], *, wait: bool = True) -> QuerySet[BackupJob]:
    """Return a queryset that locks the backups, oldest first, when it is evaluated."""
    ordered = rows.annotate(moment=moment()).order_by("moment", "id")
    return ordered.select_for_update(of=("self",), no_key=True, skip_locked=not wait)


def wanted_by_restores(backup_ids: Collection[UUID]) -> set[UUID]:
    """Return the given ids that a queued or running restore needs. Lock the backups first."""
    return backups_in_use().intersection(backup_ids)


def mark_surplus(
    schedule_id: UUID, storage_id: UUID, backup_ids: Collection[UUID], *, given_up: bool = False
) -> list[UUID]:
    """Mark one storage's copies of a schedule's backups for deletion, and return the marked ids.

    Skip backups that are pinned, in the trash or needed by a restore, and copies that are not valid or not
    due. A copy is marked only if the storage keeps a valid copy of a newer backup with at least the same
    coverage.

    Copies that expired because a policy was tightened (`delete_after` is set) are skipped. With `given_up`,
    only those are marked, once their grace period has ended.
    """
    rows = BackupJob.objects.filter(schedule_id=schedule_id, status=Status.COMPLETED, trashed_at=None)
    backups = locked(rows.filter(id__in=backup_ids, pinned=False))
    waited = Q(delete_after__lte=Now()) if given_up else Q(delete_after=None)
    copies = _good(storage_id, [each.id for each in backups]).filter(due(), waited)
    marked = {copy.backup_id: copy.id for copy in copies.select_for_update(no_key=True)}
    stays = {
        coverage: _newest_that_stays(rows.filter(covers(coverage)), storage_id, set(marked))
        for coverage in sorted({each.scope.coverage for each in backups}, reverse=True)
    }
    free = marked.keys() - wanted_by_restores(marked)
    going = [
        marked[each.id]
        for each in backups
        if each.id in free and (newer := stays[each.scope.coverage]) and _age(each) < newer
    ]
    mark(BackupCopy.objects.filter(id__in=going))
    return going


def mark_all(backup: BackupJob) -> bool:
    """Mark the copies of a locked backup for deletion.

    Return whether its history row was deleted because nothing of it is stored.
    """
    mark(backup.copies.filter(unlocked()))
    return forget_if_empty(backup.id)


def mark_many(backup_ids: Collection[UUID]) -> int:
    """Mark the copies of locked backups for deletion, and return how many histories were deleted."""
    copies = BackupCopy.objects.filter(backup_id__in=backup_ids)
    mark(copies.filter(unlocked()))
    stored = BackupCopy.objects.filter(backup_id=OuterRef("pk"))
    empty = BackupJob.objects.filter(~Exists(stored), id__in=backup_ids, status__in=ENDED)
    return empty.only("pk").delete()[1].get("jobs.BackupJob", 0)


def keep(copies: QuerySet[BackupCopy]) -> None:
    """Cancel the planned or failed deletion of those of `copies` that are still valid."""
    tried = {"error": None, "attempts": 0, "next_attempt_at": None}
    copies.filter(state=CopyState.GOOD).update(**tried, delete_after=None)


def forget_if_empty(backup_id: UUID) -> bool:
    """Delete the history of a locked backup that has no stored copy, and return whether it did."""
    copies = BackupCopy.objects.filter(backup_id=backup_id)
    # A copy that was never completed has no source left to be made from.
    unmade = Q(state__in=[CopyState.WRITING, CopyState.FAILED], completed_at=None, is_first=False)
    unfinished = Q(state=CopyState.WRITING, is_first=True, backup__status__in=ENDED)  # Left by a crashed run.
    if not copies.exclude(unmade | unfinished).exists():
        mark(copies)
    if copies.exists():
        return False
    return bool(BackupJob.objects.filter(id=backup_id, status__in=ENDED).delete()[0])


def mark(copies: QuerySet[BackupCopy]) -> None:
    """Mark copies for deletion.

    If a worker may still be writing a copy, its deletion is delayed until that worker must have noticed.
    Otherwise a late write would leave an object behind.
    """
    begun = Q(claim_id__isnull=False) | Q(begun_at__isnull=False)
    columns = {"state": CopyState.DELETING, "delete_after": None}
    unfinished = copies.filter(begun, state__in=[CopyState.WRITING, CopyState.FAILED])
    doubted = {**columns, "attempts": 0, "verify_wanted": True}  # Verify it if it cannot be deleted.
    unfinished.update(**doubted, next_attempt_at=Now() + WRITERS_NOTICE)
    # Keep the attempt count of a copy whose deletion was refused before, so the backoff continues.
    copies.filter(state=CopyState.GOOD).update(**columns, next_attempt_at=Now())
    copies.exclude(state=CopyState.DELETING).update(**doubted, next_attempt_at=Now())


def _good(storage_id: UUID, backup_ids: Collection[UUID]) -> QuerySet[BackupCopy]:
    return BackupCopy.objects.filter(
        storage_id=storage_id, backup_id__in=backup_ids, state=CopyState.GOOD
    ).order_by("backup_id")


def _newest_that_stays(rows: QuerySet[BackupJob], storage_id: UUID, but: set[UUID]) -> Age | None:
    """Return the sort key of the newest backup not in `but` that has a valid copy in the storage.

    The backup and its copy are locked, so that the copy cannot be deleted concurrently. Return None if there
    is no such backup.
    """
    stays = {"copies__storage_id": storage_id, "copies__state": CopyState.GOOD, "copies__delete_after": None}
    newest = rows.filter(**stays).exclude(id__in=but).annotate(moment=moment()).order_by("-moment", "-id")
    for backup in locked(rows.filter(id__in=list(newest.values_list("id", flat=True)[:1]))):
        good = _good(storage_id, [backup.id]).filter(delete_after=None)
        if good.select_for_update(no_key=True).exists():
            return _age(backup)
    return None


def _age(backup: BackupJob) -> Age:
    return backup.slot or backup.started_at or backup.created_at, backup.id


# Deleting objects (outside any transaction)


def retry() -> int:
    """Delete all marked copies that are due, and return how many were deleted (upkeep task)."""
    return work_off(BackupCopy.objects.all())


def work_off(
    copies: QuerySet[BackupCopy], *, seconds: float = ROUND_SECONDS, away: set[UUID] | None = None
) -> int:
    """Delete the marked and due `copies` for up to `seconds`, and return how many were deleted.

    `away` holds the ids of storages to skip. A storage that proves unreachable is added to it, so it costs
    only one attempt per round. Storages local to another host are left to that host's workers.
    """
    gone, until = 0, time.monotonic() + seconds
    (away := set() if away is None else away).update(out_of_reach())
    while time.monotonic() < until and not ending.has_begun():
        copy = _lease(copies.exclude(storage_id__in=away))
        if copy is None:
            break
        try:
            gone += _removed(copy)
        except (StoreError, CannotDecrypt) as error:
            if getattr(error, "transient", False):
                away.add(copy.storage_id)
    return gone


@transaction.atomic
def _lease(copies: QuerySet[BackupCopy]) -> BackupCopy | None:
    """Lease the next due copy, so that no other worker tries to delete it at the same time."""
    marked = copies.filter(due(), state=CopyState.DELETING)
    oldest = marked.order_by("next_attempt_at").select_related("storage")
    copy = oldest.select_for_update(of=("self",), skip_locked=True, no_key=True).first()
    if copy is not None:
        copy.attempts += 1
        BackupCopy.objects.filter(id=copy.id).update(attempts=copy.attempts, next_attempt_at=Now() + LEASE)
    return copy


def _removed(copy: BackupCopy) -> bool:
    """Make one attempt to delete a copy, and return whether it was deleted.

    Return False if it is under an object lock or the lease was lost. On `StoreError` or `CannotDecrypt`,
    schedule the next attempt and re-raise.
    """
    _let_go()
    try:
        store = store_for(copy.storage, retry_seconds=PATIENCE_SECONDS)
        until = store.locked_until(copy.storage_key)
        if until is None:
            if not _is_ours(copy):
                return False
            _remove_objects(store, copy)
    except (StoreError, CannotDecrypt) as error:
        log.warning("could not delete %s: %s", copy.storage_key, error, extra={"job": copy.backup_id})
        pause = pause_after(copy.attempts, first=RETRY_FIRST, longest=RETRY_LONGEST)
        _put_off(copy, timezone.now() + timedelta(seconds=pause), error=str(error))
        raise
    if until is None:
        log.info("deleted %s from %s", copy.storage_key, store.name, extra={"job": copy.backup_id})
        _forget(copy)
        own_up(store, copy.storage_id, copy.storage_key)
        return True
    again = timezone.now() + LOOK_AGAIN if until == FOREVER else until
    _put_off(copy, again, error=None, locked_until=until, attempts=0)
    return False


def _is_ours(copy: BackupCopy) -> bool:
    """Return whether this process still holds the lease on the copy.

    If the process was paused for longer than the lease, the deletion may have been cancelled since.
    """
    ours = BackupCopy.objects.filter(id=copy.id, state=CopyState.DELETING, attempts=copy.attempts).exists()
    _let_go()
    return ours


def _let_go() -> None:
    """Close the database connection before a slow storage call, unless a transaction is open."""
    if not connection.in_atomic_block:
        connection.close()


def _remove_objects(store: Store, copy: BackupCopy) -> None:
    """Delete a copy's objects. The manifest is deleted last, so that it identifies any leftovers."""
    store.discard(copy.storage_key, copy.upload_token)
    if copy.completed_at is None:
        store.discard_all(copy.storage_key)
    for key in (copy.storage_key, globals_key(copy.storage_key), manifest_key(copy.storage_key)):
        store.delete(key)


def _put_off(copy: BackupCopy, until: datetime, **columns: Any) -> None:
    state = CopyState.GOOD if _is_whole(copy) else CopyState.DELETING
    marked = BackupCopy.objects.filter(id=copy.id, state=CopyState.DELETING, attempts=copy.attempts)
    marked.update(state=state, next_attempt_at=until, **columns)


def _is_whole(copy: BackupCopy) -> bool:
    """Return whether the copy is still stored and restorable, as in a storage that never deletes."""
    if not copy.is_first and copy.completed_at is None:
        return False
    try:
        return store_for(copy.storage, retry_seconds=0).stat(copy.storage_key).size == copy.size
    except (StoreError, CannotDecrypt):
        return False


@transaction.atomic
def _forget(copy: BackupCopy) -> None:
    locked(BackupJob.objects.filter(id=copy.backup_id))
    BackupCopy.objects.filter(id=copy.id, state=CopyState.DELETING).delete()
    forget_if_empty(copy.backup_id)
