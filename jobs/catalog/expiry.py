"""Labels and expiry dates of single backups, and the upkeep task that moves expired ones to the trash.

Retention applies only to a schedule's backups. An expiry date lets any backup, such as one made before a
deploy, clean up after itself.
"""

from __future__ import annotations

import logging
import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, timedelta
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now

from jobs.catalog import deletion
from jobs.catalog.usable_copies import surviving_copies
from jobs.errors import InvalidValue
from jobs.models import BackupJob, QueuedJob
from jobs.models.history import DrillOutcome, Status
from jobs.models.scope_queries import is_full
from jobs.models.storage import CopyState

MAX_LABEL_LENGTH = 100
MAX_EXPIRE_DAYS = 36_500
# The Unicode categories of control characters, lone surrogates, and line and paragraph separators.
FORBIDDEN_CATEGORIES = {"Cc", "Cs", "Zl", "Zp"}

log = logging.getLogger(__name__)


def clean_label(label: object) -> str:
    """Return a backup's label without surrounding white space. Raise `InvalidValue`."""
    if not isinstance(label, str):
        raise InvalidValue("label", "The label must be text.")
    label = label.strip()
    if len(label) > MAX_LABEL_LENGTH:
        raise InvalidValue(
            "label", f"The label has {len(label):,} characters. Shorten it to at most {MAX_LABEL_LENGTH}."
        )
    if any(unicodedata.category(character) in FORBIDDEN_CATEGORIES for character in label):
        raise InvalidValue("label", "The label must be one line of valid text without control characters.")
    return label


def clean_expire_days(days: object) -> int | None:
    """Return the number of days until a backup expires, or None for never. Raise `InvalidValue`."""
    if days is None:
        return None
    if isinstance(days, bool) or not isinstance(days, int) or not 1 <= days <= MAX_EXPIRE_DAYS:
        raise InvalidValue(
            "expire_days", f"The expiry must be a whole number of days from 1 to {MAX_EXPIRE_DAYS:,}."
        )
    return days


@dataclass(frozen=True)
class KeepOptions:
    """The label, pin and expiry that were requested for a new backup."""

    label: str = ""
    pin: bool = False
    expire_days: int | None = None

    @classmethod
    def from_payload(cls, payload: object) -> KeepOptions:
        """Read the options from a job's payload, which is untrusted. Invalid values count as not given."""
        given: Mapping[str, Any] = payload if isinstance(payload, Mapping) else {}
        label = given.get("label")
        try:
            days = clean_expire_days(given.get("expire_days"))
        except InvalidValue:
            days = None
        return cls(label[:MAX_LABEL_LENGTH] if isinstance(label, str) else "", given.get("pin") is True, days)

    @classmethod
    def for_rerun(cls, backup: BackupJob) -> KeepOptions:
        """Return the options that repeat a backup: its current label, and the pin and expiry of its job.

        Once the queue row is purged, they come from the backup. Its pin may be an alert's, so it is left out.
        """
        payload = QueuedJob.objects.filter(id=backup.id).values_list("payload", flat=True).first()
        if payload is None and backup.expires_at and backup.completed_at:
            payload = {"expire_days": round((backup.expires_at - backup.completed_at) / timedelta(days=1))}
        return replace(cls.from_payload(payload), label=backup.label)

    def to_payload(self) -> dict[str, Any]:
        """Return the payload's entries for the options that are set. Raise `InvalidValue`."""
        values = {
            "label": clean_label(self.label),
            "pin": bool(self.pin),
            "expire_days": clean_expire_days(self.expire_days),
        }
        return {name: value for name, value in values.items() if value}


def start_expiry(backup_id: UUID, payload: object) -> None:
    """Set the expiry date that a backup's job asks for. Call this in the transaction that completes it."""
    if days := KeepOptions.from_payload(payload).expire_days:
        BackupJob.objects.filter(id=backup_id).update(expires_at=Now() + timedelta(days=days))


def trash_expired() -> int:
    """Move the backups whose expiry date has passed to the trash, and return how many (upkeep task).

    A backup stays while it is pinned, has an unacknowledged alert, is needed by a queued or running restore,
    or is its database's newest usable full backup.
    """
    due = _unprotected_expired().order_by("expires_at").values_list("id", flat=True)
    return sum(map(_trash_if_expired, list(due)))


def _unprotected_expired() -> QuerySet[BackupJob]:
    rows = BackupJob.objects.filter(expires_at__lte=Now(), trashed_at=None, status=Status.COMPLETED)
    return rows.filter(Q(alarm=None) | Q(alarm_seen_at__isnull=False), pinned=False)


@transaction.atomic
def _trash_if_expired(backup_id: UUID) -> bool:
    for backup in deletion.lock_backups(_unprotected_expired().filter(id=backup_id), wait=False):
        if backup.expires_at is None or deletion.needed_by_restores([backup.id]) or _is_last_resort(backup):
            return False
        reason = f"Expired on {backup.expires_at.astimezone(UTC):%Y-%m-%d at %H:%M} UTC."
        BackupJob.objects.filter(id=backup.id).update(trashed_at=Now(), trash_reason=reason)
        log.info("moved an expired backup of %s to the trash", backup.database_name, extra={"job": backup.id})
        return True
    return False


def _is_last_resort(backup: BackupJob) -> bool:
    """Return whether this is a stored full backup that no newer usable one replaces.

    The replacement stays locked until the transaction ends, so that it cannot be deleted in the meantime. If
    someone else has locked it, it does not count in this round.
    """
    if not backup.scope.is_full or not backup.copies.filter(state=CopyState.GOOD).exists():
        return False
    if backup.database_id is None:  # The backups of a removed database are known by its name.
        rows = BackupJob.objects.filter(
            database=None, user=backup.user_id, database_name=backup.database_name
        )
    else:
        rows = BackupJob.objects.filter(database_id=backup.database_id)
    kept = surviving_copies().filter(backup=OuterRef("pk"), delete_after=None, hidden=False)
    usable = rows.filter(is_full(), Exists(kept), status=Status.COMPLETED, trashed_at=None)
    newer = usable.filter(completed_at__gt=backup.completed_at).exclude(proof=DrillOutcome.FAILED)
    newest = list(newer.order_by("-completed_at").values_list("id", flat=True)[:1])
    return not deletion.lock_backups(newer.filter(id__in=newest), wait=False)
