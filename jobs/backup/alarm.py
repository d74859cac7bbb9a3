"""The anomaly check that runs at the end of each backup, and acknowledgement of its alerts."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Exists, F, OuterRef, Q
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.audit import record_action
from jobs.backup.anomalies import BackupStats, compare_with_history
from jobs.catalog import deletion
from jobs.errors import NotFound
from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.history import Status
from jobs.models.storage import CopyState
from jobs.pgtools.fingerprint import (
    DATA_KINDS,
    ROWS,
    Fingerprint,
    Listing,
    compare_fingerprints,
    parse_fingerprint,
    parse_listing,
)
from jobs.roles import Role, require_role, visible_to

BASELINE_BACKUPS = 14  # earlier backups to compare with

log = logging.getLogger(__name__)


def detect_anomalies(
    database: Database, flags: Mapping[str, Any], size: int, now: Fingerprint | None
) -> list[str]:
    """Return one sentence for each anomaly in a new backup of `size` bytes.

    Call this before the backup is recorded as successful. It is compared only with earlier backups that have
    the same flags. An error in the comparison is logged and never fails the backup.
    """
    try:
        return _compare_with_earlier(database, flags, size, now)
    except Error:
        raise  # The caller retries during an outage, as it must anyway to write the job's result.
    except Exception:
        log.exception("the backup of %s was not compared with those before it", database.name)
        return []


def _compare_with_earlier(
    database: Database, flags: Mapping[str, Any], size: int, now: Fingerprint | None
) -> list[str]:
    earlier = _earlier_backups(database, flags).annotate(
        rows=F("manifest__fingerprint__kinds__rows"), schema=F("manifest__fingerprint__schema")
    )
    before = [
        BackupStats(row["size"], _parse_listing(row["rows"]), str(row["schema"]))
        for row in earlier.values("size", "rows", "schema")[:BASELINE_BACKUPS]
    ]
    held = BackupStats(size, now.kinds.get(ROWS) if now else None, now.schema if now else "")
    last = parse_fingerprint(
        _earlier_backups(database, flags).values_list("manifest__fingerprint", flat=True).first()
    )
    changed = compare_fingerprints(last, now) if last and now else []
    return compare_with_history(held, before[::-1], [each for each in changed if each.kind not in DATA_KINDS])


def pin_previous_backup(backup_id: UUID, database: Database, flags: Mapping[str, Any]) -> None:
    """Protect the previous backup from retention by pinning it, after a new one raised an anomaly alert.

    The pin lasts until the alert on `backup_id` is acknowledged. A backup that is already pinned is left
    alone. Call this in the transaction that records `backup_id` as successful.
    """
    good = Exists(BackupCopy.objects.filter(backup=OuterRef("pk"), state=CopyState.GOOD))
    newest = (
        _earlier_backups(database, flags).filter(good).exclude(id=backup_id).values_list("id", flat=True)[:1]
    )
    for held in deletion.lock_backups(BackupJob.objects.filter(id__in=list(newest), pinned=False)):
        deletion.cancel_deletion(held.copies.all())
        BackupJob.objects.filter(id=held.id).update(pinned=True)
        BackupJob.objects.filter(id=backup_id).update(alarm_holds=held.id)


def _earlier_backups(database: Database, flags: Mapping[str, Any]) -> Any:
    """Return the database's completed, untrashed backups with these flags, newest first."""
    rows = BackupJob.objects.filter(database=database, flags=flags, status=Status.COMPLETED, trashed_at=None)
    return rows.order_by("-completed_at")


def _parse_listing(value: Any) -> Listing | None:
    try:
        return parse_listing(value)
    except (AttributeError, KeyError, TypeError, ValueError):
        return None


def acknowledge_alarm(backup: BackupJob, *, by: User) -> None:
    """Acknowledge a backup's alarm, and unpin the previous backup if the alarm pinned it.

    Retention then applies to that backup again. Raise `NotFound` if the user cannot see `backup`.
    """
    require_role(by, Role.OPERATOR)
    with transaction.atomic():
        both = BackupJob.objects.filter(id__in=[backup.id, backup.alarm_holds or backup.id])
        rows = {row.id: row for row in deletion.lock_backups(visible_to(by, both))}
        if backup.id not in rows:
            raise NotFound(f"There is no backup {backup.id}.")
        row = rows[backup.id]
        if row.alarm is None or row.alarm_seen_at is not None:
            return
        BackupJob.objects.filter(id=row.id).update(alarm_seen_at=Now())
        if row.alarm_holds is not None:
            BackupJob.objects.filter(id=row.alarm_holds).update(pinned=False)
        record_action(by, "see alarm", row, database=row.database_name)


def open_alarms(way: str = "") -> Q:
    """Return a filter for backups with an unacknowledged alarm, excluding those in the trash.

    `way` is the lookup prefix when filtering a related model, such as "backup__".
    """
    return Q((f"{way}alarm__isnull", False), (f"{way}alarm_seen_at", None), (f"{way}trashed_at", None))
