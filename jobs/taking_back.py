"""Bulk restoration of backups from the trash, for undoing a mistaken bulk deletion."""

from __future__ import annotations

from collections import Counter
from typing import Any

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet

from jobs import deleting, trash
from jobs.models import BackupCopy, BackupJob
from jobs.models.history import Status
from jobs.models.storage import CopyState
from jobs.recording import note
from jobs.roles import Role, require


@transaction.atomic
def take_back(rows: QuerySet[BackupJob], *, by: User) -> int:
    """Restore backups from the trash and return how many were restored. Raise `Forbidden`.

    Backups that are already being deleted, or are not in the trash, are skipped. Scheduled backups are
    pinned, because retention would otherwise expire them again.
    """
    require(by, Role.ADMIN)
    wanted = BackupJob.objects.filter(trash.in_trash(), pk__in=rows.order_by().values("pk"))
    ids = list(deleting.in_order(wanted).values_list("id", flat=True))
    owners: Counter[int] = Counter()
    for some in deleting.batches(ids):
        able = BackupJob.objects.filter(_can_stay(), id__in=some)
        staying = dict(able.values_list("id", "user_id"))
        _keep(BackupJob.objects.filter(id__in=staying))
        owners.update(staying.values())
    for owner_id, count in owners.items():
        note("take back", "backups", f"{count:,}", by=by, owner_id=owner_id)
    return sum(owners.values())


def _keep(rows: QuerySet[BackupJob]) -> None:
    deleting.keep(BackupCopy.objects.filter(backup__in=rows.values("pk")))
    rows.filter(schedule_id__isnull=False, status=Status.COMPLETED).update(pinned=True)
    rows.update(trashed_at=None, trash_reason="")


def _can_stay() -> Q:
    copies: QuerySet[Any] = BackupCopy.objects.filter(backup=OuterRef("pk"))
    good, leaving = copies.filter(state=CopyState.GOOD), copies.filter(state=CopyState.DELETING)
    wiped = copies.filter(storage__wiped_at__isnull=False)
    return (Q(Exists(good)) | ~Q(Exists(leaving))) & ~Q(Exists(wiped))
