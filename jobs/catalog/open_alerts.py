"""The backups that are in doubt while an anomaly alert is unacknowledged.

Each backup is compared with the one before it, so only the first one after a loss raises an alert. The later
backups of that database may lack the same data.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from uuid import UUID

from django.db.models import Q

from jobs.catalog.backup_queries import good_backups
from jobs.models import BackupJob
from jobs.models.history import BASE_BACKUPS, Status
from jobs.models.scope_queries import preferred
from pgbr.util.text import format_utc


def open_alarms(path: str = "") -> Q:
    """Return a filter for backups with an unacknowledged alarm, excluding those in the trash.

    `path` is the lookup prefix when filtering a related model, such as "backup__".
    """
    return Q((f"{path}alarm__isnull", False), (f"{path}alarm_seen_at", None), (f"{path}trashed_at", None))


@dataclass(frozen=True)
class OpenAlert:
    """The backup that raised a database's oldest open alert, and the last valid backup before it."""

    raised_by: BackupJob
    last_good: BackupJob | None

    @property
    def advice(self) -> str:
        acknowledge = (
            "If the change was intended or the data is back, acknowledge the alert on the page of backup "
            f"{self.raised_by.id}."
        )
        if self.last_good is None:
            return f"No backup from before the alert is left. {acknowledge}"
        taken = format_utc(self.last_good.started_at or self.last_good.created_at)
        return f"The last good backup is {self.last_good.id}, taken {taken}. {acknowledge}"

    def as_dict(self) -> dict[str, str | None]:
        last_good_id = str(self.last_good.id) if self.last_good else None
        return {"backup_id": str(self.raised_by.id), "last_good_id": last_good_id}


class OpenAlerts:
    """Finds the alert that a backup is under. Use one instance for a whole list, because it caches."""

    def __init__(self) -> None:
        self._alerts: dict[UUID, OpenAlert] = {}

    def of(self, backup: BackupJob) -> OpenAlert | None:
        if backup.status != Status.COMPLETED or backup.completed_at is None or backup.is_base_backup:
            return None
        first = self._oldest.get(same_database(backup))
        if first and first.completed_at and first.completed_at <= backup.completed_at:
            return self._alert(first)
        if backup.alarm and backup.alarm_seen_at is None:  # In the trash, its alert concerns only itself.
            return self._alert(backup)
        return None

    @cached_property
    def _oldest(self) -> dict[Q, BackupJob]:
        oldest: dict[Q, BackupJob] = {}
        for row in BackupJob.objects.filter(open_alarms()).defer("log", "manifest").order_by("completed_at"):
            oldest.setdefault(same_database(row), row)
        return oldest

    def _alert(self, raised_by: BackupJob) -> OpenAlert:
        if raised_by.id not in self._alerts:
            self._alerts[raised_by.id] = OpenAlert(raised_by, last_good_before(raised_by))
        return self._alerts[raised_by.id]


def same_database(backup: BackupJob) -> Q:
    if backup.database_id:
        return Q(database_id=backup.database_id)
    return Q(database=None, user_id=backup.user_id, database_name=backup.database_name)


def last_good_before(raised_by: BackupJob) -> BackupJob | None:
    rows = BackupJob.objects.filter(same_database(raised_by), ~BASE_BACKUPS).defer("log", "manifest")
    earlier = good_backups(rows).filter(completed_at__lt=raised_by.completed_at).order_by("-completed_at")
    # Only backups with the same options were compared, so a newer one with others may lack the data too.
    return earlier.filter(flags=raised_by.flags).first() or preferred(earlier)
