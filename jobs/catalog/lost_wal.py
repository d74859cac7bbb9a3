"""Stored WAL files that turned out to be missing or corrupt, and so no longer count towards a window."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

from django.db import transaction
from django.db.models import QuerySet
from django.db.models.functions import Now

from jobs.models.pitr import PitrServer, WalFile, WalGap
from jobs.storage.base import FOREVER

# The `delete_after` of a missing file. It may only be on an unmounted disk, so it is kept until it expires.
MISSING = FOREVER


def missing_wal() -> QuerySet[WalFile]:
    return WalFile.objects.filter(delete_after=MISSING)


@transaction.atomic
def mark_lost(server: PitrServer, file_ids: Collection[int], reason: str, *, missing: bool) -> None:
    """Remove missing or corrupt files from the windows, and report a gap if any of them was in use."""
    until = MISSING if missing else Now() + timedelta(days=server.keep_days)
    if WalFile.objects.filter(pk__in=file_ids, delete_after=None).update(delete_after=until):
        WalGap.objects.create(server=server, reason=f"Stored WAL was lost. {reason}")
