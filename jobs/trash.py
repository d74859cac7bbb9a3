"""The trash, which holds deleted backups and expired copies for TRASH_DAYS.

During that time they can be undeleted, restored and downloaded. A backup that a user deletes is trashed as a
whole (`trashed_at`). A copy that expires in one storage because its retention policy was tightened is trashed
individually (`delete_after`, see `schedules.prune`).
"""

from __future__ import annotations

from datetime import datetime, timedelta
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now

from jobs import deleting
from jobs.models import BackupCopy, BackupJob, QueuedJob
from jobs.models.history import Status
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import CopyState
from jobs.roles import Role, require
from jobs.services import NotFound, ServiceError, record, visible_to

REQUEST_SECONDS = 5.0  # Time spent deleting during a request. Upkeep does the rest.


def put(backup: BackupJob, *, by: User, reason: str = "") -> None:
    """Move a backup to the trash, or delete it permanently if TRASH_DAYS is 0.

    A backup that is already in the trash is left unchanged. Raise `NotFound`, or `ServiceError` if the backup
    is pinned, is unfinished or (with TRASH_DAYS 0) is needed by a restore.
    """
    require(by, Role.ADMIN)
    if settings.TRASH_DAYS == 0:
        for_good(backup, by=by)
        return
    with transaction.atomic():
        row = _deletable(backup, by)
        if row.trashed_at is None:
            reason = reason or f"Deleted by {by.get_username()}."
            BackupJob.objects.filter(id=row.id).update(trashed_at=Now(), trash_reason=reason)
            _record(by, "trash", row)


def take_back(backup: BackupJob, *, by: User) -> bool:
    """Restore a backup from the trash, and return whether it is now pinned.

    A scheduled backup is pinned, because retention would otherwise expire it again. Raise `NotFound`, or
    `ServiceError` if the backup is being deleted or is not in the trash.
    """
    require(by, Role.ADMIN)
    with transaction.atomic():
        row = _locked(backup, by)
        given_up = row.copies.filter(delete_after__isnull=False)
        if row.trashed_at is None and not given_up.exists():
            raise ServiceError(f"{_name(row)} is not in the trash.")
        _refuse_leaving(row)
        pinned = row.pinned or (row.schedule_id is not None and row.status == Status.COMPLETED)
        deleting.keep(row.copies.all())
        BackupJob.objects.filter(id=row.id).update(trashed_at=None, trash_reason="", pinned=pinned)
        _record(by, "take back", row)
    return pinned


def for_good(
    backup: BackupJob, *, by: User, seconds: float = REQUEST_SECONDS, away: set[UUID] | None = None
) -> bool:
    """Delete a backup permanently, and return whether it is completely gone.

    Spend at most `seconds`, and skip the storages whose ids are in `away`. A copy that cannot be deleted
    records the error and is retried. A backup under an object lock stays in the trash until the lock expires.

    Raise `NotFound`, or `ServiceError` if the backup is pinned, unfinished or needed by a restore.
    """
    require(by, Role.ADMIN)
    with transaction.atomic():
        row = _deletable(backup, by)
        if deleting.wanted_by_restores([row.id]):
            raise ServiceError(f"{_name(row)}: a restore from it waits or runs. Cancel that first.")
        BackupJob.objects.filter(id=row.id, trashed_at=None).update(trashed_at=Now())
        _record(by, "delete", row)
        if deleting.mark_all(row):
            return True
    deleting.work_off(BackupCopy.objects.filter(backup_id=backup.id), seconds=seconds, away=away)
    return not BackupJob.objects.filter(id=backup.id).exists()


def pin(backup: BackupJob, pinned: bool, *, by: User) -> None:
    """Pin or unpin a backup.

    Retention keeps pinned backups, including copies that a tightened policy had already expired. Raise
    `NotFound`, or `ServiceError` when pinning a backup that is in the trash or being deleted.
    """
    require(by, Role.OPERATOR)
    with transaction.atomic():
        row = _locked(backup, by)
        if pinned:
            if row.trashed_at is not None:
                raise ServiceError(f"{_name(row)} is in the trash: take it back instead.")
            _refuse_leaving(row)
            deleting.keep(row.copies.all())
        BackupJob.objects.filter(id=row.id).update(pinned=pinned)
        _record(by, "pin" if pinned else "unpin", row)


def leaves_at(backup: BackupJob) -> datetime | None:
    """Return when a backup will be deleted permanently, or None if it is not in the trash.

    If several of its copies are in the trash individually, return the earliest time.
    """
    if backup.trashed_at is not None:
        return backup.trashed_at + timedelta(days=settings.TRASH_DAYS)
    return min((copy.delete_after for copy in backup.copies.all() if copy.delete_after), default=None)


def in_trash() -> Q:
    """Return a filter for backups that are in the trash, as a whole or with some of their copies."""
    wholly = BackupJob.objects.filter(trashed_at__isnull=False).order_by().values("pk")
    partly = BackupCopy.objects.filter(delete_after__isnull=False).order_by().values("backup_id")
    # With a UNION, each part uses its index. An OR would scan every row.
    return Q(pk__in=wholly.union(partly))


# Upkeep task


def empty_due() -> int:
    """Delete the backups whose time in the trash has expired (upkeep task).

    Return the number of copies and history rows deleted.
    """
    gone = sum(_condemn(backup_id) for backup_id in list(_overdue().values_list("id", flat=True)))
    marked = BackupCopy.objects.filter(backup__trashed_at__isnull=False)
    return gone + deleting.work_off(marked)


def _overdue() -> QuerySet[BackupJob]:
    """Return the expired backups in the trash that have something to delete now.

    Exclude those whose copies are all being deleted, under an object lock or postponed.
    """
    copies = BackupCopy.objects.filter(backup=OuterRef("pk"))
    to_try = copies.filter(deleting.due() & deleting.unlocked()).exclude(state=CopyState.DELETING)
    rows = BackupJob.objects.filter(Exists(to_try) | ~Exists(copies), pinned=False)
    return rows.filter(trashed_at__lte=Now() - timedelta(days=settings.TRASH_DAYS)).order_by("trashed_at")


@transaction.atomic
def _condemn(backup_id: UUID) -> bool:
    for backup in deleting.locked(_overdue().filter(id=backup_id), wait=False):
        if not deleting.wanted_by_restores([backup_id]) and not _is_unfinished(backup_id):
            return deleting.mark_all(backup)
    return False


def _is_unfinished(backup_id: UUID) -> bool:
    return QueuedJob.objects.filter(id=backup_id, status__in=IN_QUEUE).exists()


# Locking and validation


def _locked(backup: BackupJob, by: User) -> BackupJob:
    visible = visible_to(by, BackupJob.objects.filter(id=backup.id))
    for row in deleting.locked(visible):
        return row
    raise NotFound(f"There is no backup {backup.id}.")


def _deletable(backup: BackupJob, by: User) -> BackupJob:
    row = _locked(backup, by)
    if _is_unfinished(row.id):
        raise ServiceError(f"Backup {row.id} has not ended yet: cancel it first.")
    if row.pinned:
        raise ServiceError(f"{_name(row)} is pinned: unpin it first.")
    return row


def _refuse_leaving(row: BackupJob) -> None:
    if row.copies.filter(storage__wiped_at__isnull=False).exists():
        raise ServiceError(f"{_name(row)} lies in a storage that was wiped with all of its account's data.")
    states = set(row.copies.values_list("state", flat=True))
    if CopyState.DELETING in states and CopyState.GOOD not in states:
        raise ServiceError(f"{_name(row)} is being deleted already: it cannot be kept any more.")


def _name(row: BackupJob) -> str:
    return f"Backup {row.id} of {row.database_name!r}"


def _record(by: User, action: str, row: BackupJob) -> None:
    record(by, action, row, database=row.database_name, storage_key=row.storage_key)
