"""Deletion of all of a user's data. The user and the instance-wide storages remain.

Rows are deleted in one transaction, which also marks the stored objects for deletion. Upkeep tasks then
delete the objects, retrying until they succeed. A backup's row remains, emptied, until its last object is
gone. So does each of the user's storages (`wiped_at`), which accepts no new writes. A crash between the two
steps therefore loses track of nothing.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models import Exists, OuterRef, ProtectedError, QuerySet
from django.db.models.functions import Now

from jobs import deleting
from jobs.backups_in_use import backups_in_use
from jobs.batches import delete_all
from jobs.models import (
    ActivityEvent,
    BackupCopy,
    BackupJob,
    Database,
    MigrationJob,
    NotificationTarget,
    QueuedJob,
    RestoreJob,
    Storage,
    TimelineLine,
    Upload,
    UsageSample,
)
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import CopyState, Origin
from jobs.recording import note
from jobs.roles import Role, require
from jobs.services import ServiceError, cancel_job
from jobs.wiping_outlook import BEHIND, Outlook, look, used_by_others

REASON = "All data of the account was wiped."
REQUEST_SECONDS = 10.0  # Time spent deleting objects during the request.


def cancel_all(user: User) -> int:
    """Cancel all of a user's queued and running jobs, and return how many were cancelled."""
    ids = list(QueuedJob.objects.filter(user=user, status__in=IN_QUEUE).values_list("id", flat=True))
    cancelled = 0
    for job_id in ids:
        try:
            cancel_job(job_id, by=user)
        except ServiceError:  # The job has just ended.
            continue
        cancelled += 1
    return cancelled


def wipe(user: User) -> Outlook:
    """Delete all of a user's data, and return a summary of what was deleted.

    Raise `ServiceError` while one of the user's jobs, or a restore from one of their backups or uploads, is
    queued or running.
    """
    require(user, Role.ADMIN)
    with transaction.atomic():
        found = _wipe_rows(user)
    copies = BackupCopy.objects.filter(backup__user=user, backup__trash_reason=REASON)
    deleting.work_off(copies, seconds=REQUEST_SECONDS)
    drop_emptied()
    return found


def drop_emptied() -> int:
    """Delete the wiped storages that are now empty, and return how many were deleted (upkeep task)."""
    copies = BackupCopy.objects.filter(storage=OuterRef("pk"))
    uploads = Upload.objects.filter(storage=OuterRef("pk"))
    gone = 0
    for storage in Storage.objects.filter(~Exists(copies), ~Exists(uploads), wiped_at__isnull=False):
        try:
            gone += bool(storage.delete()[0])
        except (ProtectedError, IntegrityError):  # A row still refers to it, or has just started to.
            continue
    return gone


def remains(user: User | None) -> QuerySet[BackupCopy]:
    """Return the wiped copies that are still stored, for one user or, given None, for all users."""
    rows = BackupCopy.objects.filter(backup__trash_reason=REASON, backup__trashed_at__isnull=False)
    return rows if user is None else rows.filter(backup__user=user)


def _wipe_rows(user: User) -> Outlook:
    list(User.objects.select_for_update(no_key=True).filter(pk=user.pk).values_list("pk"))
    found = look(user)
    # This deletes their schedules too, so nothing more can be enqueued once these rows are locked.
    Database.objects.filter(user=user).delete()
    _refuse_unfinished(user)
    _forget_writes(user)
    _give_up_backups(user)
    delete_all(QueuedJob.objects.filter(user=user).exclude(status__in=IN_QUEUE))
    delete_all(UsageSample.objects.filter(user=user))
    NotificationTarget.objects.filter(user=user).delete()
    Upload.objects.filter(user=user).update(state=CopyState.DELETING, keep_until=Now(), name="wiped")
    _give_up_storages(user)
    detail = found.as_detail() | _still_behind(user, found)
    delete_all(ActivityEvent.objects.filter(owner=user))
    note("wipe", "account", user.get_username(), by=user, **detail)
    _refuse_unfinished(user)  # Catch jobs enqueued meanwhile, while their database was still visible.
    return found


def _still_behind(user: User, found: Outlook) -> dict[str, list[str]]:
    """Return the activity detail that lists the databases left on servers by this and earlier wipes.

    The activity entry of an earlier wipe is the only record of the databases that it left.
    """
    earlier = ActivityEvent.objects.filter(owner=user, action="wipe").values_list("detail", flat=True)
    told = [detail.get(BEHIND) for detail in earlier.order_by("at") if isinstance(detail, dict)]
    names = [str(name) for listed in told if isinstance(listed, list) for name in listed]
    names += map(str, found.behind)
    return {BEHIND: list(dict.fromkeys(names))} if names else {}


def _refuse_unfinished(user: User) -> None:
    if QueuedJob.objects.filter(user=user, status__in=IN_QUEUE).exists():
        raise ServiceError("Jobs of this account wait or run: cancel them first. Nothing was wiped.")
    others = QueuedJob.objects.filter(status__in=IN_QUEUE)
    uploads = [str(each) for each in Upload.objects.filter(user=user).values_list("id", flat=True)]
    backups = BackupJob.objects.filter(user=user, id__in=backups_in_use())
    if backups.exists() or others.filter(payload__upload_id__in=uploads).exists():
        raise ServiceError(
            "Somebody else restores from a backup or an upload of this account: wait for that to end. "
            "Nothing was wiped."
        )


def _forget_writes(user: User) -> None:
    models: list[Any] = [RestoreJob, MigrationJob]
    for model in models:
        rows = model._default_manager.filter(user=user)
        delete_all(TimelineLine.objects.filter(job_id__in=rows.values("id")))
        delete_all(rows)


def _give_up_backups(user: User) -> None:
    """Empty the user's backup rows and mark all their copies for deletion.

    Timeline entries remain, without their text. A sweep uses them to recognize that an orphan was written by
    this installation.
    """
    mine = BackupJob.objects.filter(user=user)
    ids: list[UUID] = list(deleting.in_order(mine).values_list("id", flat=True))
    # Backdate them past the trash period, so that locked objects are deleted as soon as their lock expires.
    since = Now() - timedelta(days=settings.TRASH_DAYS)
    emptied: dict[str, Any] = {
        "flags": {},
        "log": "",
        "warnings": [],
        "error": None,
        "manifest": None,
        "progress": None,
        "alarm": None,
        "alarm_holds": None,
    }
    for some in deleting.batches(ids):
        rows = BackupJob.objects.filter(id__in=some)
        rows.update(
            pinned=False, trashed_at=since, trash_reason=REASON, schedule_id=None, slot=None, **emptied
        )
        lines = TimelineLine.objects.filter(job_id__in=some).exclude(detail="", worker=None)
        lines.update(detail="", worker=None)
        deleting.mark_many(some)


def _give_up_storages(user: User) -> None:
    copies = BackupCopy.objects.filter(storage=OuterRef("pk"))
    uploads = Upload.objects.filter(storage=OuterRef("pk"))
    mine = Storage.objects.filter(user=user, origin=Origin.SAVED, wiped_at=None)
    for storage in mine.select_for_update(of=("self",)).annotate(full=Exists(copies), fuller=Exists(uploads)):
        if used_by_others(storage, user):
            continue
        if storage.full or storage.fuller:
            name = f"{storage.name[:80]} (wiped {storage.id.hex[:6]})"
            Storage.objects.filter(id=storage.id).update(wiped_at=Now(), name=name)
        else:
            storage.delete()
