"""The trash, which holds deleted backups and expired copies for TRASH_DAYS.

During that time they can be undeleted, restored and downloaded. A backup that a user deletes is trashed as a
whole (`trashed_at`). A copy that expires in one storage because its retention policy was tightened is trashed
individually (`delete_after`, see `schedules.prune.task`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now

from jobs.access.audit import diff_fields, record_action, record_event
from jobs.access.roles import Role, person_of, require_role, visible_to
from jobs.catalog import deletion, expired_runs
from jobs.catalog.expiry import clean_expire_days, clean_label
from jobs.errors import Conflict, NotFound
from jobs.models import BackupCopy, BackupJob, QueuedJob
from jobs.models.history import Status
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import CopyState
from jobs.queue import hooks
from pgbr.util.text import format_utc

REQUEST_SECONDS = 5.0  # Time spent deleting during a request. Upkeep does the rest.


def move_to_trash(backup: BackupJob, *, by: User, reason: str = "") -> None:
    """Move a backup to the trash, or delete it permanently if TRASH_DAYS is 0.

    A backup that is already in the trash is left unchanged. Raise `NotFound`, or `Conflict` if the backup
    is pinned, unfinished, an intact base backup, or (with TRASH_DAYS 0) needed by a restore.
    """
    require_role(by, Role.ADMIN)
    if settings.TRASH_DAYS == 0:
        delete_permanently(backup, by=by)
        return
    with transaction.atomic():
        row = _lock_deletable(backup, by)
        if row.trashed_at is None:
            reason = reason or f"Deleted by {person_of(by).get_username()}."
            BackupJob.objects.filter(id=row.id).update(trashed_at=Now(), trash_reason=reason)
            _audit(by, "trash", row)


def undelete(backup: BackupJob, *, by: User) -> bool:
    """Restore a backup from the trash, and return whether it is now pinned.

    A scheduled backup is pinned, because retention would otherwise expire it again. An expiry date that has
    passed is removed. Raise `NotFound`, or `Conflict` if the backup is being deleted or is not in the
    trash.
    """
    require_role(by, Role.ADMIN)
    with transaction.atomic():
        row = _lock_backup(backup, by)
        expired = row.copies.filter(delete_after__isnull=False)
        if row.trashed_at is None and not expired.exists():
            raise Conflict(f"{_describe_backup(row)} is not in the trash.")
        _require_recoverable(row)
        pinned = _undelete_rows(BackupJob.objects.filter(id=row.id)) > 0 or row.pinned
        _audit(by, "take back", row)
    return pinned


@transaction.atomic
def undelete_many(rows: QuerySet[BackupJob], *, by: User) -> int:
    """Restore backups from the trash and return how many were restored. Raise `Forbidden`.

    Backups that are already being deleted, or are not in the trash, are skipped. Scheduled backups are
    pinned, because retention would otherwise expire them again.
    """
    require_role(by, Role.ADMIN)
    selected = BackupJob.objects.filter(in_trash(), pk__in=rows.order_by().values("pk"))
    ids = list(deletion.in_lock_order(selected).values_list("id", flat=True))
    owners: Counter[int] = Counter()
    for batch in deletion.id_batches(ids):
        recoverable = BackupJob.objects.filter(~_is_erased(), ~_is_being_deleted(), id__in=batch)
        owner_ids = dict(recoverable.values_list("id", "user_id"))
        _undelete_rows(BackupJob.objects.filter(id__in=owner_ids))
        owners.update(owner_ids.values())
    for owner_id, count in owners.items():
        record_event("take back", "backups", f"{count:,}", by=by, owner_id=owner_id)
    return sum(owners.values())


def delete_permanently(backup: BackupJob, *, by: User, seconds: float = REQUEST_SECONDS) -> bool:
    """Delete a backup permanently, and return whether all of its files are gone. Its record stays.

    Spend at most `seconds`. A copy that cannot be deleted records the error and is retried. A backup under an
    object lock stays in the trash until the lock expires.

    Raise `NotFound`, or `Conflict` if the backup is pinned, unfinished or needed by a restore.
    """
    require_role(by, Role.ADMIN)
    with transaction.atomic():
        row = _lock_deletable(backup, by)
        if deletion.needed_by_restores([row.id]):
            raise Conflict(
                f"{_describe_backup(row)} is needed by a queued or running job. Cancel that job first."
            )
        BackupJob.objects.filter(id=row.id, trashed_at=None).update(trashed_at=Now())
        _audit(by, "delete", row)
        if deletion.mark_backup(row):
            return True
    deletion.delete_marked(BackupCopy.objects.filter(backup_id=backup.id), seconds=seconds)
    return not BackupJob.objects.filter(id=backup.id).exists()


def set_pinned(backup: BackupJob, pinned: bool, *, by: User) -> None:
    """Pin or unpin a backup.

    Retention keeps pinned backups, including copies that a tightened policy had already expired. Unpinning
    moves the copies that retention does not keep to the trash.

    Raise `NotFound`, or `Conflict` when pinning a backup that is in the trash or being deleted.
    """
    require_role(by, Role.OPERATOR)
    with transaction.atomic():
        row = _lock_backup(backup, by)
        if pinned:
            _require_own_retention(row)
            if row.trashed_at is not None:
                raise Conflict(f"{_describe_backup(row)} is in the trash. Restore it from the trash instead.")
            _require_recoverable(row)
            deletion.cancel_deletion(row.copies.all())
        BackupJob.objects.filter(id=row.id).update(pinned=pinned)
        if row.pinned and not pinned:
            hooks.installed.after_unpin(row)
        _audit(by, "pin" if pinned else "unpin", row)


def edit_backup(backup: BackupJob, changes: Mapping[str, Any], *, by: User) -> None:
    """Change a backup's `label`, its `expire_days` (counted from completion; None for never), or both.

    Setting an expiry date deletes the backup later, so it needs the same role as deleting. Raise `NotFound`,
    `InvalidValue`, or `Conflict` for the expiry of a backup that is not completed or is in the trash.
    """
    days = clean_expire_days(changes.get("expire_days"))
    require_role(by, Role.ADMIN if days else Role.OPERATOR)
    new: dict[str, Any] = {"label": clean_label(changes["label"])} if "label" in changes else {}
    with transaction.atomic():
        row = _lock_backup(backup, by)
        if "expire_days" in changes:
            _require_own_retention(row)
            if row.status != Status.COMPLETED or row.completed_at is None:
                raise Conflict(f"{_describe_backup(row)} has not completed, so it has no expiry date.")
            if row.trashed_at is not None:
                raise Conflict(f"{_describe_backup(row)} is in the trash. Restore it from the trash first.")
            new["expires_at"] = row.completed_at + timedelta(days=days) if days else None
        detail = diff_fields(vars(row), new, shown=new)
        if detail["changed"]:
            BackupJob.objects.filter(id=row.id).update(**new)
            effects = []
            expiry = new.get("expires_at")
            if expiry and (row.expires_at is None or expiry < row.expires_at):
                effects.append(f"set a backup of {row.database_name!r} to expire at {format_utc(expiry)}")
            record_action(by, "change", row, effects=effects, **detail)


def deletion_time(backup: BackupJob) -> datetime | None:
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


def delete_expired() -> int:
    """Delete the backups whose time in the trash has expired (upkeep task).

    Return the number of copies deleted and runs expired.
    """
    deleted = sum(map(_mark_if_expired, list(_expired_backups().values_list("id", flat=True))))
    marked = BackupCopy.objects.filter(backup__trashed_at__isnull=False)
    return deleted + deletion.delete_marked(marked)


def _expired_backups() -> QuerySet[BackupJob]:
    """Return the expired backups in the trash that have something to delete now.

    Exclude those whose copies are all being deleted, under an object lock or postponed.
    """
    copies = BackupCopy.objects.filter(backup=OuterRef("pk"))
    due = copies.filter(deletion.due_filter() & deletion.unlocked_filter()).exclude(state=CopyState.DELETING)
    rows = BackupJob.objects.filter(Exists(due) | ~Exists(copies), pinned=False)
    return rows.filter(trashed_at__lte=Now() - timedelta(days=settings.TRASH_DAYS)).order_by("trashed_at")


@transaction.atomic
def _mark_if_expired(backup_id: UUID) -> bool:
    for backup in deletion.lock_backups(_expired_backups().filter(id=backup_id), wait=False):
        if not deletion.needed_by_restores([backup_id]) and not _is_unfinished(backup_id):
            return deletion.mark_backup(backup)
    return False


def _is_unfinished(backup_id: UUID) -> bool:
    return QueuedJob.objects.filter(id=backup_id, status__in=IN_QUEUE).exists()


# Locking and validation


def _lock_backup(backup: BackupJob, by: User) -> BackupJob:
    visible = visible_to(by, BackupJob.objects.filter(id=backup.id))
    for row in deletion.lock_backups(visible):
        return row
    expired_runs.refuse_expired(by, backup.id)
    raise NotFound(f"There is no backup {backup.id}.")


def _lock_deletable(backup: BackupJob, by: User) -> BackupJob:
    row = _lock_backup(backup, by)
    if _is_unfinished(row.id):
        raise Conflict(f"Backup {row.id} has not finished. Cancel it first.")
    if blocker := deletion.recovery_blocker(row):
        raise Conflict(blocker)
    if row.pinned:
        alerts = BackupJob.objects.filter(alarm_holds=row.id, alarm_seen_at=None)
        if alerted := alerts.values_list("id", flat=True).first():
            raise Conflict(
                f"{_describe_backup(row)} is pinned because backup {alerted} raised an anomaly alert. "
                "Acknowledge the alert on that backup's page, or unpin this backup."
            )
        raise Conflict(f"{_describe_backup(row)} is pinned. Unpin it first.")
    return row


def _require_own_retention(row: BackupJob) -> None:
    if row.is_base_backup:
        raise Conflict(
            f"{_describe_backup(row)} is a base backup, which is kept as long as a recovery window needs it. "
            "Change the number of days to keep in the settings of point-in-time recovery instead."
        )


def _require_recoverable(row: BackupJob) -> None:
    erased, being_deleted = BackupJob.objects.values_list(_is_erased(), _is_being_deleted()).get(id=row.id)
    if erased:
        raise Conflict(
            f"{_describe_backup(row)} cannot be recovered: its storage was removed when all of its owner's "
            "data was deleted."
        )
    if being_deleted:
        raise Conflict(f"{_describe_backup(row)} is already being deleted and cannot be recovered.")


def _is_erased() -> Exists:
    return Exists(BackupCopy.objects.filter(backup=OuterRef("pk"), storage__wiped_at__isnull=False))


def _is_being_deleted() -> Exists:
    copies = BackupCopy.objects.filter(backup=OuterRef("pk"), state=CopyState.DELETING)
    good = BackupCopy.objects.filter(backup=OuterRef("backup"), state=CopyState.GOOD)
    return Exists(copies.filter(~Exists(good)))


def _undelete_rows(rows: QuerySet[BackupJob]) -> int:
    """Take backups out of the trash, pin the completed scheduled ones, and return how many are pinned.

    The caller must hold the backups' row locks.
    """
    deletion.cancel_deletion(BackupCopy.objects.filter(backup__in=rows.values("pk")))
    rows.filter(expires_at__lte=Now()).update(expires_at=None)  # Otherwise they would expire again at once.
    rows.update(trashed_at=None, trash_reason="")
    return rows.filter(schedule_id__isnull=False, status=Status.COMPLETED).update(pinned=True)


def _describe_backup(row: BackupJob) -> str:
    return f"Backup {row.id} of {row.database_name!r}"


def _audit(by: User, action: str, row: BackupJob) -> None:
    record_action(by, action, row, database=row.database_name, storage_key=row.storage_key)
