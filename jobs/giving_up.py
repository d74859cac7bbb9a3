"""Abandoning of deletions that can never succeed because their storage is permanently gone.

Deletions are normally retried indefinitely. An admin who knows that the storage is gone can abandon the
failed ones. Their rows are deleted, but their objects may remain. If the storage comes back, its sweep
(`jobs.sweeping`) finds and deletes the objects that pgbr wrote and no longer needs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import timedelta
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import QuerySet
from django.db.models.functions import Now

from jobs import deleting
from jobs.models import BackupCopy, BackupJob, Storage, Upload
from jobs.models.storage import CopyState
from jobs.refusals import Forbidden
from jobs.roles import Role, require
from jobs.services import ServiceError, record

UPLOADS_LATE = timedelta(minutes=10)
KEYS_TOLD = 20  # Object keys listed in the activity log.


@dataclass(frozen=True)
class GivenUp:
    """The numbers of copies and uploads whose deletion was abandoned.

    `backups` counts the backups whose history was deleted too, because they had no other copy.
    """

    copies: int
    uploads: int
    backups: int


def failing(storage: Storage | None = None) -> QuerySet[BackupCopy]:
    """Return the copies whose deletion failed and will be retried, optionally for one storage.

    Copies that are still intact stay valid in the meantime and are not included.
    """
    rows = BackupCopy.objects.filter(state=CopyState.DELETING, attempts__gt=0, error__isnull=False)
    return rows if storage is None else rows.filter(storage=storage)


def failing_uploads(storage: Storage | None = None) -> QuerySet[Upload]:
    """Return the uploads whose deletion is overdue, optionally for one storage."""
    rows = Upload.objects.filter(state=CopyState.DELETING, keep_until__lt=Now() - UPLOADS_LATE)
    return rows if storage is None else rows.filter(storage=storage)


def give_up(storage: Storage, *, by: User) -> GivenUp:
    """Delete the rows of the copies and uploads that could not be deleted from `storage`.

    Raise `Forbidden`, or `ServiceError` if no deletion has failed there.
    """
    require(by, Role.ADMIN)
    if not (by.is_superuser or storage.user_id == by.pk):
        raise Forbidden(f"{storage.name!r} belongs to this instance: a superuser can give up on it.")
    keys: list[str] = []
    backups = 0
    ids = list(failing(storage).order_by("id").values_list("backup_id", flat=True).distinct())
    for some in deleting.batches(ids):
        gone, forgotten = _forget(storage, some)
        keys, backups = keys + gone, backups + forgotten
    late = failing_uploads(storage)
    keys += late.values_list("storage_key", flat=True)
    uploads = late.delete()[0]
    if not keys:
        raise ServiceError(f"No deletion in {storage.name!r} failed: there is nothing to give up.")
    found = GivenUp(len(keys) - uploads, uploads, backups)
    record(by, "give up", storage, **asdict(found), keys=keys[:KEYS_TOLD])
    return found


@transaction.atomic
def _forget(storage: Storage, backup_ids: Sequence[UUID]) -> tuple[list[str], int]:
    """Delete the rows of failing copies, and return their keys and the number of histories deleted.

    Locks are taken in the order that `jobs.deleting` uses, and the copies are checked again under them.
    """
    backups = deleting.locked(BackupJob.objects.filter(id__in=backup_ids))
    copies = failing(storage).filter(backup_id__in=[each.id for each in backups])
    keys = list(copies.select_for_update(no_key=True).values_list("storage_key", flat=True))
    copies.delete()
    return keys, sum(deleting.forget_if_empty(each.id) for each in backups)
