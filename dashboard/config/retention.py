"""The backups that a schedule's changed retention policy deletes."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from jobs.catalog import deletion
from schedules.cron import CronError
from schedules.models import Schedule
from schedules.prune.policies import StoragePolicies
from schedules.prune.preview import good_schedule_copies, preview_pruning
from schedules.retention import Policy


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
    """Return the copies that the schedule's saved policy deletes, now or after a grace period."""
    found = [
        ExpiringCopy(schedule.name, each.backup.id, each.storage.name, each.taken_at, None)
        for each in preview_pruning(schedule, Policy.of(schedule))
        if each.delete
    ]
    postponed = good_schedule_copies(schedule.id).filter(delete_after__isnull=False, backup__pinned=False)
    columns = postponed.annotate(moment=deletion.retention_time("backup__")).values_list(
        "backup_id", "storage__name", "moment", "delete_after"
    )
    found += [ExpiringCopy(schedule.name, *row) for row in columns]
    return sorted(found, key=lambda copy: (copy.storage, copy.taken_at, copy.backup))
