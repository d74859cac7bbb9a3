"""The anomaly check that runs at the end of each backup."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.db.models import Exists, F, OuterRef
from django.db.utils import Error

from jobs import deleting
from jobs.alarm.judging import Held, surprises
from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.history import Status
from jobs.models.storage import CopyState
from jobs.pgtools.fingerprint import CONTENT, ROWS, Fingerprint, Listing, compare, from_json, listing_of

LEARNT_FROM = 14  # earlier backups to compare with

log = logging.getLogger(__name__)


def what_is_strange(
    database: Database, flags: Mapping[str, Any], size: int, now: Fingerprint | None
) -> list[str]:
    """Return one sentence for each anomaly in a new backup of `size` bytes.

    Call this before the backup is recorded as successful. It is compared only with earlier backups that have
    the same flags. An error in the comparison is logged and never fails the backup.
    """
    try:
        return _compared(database, flags, size, now)
    except Error:
        raise  # The caller retries during an outage, as it must anyway to write the job's result.
    except Exception:
        log.exception("the backup of %s was not compared with those before it", database.name)
        return []


def _compared(database: Database, flags: Mapping[str, Any], size: int, now: Fingerprint | None) -> list[str]:
    earlier = _before(database, flags).annotate(
        rows=F("manifest__fingerprint__kinds__rows"), schema=F("manifest__fingerprint__schema")
    )
    before = [
        Held(row["size"], _listing(row["rows"]), str(row["schema"]))
        for row in earlier.values("size", "rows", "schema")[:LEARNT_FROM]
    ]
    held = Held(size, now.kinds.get(ROWS) if now else None, now.schema if now else "")
    last = from_json(_before(database, flags).values_list("manifest__fingerprint", flat=True).first())
    changed = compare(last, now) if last and now else []
    return surprises(held, before[::-1], [each for each in changed if each.kind not in CONTENT])


def hold_the_one_before(backup_id: UUID, database: Database, flags: Mapping[str, Any]) -> None:
    """Pin the previous backup until the alarm on `backup_id` is acknowledged.

    A backup that is already pinned is left alone. Call this in the transaction that records `backup_id` as
    successful.
    """
    good = Exists(BackupCopy.objects.filter(backup=OuterRef("pk"), state=CopyState.GOOD))
    newest = _before(database, flags).filter(good).exclude(id=backup_id).values_list("id", flat=True)[:1]
    for held in deleting.locked(BackupJob.objects.filter(id__in=list(newest), pinned=False)):
        deleting.keep(held.copies.all())
        BackupJob.objects.filter(id=held.id).update(pinned=True)
        BackupJob.objects.filter(id=backup_id).update(alarm_holds=held.id)


def _before(database: Database, flags: Mapping[str, Any]) -> Any:
    """Return the database's completed, untrashed backups with these flags, newest first."""
    rows = BackupJob.objects.filter(database=database, flags=flags, status=Status.COMPLETED, trashed_at=None)
    return rows.order_by("-completed_at")


def _listing(value: Any) -> Listing | None:
    try:
        return listing_of(value)
    except (AttributeError, KeyError, TypeError, ValueError):
        return None
