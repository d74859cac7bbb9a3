"""Acknowledgement of anomaly alerts."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models.functions import Now

from jobs import deleting
from jobs.models import BackupJob
from jobs.recording import record
from jobs.roles import Role, require
from jobs.services import NotFound, visible_to


def see(backup: BackupJob, *, by: User) -> None:
    """Acknowledge a backup's alarm, and unpin the previous backup if the alarm pinned it.

    Retention then applies to that backup again. Raise `NotFound` if the user cannot see `backup`.
    """
    require(by, Role.OPERATOR)
    with transaction.atomic():
        both = BackupJob.objects.filter(id__in=[backup.id, backup.alarm_holds or backup.id])
        rows = {row.id: row for row in deleting.locked(visible_to(by, both))}
        if backup.id not in rows:
            raise NotFound(f"There is no backup {backup.id}.")
        row = rows[backup.id]
        if row.alarm is None or row.alarm_seen_at is not None:
            return
        BackupJob.objects.filter(id=row.id).update(alarm_seen_at=Now())
        if row.alarm_holds is not None:
            BackupJob.objects.filter(id=row.alarm_holds).update(pinned=False)
        record(by, "see alarm", row, database=row.database_name)
