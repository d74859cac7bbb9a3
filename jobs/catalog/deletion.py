"""Two-step deletion of stored copies: mark them under a lock, then delete their objects.

The caller that marks a copy must establish, while the rows are locked, that nothing needs it. A marked copy
is never read again, and its deletion is retried until it succeeds. A copy becomes valid again only if it is
intact and its storage refuses the deletion or has an object lock on it. `next_attempt_at` then says when it
may be marked again.

Locks are always taken in the same order: backups before copies, and older before newer. Enqueueing a restore
also locks the backup.

Deletions are normally retried indefinitely. An admin who knows that the storage is gone can abandon the
failed ones. Their rows are deleted, but their objects may remain. If the storage comes back, its sweep
(`jobs.catalog.sweep`) finds and deletes the objects that pgbr wrote and no longer needs.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Sequence
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Exists, F, OuterRef, Q, QuerySet
from django.db.models.functions import Coalesce, Now
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_all_databases, require_role
from jobs.catalog.copies import recheck_after_lost_lease
from jobs.catalog.expired_runs import expire
from jobs.catalog.offsite import is_offsite
from jobs.catalog.storages import store_for, unreachable_storage_ids
from jobs.errors import Forbidden, ServiceError
from jobs.metadata.lease import Lease, take_until_round_ends
from jobs.models import BackupCopy, BackupJob, QueuedJob, Storage, Upload
from jobs.models.base import Queue
from jobs.models.history import Status
from jobs.models.pitr import BaseBackup, PitrServer
from jobs.models.queue import IN_QUEUE
from jobs.models.scope_queries import covers
from jobs.models.storage import CopyState
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import FOREVER, ObjectInfo, Store, StoreError
from pgbr.storage.object_names import globals_key, manifest_key
from pgbr.util.backoff import backoff_delay
from pgbr.util.text import valid_uuids

BATCH_SIZE = 5000  # Ids per statement.
LEASE = Lease("next_attempt_at", timedelta(minutes=10))  # The time allowed for one attempt.
WRITER_GRACE = timedelta(minutes=3)  # Must be longer than the lease in `jobs.catalog.copier`.
MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 60.0, 6 * 3600.0
RETRY_SECONDS = 5.0  # How long to retry an unreachable storage.
ROUND_SECONDS = 120.0  # After this, other upkeep tasks get to run.
LEGAL_HOLD_RECHECK = timedelta(days=1)  # How often to check whether a legal hold is still in place.
UPLOAD_OVERDUE_AFTER = timedelta(minutes=10)
MAX_LOGGED_KEYS = 20  # Object keys listed in the activity log.
FINAL_STATUSES = (Status.COMPLETED, Status.FAILED, Status.CANCELLED)
SortKey = tuple[datetime, UUID]

log = logging.getLogger(__name__)


def due_filter() -> Q:
    """Return a filter for copies whose deletion may be attempted now."""
    return Q(next_attempt_at=None) | Q(next_attempt_at__lte=Now())


def unlocked_filter() -> Q:
    """Return a filter for copies not known to be under an object lock with a future end date."""
    return Q(locked_until=None) | Q(locked_until__lte=Now()) | Q(locked_until__gte=FOREVER)


def id_batches(ids: Sequence[UUID]) -> Iterator[Sequence[UUID]]:
    """Split ids into batches that are small enough for one statement."""
    for start in range(0, len(ids), BATCH_SIZE):
        yield ids[start : start + BATCH_SIZE]


def retention_time(prefix: str = "") -> Coalesce:
    """Return an expression for the time that retention orders backups by.

    This is the scheduled time, or failing that the start time, or the creation time.
    """
    return Coalesce(f"{prefix}slot", f"{prefix}started_at", f"{prefix}created_at")


# Marking (inside a transaction)


def lock_backups(rows: QuerySet[BackupJob], *, wait: bool = True) -> list[BackupJob]:
    """Lock and return the backups, omitting any that stopped matching during the wait for a lock."""
    return list(in_lock_order(rows, wait=wait).defer("log", "manifest"))


def in_lock_order(rows: QuerySet[BackupJob], *, wait: bool = True) -> QuerySet[BackupJob]:
    """Return a queryset that locks the backups, oldest first, when it is evaluated."""
    ordered = rows.annotate(moment=retention_time()).order_by("moment", "id")
    return ordered.select_for_update(of=("self",), no_key=True, skip_locked=not wait)


def backups_in_use() -> set[UUID]:
    """Return the ids of all backups that a queued or running restore or drill needs."""
    unfinished = QueuedJob.objects.filter(queue=Queue.RESTORE, status__in=IN_QUEUE)
    found = unfinished.values_list("payload__backup_id", "payload__later_backup_id")
    return valid_uuids(each for pair in found for each in pair)


def kept_for_recovery() -> Q:
    """Return a filter for the intact base backups, which only their server's retention may delete."""
    stored = BackupCopy.objects.filter(backup=OuterRef("pk"), state=CopyState.GOOD)
    recorded = BaseBackup.objects.filter(backup=OuterRef("pk"))
    return Q(Exists(recorded), Exists(stored), trashed_at=None)


def recovery_blocker(backup: BackupJob) -> str:
    """Return why a user cannot delete a base backup, or "" for any other backup."""
    if not (backup.is_base_backup and BackupJob.objects.filter(kept_for_recovery(), id=backup.id).exists()):
        return ""
    return (
        f"Backup {backup.id} is a base backup that point-in-time recovery of {backup.database_name!r} "
        "depends on. It is deleted once no recovery window needs it. To free its space sooner, keep fewer "
        "days, or disable point-in-time recovery and delete its data."
    )


def needed_by_restores(backup_ids: Collection[UUID]) -> set[UUID]:
    """Return the ids of the given backups that a queued or running restore needs.

    Lock the backups first.
    """
    return backups_in_use().intersection(backup_ids)


def mark_expired(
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
    backups = lock_backups(rows.filter(id__in=backup_ids, pinned=False))
    if given_up:
        waited = Q(delete_after__lte=Now())
    else:
        waited = Q(delete_after=None)
    copies = _good_copies(storage_id, [each.id for each in backups]).filter(due_filter(), waited)
    marked = {copy.backup_id: copy.id for copy in copies.select_for_update(no_key=True)}

    coverages = {each.scope.coverage for each in backups}
    retained: dict[int, SortKey | None] = {}
    for coverage in sorted(coverages, reverse=True):
        retained[coverage] = _lock_newest_retained(rows.filter(covers(coverage)), storage_id, set(marked))

    free = marked.keys() - needed_by_restores(marked)
    expired: list[UUID] = []
    for backup in backups:
        if backup.id not in free:
            continue
        newest = retained[backup.scope.coverage]
        if newest and _sort_key(backup) < newest:
            expired.append(marked[backup.id])
    mark_copies(BackupCopy.objects.filter(id__in=expired))
    return expired


def mark_backup(backup: BackupJob) -> bool:
    """Mark a backup's copies for deletion, except those under an object lock.

    The caller must hold the backup's row lock. Return whether the run expired because nothing of it is
    stored.
    """
    mark_copies(backup.copies.filter(unlocked_filter()))
    return purge_if_empty(backup.id)


def mark_backups(backup_ids: Collection[UUID]) -> int:
    """Mark the copies of several backups for deletion, except those under an object lock.

    The caller must hold the backups' row locks. Return how many runs expired because nothing of them is
    stored.
    """
    copies = BackupCopy.objects.filter(backup_id__in=backup_ids)
    mark_copies(copies.filter(unlocked_filter()))
    stored = BackupCopy.objects.filter(backup_id=OuterRef("pk"))
    return expire(BackupJob.objects.filter(~Exists(stored), id__in=backup_ids, status__in=FINAL_STATUSES))


def cancel_deletion(copies: QuerySet[BackupCopy]) -> None:
    """Cancel the planned or failed deletion of those of `copies` that are still valid."""
    tried = {"error": None, "attempts": 0, "next_attempt_at": None}
    copies.filter(state=CopyState.GOOD).update(**tried, delete_after=None)


def purge_if_empty(backup_id: UUID) -> bool:
    """Expire a finished run if it has no stored copy, and return whether it did.

    The caller must hold the backup's row lock.
    """
    copies = BackupCopy.objects.filter(backup_id=backup_id)
    if not copies.exists():
        return bool(expire(BackupJob.objects.filter(id=backup_id, status__in=FINAL_STATUSES)))
    # A copy that was never completed has no source left to be made from.
    never_completed = Q(state__in=[CopyState.WRITING, CopyState.FAILED], completed_at=None, is_first=False)
    # An unfinished primary copy of a finished job was left by a crashed run.
    unfinished = Q(state=CopyState.WRITING, is_first=True, backup__status__in=FINAL_STATUSES)
    if not copies.exclude(never_completed | unfinished).exists():
        mark_copies(copies)
    return False


def mark_copies(copies: QuerySet[BackupCopy]) -> None:
    """Mark copies for deletion.

    If a worker may still be writing a copy, its deletion is delayed until that worker must have noticed.
    Otherwise a late write would leave an object behind.
    """
    begun = Q(claim_id__isnull=False) | Q(begun_at__isnull=False)
    columns = {"state": CopyState.DELETING, "delete_after": None}
    unfinished = copies.filter(begun, state__in=[CopyState.WRITING, CopyState.FAILED])
    unverified = {**columns, "attempts": 0, "verify_wanted": True}  # Verify it if it cannot be deleted.
    unfinished.update(**unverified, next_attempt_at=Now() + WRITER_GRACE)
    # Keep the attempt count of a copy whose deletion was refused before, so the backoff continues.
    copies.filter(state=CopyState.GOOD).update(**columns, next_attempt_at=Now())
    copies.exclude(state=CopyState.DELETING).update(**unverified, next_attempt_at=Now())


def _good_copies(storage_id: UUID, backup_ids: Collection[UUID]) -> QuerySet[BackupCopy]:
    return BackupCopy.objects.filter(
        storage_id=storage_id, backup_id__in=backup_ids, state=CopyState.GOOD
    ).order_by("backup_id")


def _lock_newest_retained(rows: QuerySet[BackupJob], storage_id: UUID, excluded: set[UUID]) -> SortKey | None:
    """Lock the newest backup that keeps a valid copy in the storage, and return its (time, id).

    Backups whose id is in `excluded` are ignored. The copy is locked too, so that it cannot be deleted
    concurrently. A copy behind a delete marker does not count, because a lifecycle rule may remove it. Return
    None if there is no such backup.
    """
    kept = {"copies__storage_id": storage_id, "copies__state": CopyState.GOOD, "copies__delete_after": None}
    others = rows.filter(**kept, copies__hidden=False).exclude(id__in=excluded)
    newest = others.annotate(moment=retention_time()).order_by("-moment", "-id")
    for backup in lock_backups(rows.filter(id__in=list(newest.values_list("id", flat=True)[:1]))):
        good = _good_copies(storage_id, [backup.id]).filter(delete_after=None, hidden=False)
        if good.select_for_update(no_key=True).exists():
            return _sort_key(backup)
    return None


def _sort_key(backup: BackupJob) -> SortKey:
    return backup.slot or backup.started_at or backup.created_at, backup.id


# Deleting objects (outside any transaction)


def delete_due() -> int:
    """Delete all marked copies that are due, and return how many were deleted (upkeep task)."""
    return delete_marked(BackupCopy.objects.all())


def delete_marked(
    copies: QuerySet[BackupCopy], *, seconds: float = ROUND_SECONDS, away: set[UUID] | None = None
) -> int:
    """Delete the marked and due `copies` for up to `seconds`, and return how many were deleted.

    `away` holds the ids of storages to skip. A storage that proves unreachable is added to it, so it costs
    only one attempt per round. Storages local to another host are left to that host's workers.
    """
    deleted = 0
    if away is None:
        away = set()
    away.update(unreachable_storage_ids())
    for copy in take_until_round_ends(lambda: _lease_next(copies.exclude(storage_id__in=away)), seconds):
        try:
            if _delete_copy(copy):
                deleted += 1
        except (StoreError, CannotDecrypt) as error:
            if getattr(error, "transient", False):
                away.add(copy.storage_id)
    return deleted


def _lease_next(copies: QuerySet[BackupCopy]) -> BackupCopy | None:
    """Reserve and return the next backup copy that is due for deletion, or None.

    The lease keeps other workers from trying to delete it at the same time.
    """
    marked = copies.filter(due_filter(), state=CopyState.DELETING)
    oldest = marked.order_by("next_attempt_at").select_related("storage")
    copy = LEASE.take_next(oldest, no_key=True, attempts=F("attempts") + 1)
    if copy is not None:
        copy.attempts += 1
    return copy


def _delete_copy(copy: BackupCopy) -> bool:
    """Make one attempt to delete a copy, and return whether it was deleted.

    Return False if it is under an object lock or the lease was lost. On `StoreError` or `CannotDecrypt`,
    schedule the next attempt and re-raise.

    The database connection stays open meanwhile, because a new one costs more than most deletions.
    """
    try:
        store = store_for(copy.storage, retry_seconds=RETRY_SECONDS)
        until = store.including_hidden().locked_until(copy.storage_key)
        if until is None:
            if not _fence(copy).exists():
                return False
            try:
                _delete_objects(store, copy)
            except StoreError:  # Some of the objects may be gone.
                recheck_after_lost_lease(store, copy.storage_id, copy.storage_key)
                raise
    except (StoreError, CannotDecrypt) as error:
        log.warning("could not delete %s: %s", copy.storage_key, error, extra={"job": copy.backup_id})
        pause = backoff_delay(copy.attempts, first=MIN_BACKOFF_SECONDS, longest=MAX_BACKOFF_SECONDS)
        _postpone(copy, timezone.now() + timedelta(seconds=pause), error=str(error))
        raise
    if until is None:
        kept = " (the bucket keeps it behind a delete marker)" if store.keeps_deleted else ""
        log.info("deleted %s from %s%s", copy.storage_key, store.name, kept, extra={"job": copy.backup_id})
        _delete_row(copy)
        recheck_after_lost_lease(store, copy.storage_id, copy.storage_key)
        return True
    again = timezone.now() + LEGAL_HOLD_RECHECK if until == FOREVER else until
    _postpone(copy, again, error=None, locked_until=until, attempts=0)
    return False


def _fence(copy: BackupCopy) -> QuerySet[BackupCopy]:
    """Return a queryset that matches the copy only while this process holds the lease on it.

    If the process was paused for longer than the lease, the deletion may have been cancelled since.
    """
    return BackupCopy.objects.filter(id=copy.id, state=CopyState.DELETING, attempts=copy.attempts)


def _delete_objects(store: Store, copy: BackupCopy) -> None:
    """Delete a copy's objects. The manifest is deleted last, so that it identifies any leftovers."""
    store.discard(copy.storage_key, copy.upload_token)
    if copy.completed_at is None:
        store.discard_all(copy.storage_key)
    for key in (copy.storage_key, globals_key(copy.storage_key), manifest_key(copy.storage_key)):
        store.delete(key)


def _postpone(copy: BackupCopy, until: datetime, **columns: Any) -> None:
    found = _find_intact(copy)
    # Unless a lock stopped the deletion, a hidden file is one that this deletion has already removed.
    if found and (not found.hidden or "locked_until" in columns):
        columns |= {"state": CopyState.GOOD, "hidden": found.hidden}
    _fence(copy).update(next_attempt_at=until, **columns)


def _find_intact(copy: BackupCopy) -> ObjectInfo | None:
    """Return the copy's object if it is still stored and restorable, as in a storage that never deletes."""
    if not copy.is_first and copy.completed_at is None:
        return None
    try:
        found = store_for(copy.storage, retry_seconds=0).including_hidden().stat(copy.storage_key)
    except StoreError, CannotDecrypt:
        return None
    return found if found.size == copy.size else None


@transaction.atomic
def _delete_row(copy: BackupCopy) -> None:
    lock_backups(BackupJob.objects.filter(id=copy.backup_id))
    forget_copies(BackupCopy.objects.filter(id=copy.id, state=CopyState.DELETING))
    purge_if_empty(copy.backup_id)


def forget_copies(copies: QuerySet[BackupCopy]) -> None:
    """Delete the rows of copies, and note in their locked backups if a complete one was off-site."""
    complete = copies.filter(completed_at__isnull=False, backup__was_offsite=False)
    found = complete.select_related("storage", "backup__database").defer("backup__log", "backup__manifest")
    if offsite := [copy.backup_id for copy in found if is_offsite(copy.storage, copy.backup.database)]:
        BackupJob.objects.filter(id__in=offsite).update(was_offsite=True)
    copies.delete()


# Abandoning failed deletions


@dataclass(frozen=True)
class AbandonedDeletions:
    """The numbers of copies and uploads whose deletion was abandoned.

    `backups` counts the backups that expired because they had no other copy.
    """

    copies: int
    uploads: int
    backups: int


def failing_copies(storage: Storage | None = None) -> QuerySet[BackupCopy]:
    """Return the copies whose deletion failed and will be retried, optionally for one storage.

    Copies that are still intact stay valid in the meantime and are not included.
    """
    rows = BackupCopy.objects.filter(state=CopyState.DELETING, attempts__gt=0, error__isnull=False)
    return rows if storage is None else rows.filter(storage=storage)


def failing_uploads(storage: Storage | None = None) -> QuerySet[Upload]:
    """Return the uploads whose deletion is overdue, optionally for one storage."""
    rows = Upload.objects.filter(state=CopyState.DELETING, keep_until__lt=Now() - UPLOAD_OVERDUE_AFTER)
    return rows if storage is None else rows.filter(storage=storage)


def abandon_deletions(storage: Storage, *, by: User) -> AbandonedDeletions:
    """Delete the rows of the copies and uploads that could not be deleted from `storage`.

    The same goes for servers whose point-in-time recovery data could not be deleted.

    Raise `Forbidden`, or `ServiceError` if no deletion has failed there.
    """
    require_role(by, Role.ADMIN)
    require_all_databases(by, "manage storages")
    if not (by.is_superuser or storage.user_id == by.pk):
        raise Forbidden(
            f"{storage.name!r} is an instance-wide storage. Only a pgbr superuser can abandon its pending "
            "deletions."
        )
    keys: list[str] = []
    backups = 0
    ids = list(failing_copies(storage).order_by("id").values_list("backup_id", flat=True).distinct())
    for batch in id_batches(ids):
        deleted, purged = _abandon_copies(storage, batch)
        keys, backups = keys + deleted, backups + purged
    overdue = failing_uploads(storage)
    keys += overdue.values_list("storage_key", flat=True)
    uploads = overdue.delete()[0]
    copies = len(keys) - uploads
    stuck = PitrServer.objects.filter(storage=storage, keep_days=0, slot_exists=False).exclude(error="")
    keys += stuck.values_list("folder", flat=True)
    stuck.delete()
    if not keys:
        raise ServiceError(f"No deletions are failing in {storage.name!r}, so there is nothing to abandon.")
    found = AbandonedDeletions(copies, uploads, backups)
    record_action(by, "give up", storage, **asdict(found), keys=keys[:MAX_LOGGED_KEYS])
    return found


@transaction.atomic
def _abandon_copies(storage: Storage, backup_ids: Sequence[UUID]) -> tuple[list[str], int]:
    """Delete the rows of these backups' copies that could not be deleted from the storage.

    Return their object keys, and the number of backups that expired because no copy was left.
    Locks are taken in this module's usual order, and the copies are checked again under them.
    """
    backups = lock_backups(BackupJob.objects.filter(id__in=backup_ids))
    copies = failing_copies(storage).filter(backup_id__in=[each.id for each in backups])
    keys = list(copies.select_for_update(no_key=True).values_list("storage_key", flat=True))
    forget_copies(copies)
    return keys, sum(purge_if_empty(each.id) for each in backups)
