"""Planning of the copies that put a schedule's backups into each of its storages.

A copy is planned only if that storage's retention policy would keep it. Planning starts from the current
state, so a storage that is added later also receives older backups, and one that was unreachable for a long
time receives only those still worth keeping. `jobs.catalog.copier` makes the copies.

Unencrypted backups are never planned for an encrypted storage. A storage that is declared lost is neither a
target nor a source.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection
from typing import Any
from uuid import UUID

from django.db import models, transaction
from django.db.models import Count, Exists, Func, Max, OuterRef, Q, QuerySet, Subquery, Sum
from django.db.models.functions import Cast, JSONObject, Now
from django.utils import timezone

from jobs.catalog import deletion
from jobs.catalog.open_alerts import open_alarms
from jobs.catalog.usable_copies import not_lost
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.models.history import Status
from jobs.models.storage import ENCRYPTED, CopyState
from pgbr.storage.object_names import key_with_prefix
from schedules.cron.fields import CronError
from schedules.models import Schedule, ScheduleStorage
from schedules.prune.policies import StoragePolicies
from schedules.retention import Candidate, Policy, apply_policy

log = logging.getLogger(__name__)

# The inputs of the last planning pass, for each (schedule, storage) that had nothing left to do. Without this
# cache, planning would repeat for as long as a missing copy is one that the policy does not want.
_last_signatures: dict[tuple[UUID, UUID], tuple[object, ...]] = {}

# Additional copies that have never been completed.
NEVER_COMPLETED = Q(state__in=[CopyState.WRITING, CopyState.FAILED], is_first=False, completed_at=None)
# Summing this hash over rows identifies which rows were counted.
ID_HASH = Func(Cast("id", models.TextField()), function="hashtext", output_field=models.IntegerField())
UNCLAIMED = NEVER_COMPLETED & Q(claim_id=None)  # No worker is writing the copy.


def plan_missing_copies() -> int:
    """Plan the backup copies that schedules' storages are missing, and return how many.

    Planned copies that are no longer wanted are dropped. This is an upkeep task, and is safe to run in
    several workers concurrently.
    """
    drop_unwanted_copies()
    if not ScheduleStorage.objects.exists():
        return 0
    planned = 0
    targets = _incomplete_targets().select_related("schedule", "storage")
    rows = list(targets.annotate(missing=_count_missing(), present=_count_present()))
    for gone in _last_signatures.keys() - {_key(row) for row in rows}:
        del _last_signatures[gone]
    for target in rows:
        if _last_signatures.get(_key(target)) != _signature(target):
            planned += _reconcile_and_cache(target)
    return planned


def _reconcile_and_cache(target: ScheduleStorage) -> int:
    """Plan the backup copies for one storage of a schedule, and return how many were planned.

    The planning inputs are cached so that an unchanged storage is not planned again. They are cached only
    after the commit, and only if nothing was skipped. Otherwise the work would not be retried.
    """
    _last_signatures.pop(_key(target), None)
    planned, skipped = 0, 0
    try:
        planned, skipped = _reconcile(target)
    except CronError as error:  # The schedule is already shown as broken.
        log.warning("cannot plan copies for schedule %s: %s", target.schedule, error)
    if not skipped:
        _last_signatures[_key(target)] = _signature(target)
    return planned


def _key(target: ScheduleStorage) -> tuple[UUID, UUID]:
    return target.schedule_id, target.storage_id


def _signature(target: ScheduleStorage) -> tuple[object, ...]:
    """Return a cache key for the inputs that decide which copies a schedule's storage needs.

    It changes whenever they do, and at least once an hour. `target` must have the annotations that
    `plan_missing_copies` adds.
    """
    schedule = target.schedule
    policies = (Policy.of(target), Policy.of(schedule), schedule.timezone, target.storage.prefix)
    return (*policies, repr(vars(target)["missing"]), repr(vars(target)["present"]), int(time.time() // 3600))


def _count_missing() -> Subquery:
    found = _missing_for_outer_target()
    pinned = Count("id", filter=Q(pinned=True))
    counts = JSONObject(all=Count("id"), which=Sum(ID_HASH), pinned=pinned, newest=Max("completed_at"))
    return Subquery(found.order_by().values("schedule_id").annotate(counts=counts).values("counts"))


def _count_present() -> Subquery:
    found = BackupCopy.objects.filter(
        backup__schedule_id=OuterRef("schedule_id"), storage_id=OuterRef("storage_id")
    )
    good = Q(state=CopyState.GOOD, delete_after=None, backup__trashed_at=None)
    pending = Count("id", filter=NEVER_COMPLETED)
    counts = JSONObject(good=Count("id", filter=good), which=Sum(ID_HASH, filter=good), pending=pending)
    return Subquery(found.order_by().values("storage_id").annotate(counts=counts).values("counts"))


def drop_unwanted_copies() -> None:
    """Drop planned copies that should no longer be made.

    These are copies to a storage that was removed from the schedule, unencrypted copies to a storage that
    is now encrypted, and copies whose target or only source is declared lost.
    """
    if not BackupCopy.objects.filter(UNCLAIMED).exists():
        return
    schedule = Schedule.objects.filter(id=OuterRef("backup__schedule_id"))
    named = ScheduleStorage.objects.filter(
        schedule_id=OuterRef("backup__schedule_id"), storage_id=OuterRef("storage_id")
    )
    _drop_planned(BackupCopy.objects.filter(UNCLAIMED, Exists(schedule), ~Exists(named)))
    encrypted = Storage.objects.exclude(seal_to="")
    _drop_planned(BackupCopy.objects.filter(UNCLAIMED, ~ENCRYPTED, storage__in=encrypted))
    lost = Storage.objects.filter(lost_at__isnull=False)
    BackupCopy.objects.filter(UNCLAIMED, storage__in=lost, begun_at=None).delete()
    sources = BackupCopy.objects.filter(backup_id=OuterRef("backup_id"), state=CopyState.GOOD)
    stranded = Exists(sources.filter(storage__in=lost)) & ~Exists(sources.filter(not_lost()))
    _drop_planned(BackupCopy.objects.filter(UNCLAIMED, stranded))


def _drop_planned(idle: QuerySet[BackupCopy]) -> None:
    """Drop planned copies, first deleting any objects that earlier attempts left in storage."""
    idle.filter(begun_at=None).delete()
    deletion.mark_copies(idle)


def _incomplete_targets() -> QuerySet[ScheduleStorage]:
    """Return the `ScheduleStorage` rows that lack a copy of some backup or have one pending.

    A missing copy counts even if the retention policy would not keep it.
    """
    pending = BackupCopy.objects.filter(
        UNCLAIMED, backup__schedule_id=OuterRef("schedule_id"), storage_id=OuterRef("storage_id")
    )
    return ScheduleStorage.objects.filter(not_lost(), Exists(_missing_for_outer_target()) | Exists(pending))


def _missing_for_outer_target() -> QuerySet[BackupJob]:
    """Return a subquery for the backups that the outer query's `ScheduleStorage` has no copy of."""
    return _backups_without_copy(OuterRef(OuterRef("storage_id"))).filter(schedule_id=OuterRef("schedule_id"))


def _backups_without_copy(storage_id: Any) -> QuerySet[BackupJob]:
    """Return good backups that the storage accepts and that have no copy there in any state."""
    copies = BackupCopy.objects.filter(backup_id=OuterRef("pk"))
    return BackupJob.objects.filter(
        ~Exists(copies.filter(storage_id=storage_id)),
        Exists(copies.filter(not_lost(), state=CopyState.GOOD)),
        ENCRYPTED | Exists(Storage.objects.filter(id=storage_id, seal_to="")),
        status=Status.COMPLETED,
        trashed_at=None,
    )


@transaction.atomic
def _reconcile(target: ScheduleStorage) -> tuple[int, int]:
    """Plan the copies that one storage's policy wants, and drop pending ones that it does not.

    Returns the number planned and the number skipped because their backups were locked. Raises `CronError` if
    the schedule's time zone is unknown.
    """
    here = BackupCopy.objects.filter(storage_id=target.storage_id)
    missing = _backups_without_copy(target.storage_id).filter(schedule_id=target.schedule_id)
    absent = set(missing.values_list("id", flat=True))
    pending = here.filter(NEVER_COMPLETED, backup__schedule_id=target.schedule_id)
    upcoming_ids = absent | set(pending.values_list("backup_id", flat=True))
    retained = _kept_by_policy(target, upcoming_ids)
    _drop_planned(pending.filter(UNCLAIMED).exclude(backup_id__in=retained))
    planned = _create_copies(target, missing.filter(id__in=retained & absent))
    return planned, len(retained & absent) - planned


def _kept_by_policy(target: ScheduleStorage, upcoming_ids: Collection[UUID]) -> set[UUID]:
    """Return the ids of the backups that a storage's retention policy would keep.

    The backups in `upcoming_ids`, which are not copied yet, count as already stored there.
    """
    policies = StoragePolicies.of(target.schedule)
    good = BackupCopy.objects.filter(
        backup_id=OuterRef("pk"), storage_id=target.storage_id, state=CopyState.GOOD, delete_after=None
    )
    rows = BackupJob.objects.filter(schedule_id=target.schedule_id, status=Status.COMPLETED, trashed_at=None)
    rows = rows.filter(Q(id__in=upcoming_ids) | Exists(good)).annotate(moment=deletion.retention_time())
    columns = rows.annotate(alarmed=open_alarms()).values_list("id", "moment", "size", "pinned", "alarmed")
    candidates = [
        Candidate(id_, moment, size or 0, pinned, alarmed=alarmed)
        for id_, moment, size, pinned, alarmed in columns
    ]
    policy = policies.for_storage(target.storage_id)
    return set(apply_policy(candidates, policy, timezone.now(), policies.zone).keep)


def _create_copies(target: ScheduleStorage, missing: QuerySet[BackupJob]) -> int:
    """Insert a pending `BackupCopy` for each backup that a storage lacks, and return how many.

    Backups that another worker is planning or deleting are skipped.
    """
    rows = [
        BackupCopy(
            backup=backup,
            storage=target.storage,
            storage_key=key_with_prefix(backup.storage_key or "", target.storage.prefix),
            is_first=False,
            next_attempt_at=Now(),
        )
        for backup in deletion.lock_backups(missing, wait=False)
    ]
    BackupCopy.objects.bulk_create(rows, ignore_conflicts=True)
    return len(rows)
