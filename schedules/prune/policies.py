"""The retention policy that applies to each storage of a schedule."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from uuid import UUID
from zoneinfo import ZoneInfo

from schedules.cron.zones import get_zone
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Target


@dataclass(frozen=True)
class StoragePolicies:
    """A schedule's retention policies by storage, and the time zone that defines their periods.

    The schedule's default policy applies to a storage that has no separate rules or was removed from the
    schedule.
    """

    default: Policy
    overrides: Mapping[UUID, Policy] = field(default_factory=dict)
    zone: ZoneInfo = field(default_factory=lambda: ZoneInfo("UTC"))
    keep_proven: bool = False  # Keep the newest backup that passed a drill, regardless of the rules.

    def for_storage(self, storage_id: UUID) -> Policy:
        found = self.overrides.get(storage_id)
        return found if found is not None and found.is_set else self.default

    @classmethod
    def of(
        cls, schedule: Schedule, policy: Policy | None = None, targets: Sequence[Target] | None = None
    ) -> StoragePolicies:
        """Return a schedule's retention policies by storage. Raises `CronError` for an unknown zone.

        If given, `policy` replaces the schedule's saved policy and `targets` replaces its saved storages.
        """
        if targets is None:
            overrides = {row.storage_id: Policy.of(row) for row in schedule.schedulestorage_set.all()}
        else:
            overrides = {target.storage.id: target.policy for target in targets}
        default = Policy.of(schedule) if policy is None else policy
        return cls(default, overrides, get_zone(schedule.timezone), schedule.keep_proven)
