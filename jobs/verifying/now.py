"""Requests to verify a backup before it is due."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.db import transaction

from jobs.models import BackupCopy, BackupJob
from jobs.models.storage import CopyState
from jobs.roles import Role, require
from jobs.services import NotFound, ServiceError, record, visible_to


@transaction.atomic
def want(backup: BackupJob, *, by: User) -> int:
    """Request that a backup's valid copies are verified next, and return their number.

    Raise `NotFound`, or `ServiceError` if the backup is in the trash or has no valid copy.
    """
    require(by, Role.OPERATOR)
    if not visible_to(by, BackupJob.objects.filter(id=backup.id)).exists():
        raise NotFound(f"There is no backup {backup.id}.")
    if backup.trashed_at is not None:
        raise ServiceError("This backup is in the trash: take it back first.")
    good = BackupCopy.objects.filter(backup_id=backup.id, state=CopyState.GOOD)
    number = good.update(verify_wanted=True, verify_after=None, verify_error="")
    if not number:
        raise ServiceError("This backup has no good copy that could be read.")
    record(by, "verify", backup)
    return number
