"""The upkeep task that claims and verifies the copies that are due."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import timedelta
from uuid import UUID

from django.conf import settings
from django.db import transaction
from django.db.models import F, Q, QuerySet
from django.db.models.functions import Now
from django.db.utils import Error

from jobs import ending
from jobs.copying.lease import briefly
from jobs.models import BackupCopy
from jobs.models.storage import CopyState
from jobs.storage.base import Stopped
from jobs.stores import out_of_reach
from jobs.verifying.reading import verify

ROUND_SECONDS = 15.0  # After this, the other tasks with the same interval get to run.
LEASE = timedelta(minutes=2)
RENEW_SECONDS = 20.0


def verify_due() -> int:
    """Verify the copies that are due, one at a time, and return how many were read (upkeep task)."""
    until, read = time.monotonic() + ROUND_SECONDS, 0
    away = out_of_reach()
    while not ending.has_begun() and time.monotonic() < until:
        copy = _take(away)
        if copy is None:
            break
        try:
            verify(copy, stop=ending.has_begun, read=Lease(copy.id).renew)
        except Stopped:
            with briefly():
                BackupCopy.objects.filter(id=copy.id).update(verify_after=None)
            break
        read += 1
    return read


def due() -> QuerySet[BackupCopy]:
    """Return the valid copies that are due for verification, the most urgent first.

    A copy is due if verification was requested, or if it has not been verified for VERIFY_DAYS.
    """
    wanted = Q(verify_wanted=True)
    if settings.VERIFY_DAYS:
        long_ago = Now() - timedelta(days=settings.VERIFY_DAYS)
        wanted |= Q(verified_at__lte=long_ago) | Q(verified_at=None, created_at__lte=long_ago)
    free = Q(verify_after=None) | Q(verify_after__lte=Now())
    good = BackupCopy.objects.filter(wanted, free, state=CopyState.GOOD, backup__trashed_at=None)
    return good.order_by("-verify_wanted", F("verified_at").asc(nulls_first=True))


@transaction.atomic
def _take(away: list[UUID]) -> BackupCopy | None:
    """Lease the next due copy, which stays reserved for this worker while it keeps reading."""
    rows = due().exclude(storage_id__in=away).select_related("backup", "storage").defer("backup__log")
    copy = rows.select_for_update(of=("self",), skip_locked=True).first()
    if copy is not None:
        BackupCopy.objects.filter(id=copy.id).update(verify_after=Now() + LEASE)
    return copy


class Lease:
    """The lease on a copy that is being verified, renewed as the read progresses."""

    def __init__(self, copy_id: UUID) -> None:
        self._copy_id = copy_id
        self._renew_at = time.monotonic() + RENEW_SECONDS

    def renew(self, _: int) -> None:
        if time.monotonic() >= self._renew_at:
            self._renew_at = time.monotonic() + RENEW_SECONDS
            # Do not abandon hours of reading because of a brief database outage.
            with suppress(Error), briefly():
                BackupCopy.objects.filter(id=self._copy_id).update(verify_after=Now() + LEASE)
