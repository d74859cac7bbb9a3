"""Expired runs: the permanent record of a backup job of which nothing is stored any more.

The row stays in `backup_jobs` without its bulky parts. `BackupJob.objects` hides it, so that it is never
offered for a restore. It is deleted only if a user deletes it from the history.
"""

from __future__ import annotations

from datetime import UTC
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Q, QuerySet
from django.db.models.functions import Left, Now

from jobs.access.roles import visible_to
from jobs.errors import NotFound
from jobs.metadata.sql import delete_in_batches
from jobs.models import BackupJob, TimelineLine
from jobs.models.activity import REQUEUE_EVENTS
from jobs.models.history import Status
from jobs.models.pitr import BaseBackup

MAX_ERROR_LENGTH = 300
# These two are stored in `trash_reason` and matched in queries, so they must not change.
ACCOUNT_DELETION_REASON = "All data of the account was wiped."
ERASE_REASON = "Deleted from the history"  # The user's name follows.
ERASED = Q(trash_reason=ACCOUNT_DELETION_REASON) | Q(trash_reason__startswith=ERASE_REASON)

_DROPPED: dict[str, Any] = {
    "log": "",
    "sealed_details": "",
    "warnings": [],
    "pinned": False,
    **dict.fromkeys(["manifest", "head_sha256", "progress", "expires_at", "trashed_at"]),
    **dict.fromkeys(["alarm", "alarm_holds", "alarm_seen_at"]),
}


def expire(runs: QuerySet[BackupJob]) -> int:
    """Reduce finished runs without a stored copy to their records, and return how many there were.

    Runs that a user deleted from the history are deleted instead. The caller must hold their row locks.
    """
    ids = list(runs.values_list("id", flat=True))
    if not ids:
        return 0
    rows = BackupJob.objects.filter(id__in=ids)
    rows.filter(ERASED).only("pk").delete()
    BaseBackup.objects.filter(backup_id__in=ids).delete()
    # The metrics count the rare requeue events.
    TimelineLine.objects.filter(job_id__in=rows.values("id")).exclude(event__in=REQUEUE_EVENTS).delete()
    rows.update(expired_at=Now(), error=Left("error", MAX_ERROR_LENGTH), **_DROPPED)
    return len(ids)


def records() -> QuerySet[BackupJob]:
    """Return the expired runs of all users."""
    return BackupJob.with_expired.filter(expired_at__isnull=False)


def erase(runs: QuerySet[BackupJob]) -> None:
    """Delete expired runs from the history."""
    delete_in_batches(TimelineLine.objects.filter(job_id__in=runs.order_by().values("id")))
    delete_in_batches(runs.filter(expired_at__isnull=False))


def explain(run: BackupJob) -> str:
    """Return the message for a user who asks for something that an expired run no longer has."""
    day = f" on {run.expired_at.astimezone(UTC):%Y-%m-%d}" if run.expired_at else ""
    what = "Its files were deleted, and only" if run.status == Status.COMPLETED else "Only"
    return f"Backup {run.id} of {run.database_name!r} expired{day}. {what} the record of its job remains."


def refuse_expired(user: User, backup_id: UUID) -> None:
    """Raise `NotFound` with an explanation if the id is that of an expired run that the user may see."""
    if run := visible_to(user, records().filter(id=backup_id)).first():
        raise NotFound(explain(run))


def is_record_of(run: BackupJob, size: int, sha256: str) -> bool:
    """Return whether `run` has expired, and stored a file with this size and checksum."""
    same_file = (run.status, run.size, run.sha256) == (Status.COMPLETED, size, sha256)
    return run.expired_at is not None and same_file


def revive(run: BackupJob) -> None:
    """Make an expired run a backup again, because a copy was found. The caller saves it with that copy.

    A scheduled backup is pinned, because retention would otherwise delete the copy at once.
    """
    if run.expired_at is not None:
        run.expired_at, run.trash_reason = None, ""
        run.pinned = run.schedule_id is not None and not run.is_base_backup
