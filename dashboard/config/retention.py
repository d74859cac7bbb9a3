"""The backups that a schedule's changed retention policy deletes."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from jobs.catalog import deletion
from schedules.cron import CronError
from schedules.models import Schedule
from schedules.prune.policies import StoragePolicies
from schedules.prune.preview import good_schedule_copies, plan_retention, storage_ids_with_copies


@dataclass(frozen=True)
class ExpiringCopy:
    """A backup's copy in one storage. `delete_after` ends its grace period, and is None if it has none."""

    schedule: str
    backup: UUID
    storage: str
    taken_at: datetime
    delete_after: datetime | None


def effective_policies(schedule: Schedule) -> StoragePolicies | None:
    """Return a schedule's retention policies, or None if its time zone is unknown."""
    try:
        return StoragePolicies.of(schedule)
    except CronError:
        return None


def expiring_copies(schedule: Schedule) -> list[ExpiringCopy]:
    """Return the copies that the schedule's saved policy deletes, now or later.

    That includes those in a grace period, and those that an object lock or a restore only holds for now.
    """
    policies = StoragePolicies.of(schedule)
    expired = {
        (backup_id, storage_id)
        for storage_id in storage_ids_with_copies(schedule.id)
        for backup_id in plan_retention(schedule.id, storage_id, policies).decision.delete
    }
    copies = good_schedule_copies(schedule.id).filter(backup__pinned=False)
    columns = copies.annotate(moment=deletion.retention_time("backup__")).values_list(
        "backup_id", "storage_id", "storage__name", "moment", "delete_after"
    )
    found = [
        ExpiringCopy(schedule.name, backup_id, storage, taken_at, delete_after)
        for backup_id, storage_id, storage, taken_at, delete_after in columns
        if delete_after or (backup_id, storage_id) in expired
    ]
    return sorted(found, key=lambda copy: (copy.storage, copy.taken_at, copy.backup))
