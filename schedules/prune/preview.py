"""Read-only queries for what retention would keep and delete.

The candidates in a storage are the good copies of the schedule's completed backups, except those that are in
the trash or already scheduled for deletion. Pruning, saving a policy and both of their previews all follow
`plan_retention`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

from django.conf import settings
from django.db.models import Count, Exists, F, OuterRef, Q, QuerySet
from django.db.models.functions import Now
from django.utils import timezone

from jobs.catalog import deletion
from jobs.catalog.open_alerts import open_alarms
from jobs.catalog.usable_copies import not_lost, surviving_copies
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.models.history import DrillOutcome, Status
from jobs.models.storage import CopyState
from pgbr.postgres.dump.scope import scope_of
from pgbr.storage.base import FOREVER
from pgbr.util.text import format_utc
from schedules.models import Schedule, ScheduleStorage
from schedules.prune.policies import StoragePolicies
from schedules.retention import Candidate, Policy, RetentionDecision, apply_policy
from schedules.spec import Target

MAX_COPY_WAIT = timedelta(days=7)


@dataclass(frozen=True)
class CopyOutcome:
    """The retention outcome for a backup's copy in one storage.

    `reasons` explains why it is kept, and is "" if it would be deleted. `to_trash` means that the deletion
    follows a grace period in the trash.
    """

    backup: BackupJob
    storage: Storage
    reasons: str
    delete: bool
    to_trash: bool = False

    @property
    def taken_at(self) -> datetime:
        """Return the time by which retention orders the backup."""
        return self.backup.slot or self.backup.started_at or self.backup.created_at


@dataclass(frozen=True)
class RetentionPlan:
    """The changes that retention makes now in one storage. Copies are identified by their backup's ID.

    `revived` are copies in the trash that the policy needs again. `to_trash` are those of `decision.delete`
    that get a grace period.
    """

    decision: RetentionDecision
    revived: set[UUID]
    to_trash: set[UUID]


def plan_retention(
    schedule_id: UUID, storage_id: UUID, policies: StoragePolicies, previous: StoragePolicies | None = None
) -> RetentionPlan:
    """Decide what happens to a schedule's copies in one storage, without changing anything.

    If the policies are being changed, `previous` has those that they replace.
    """
    good = good_schedule_copies(schedule_id).filter(storage_id=storage_id)
    revived = set(good.exclude(delete_after=None).values_list("backup_id", flat=True))
    if revived:
        revived.intersection_update(decide_for_storage(schedule_id, storage_id, policies, good).keep)
    copies = good.filter(Q(delete_after=None) | Q(backup_id__in=revived))
    decision = decide_for_storage(schedule_id, storage_id, policies, copies)
    expired = set(decision.delete)
    if not expired:
        return RetentionPlan(decision, revived, set())
    to_trash = expired & _kept_without_extra_runs(schedule_id, storage_id, policies, copies)
    to_trash -= needed_as_source(to_trash)
    if previous is not None:
        to_trash |= expired - set(decide_for_storage(schedule_id, storage_id, previous, copies).delete)
    return RetentionPlan(decision, revived, to_trash)


def preview_pruning(
    schedule: Schedule,
    policy: Policy,
    targets: Sequence[Target] | None = None,
    *,
    previous: StoragePolicies | None = None,
) -> list[CopyOutcome]:
    """Return what retention would keep and delete now, newest first within each storage.

    Copies that stay in the trash are left out. If `targets` is None, the saved storages are used. With
    `previous`, the result is that of saving the policy in their place. Raises `CronError` if the schedule's
    time zone is unknown.
    """
    policies = StoragePolicies.of(schedule, policy, targets)
    copies = good_schedule_copies(schedule.id).select_related("backup", "storage")
    by_storage: dict[UUID, dict[UUID, BackupCopy]] = {}
    for copy in copies.defer("backup__log", "backup__manifest").order_by("storage__name", "storage_id"):
        by_storage.setdefault(copy.storage_id, {})[copy.backup_id] = copy
    outcomes: list[CopyOutcome] = []
    for storage_id, found in by_storage.items():
        plan = plan_retention(schedule.id, storage_id, policies, previous)
        due = copies_past_grace().filter(backup__schedule_id=schedule.id, storage_id=storage_id)
        due = due.exclude(backup_id__in=plan.revived).order_by(deletion.retention_time("backup__").desc())
        outcomes += _outcomes(found, plan, list(due.values_list("backup_id", flat=True)))
    return outcomes


def schedule_copies(schedule_id: UUID | OuterRef) -> QuerySet[BackupCopy]:
    """Return the copies of a schedule's backups.

    Expired runs have none. Saying so lets the query use an index that leaves them out.
    """
    return BackupCopy.objects.filter(backup__schedule_id=schedule_id, backup__expired_at=None)


def good_schedule_copies(schedule_id: UUID) -> QuerySet[BackupCopy]:
    """Return the good copies of the schedule's completed backups that are not in the trash.

    Only backups of the schedule's own database count, so another database's job that carries this schedule's
    id cannot displace any. Retention leaves the copies in a lost storage alone.
    """
    own = Schedule.objects.filter(id=schedule_id).values("database_id")
    rows = schedule_copies(schedule_id).filter(state=CopyState.GOOD, backup__trashed_at=None)
    return rows.filter(not_lost(), backup__status=Status.COMPLETED, backup__database_id__in=own)


def candidate_copies(schedule_id: UUID) -> QuerySet[BackupCopy]:
    return good_schedule_copies(schedule_id).filter(delete_after=None)


def copies_past_grace() -> QuerySet[BackupCopy]:
    """Return the good backup copies whose deletion was postponed by a policy change and is now due."""
    return BackupCopy.objects.filter(
        deletion.due_filter(),
        not_lost(),
        delete_after__lte=Now(),
        state=CopyState.GOOD,
        backup__trashed_at=None,
    )


def storage_ids_with_copies(schedule_id: UUID) -> list[UUID]:
    """Return the ids of the storages that hold good copies of a schedule's backups.

    This includes storages that were removed from the schedule.
    """
    return sorted(good_schedule_copies(schedule_id).values_list("storage_id", flat=True).distinct())


def decide_for_storage(
    schedule_id: UUID,
    storage_id: UUID,
    policies: StoragePolicies,
    copies: QuerySet[BackupCopy] | None = None,
    *,
    at: datetime | None = None,
) -> RetentionDecision:
    """Decide which of a schedule's backups in one storage its retention policy keeps and deletes.

    `copies` is the set to consider. By default it is the good copies that are not already scheduled for
    deletion. `at` is the time of the decision, by default now.
    """
    rows = candidate_copies(schedule_id) if copies is None else copies
    candidates = _candidates(rows.filter(storage_id=storage_id), policies)
    return apply_policy(candidates, policies.for_storage(storage_id), at or timezone.now(), policies.zone)


def _kept_without_extra_runs(
    schedule_id: UUID, storage_id: UUID, policies: StoragePolicies, copies: QuerySet[BackupCopy]
) -> set[UUID]:
    """Return the backups in a storage that the policy would keep if the latest extra runs had not happened.

    People start extra runs after an accident, so a displaced backup may be the last good one. Runs from
    before the trash's period are ignored, because what they displaced would have left the trash by now.
    """
    now, policy = timezone.now(), policies.for_storage(storage_id)
    extra_runs = _extra_runs(schedule_id, since=now - timedelta(days=settings.TRASH_DAYS))
    if not extra_runs:
        return set()
    candidates = _candidates(copies, policies)
    kept: set[UUID] = set()
    for run in candidates:
        if run.id in extra_runs:
            others = [
                each for each in candidates if each.id not in extra_runs or each.taken_at < run.taken_at
            ]
            kept.update(apply_policy(others, policy, now, policies.zone).keep)
    return kept


def _extra_runs(schedule_id: UUID, since: datetime) -> set[UUID]:
    """Return the schedule's runs that a user started, and their re-runs."""
    runs = BackupJob.with_expired.filter(schedule_id=schedule_id, created_at__gt=since).order_by("created_at")
    found, rerun_times = set(), set()
    for run_id, slot, rerun_at in runs.values_list("id", "slot", "rerun_at"):
        if slot is None or slot in rerun_times:
            found.add(run_id)
            rerun_times.add(rerun_at)
    return found


def _candidates(copies: QuerySet[BackupCopy], policies: StoragePolicies) -> list[Candidate]:
    found = copies.annotate(moment=deletion.retention_time("backup__"), alarmed=open_alarms("backup__"))
    columns = found.values_list(
        "backup_id", "moment", "size", "backup__pinned", "backup__proof", "alarmed", "backup__flags"
    )
    candidates = []
    for id_, taken_at, size, pinned, proof, alarmed, flags in columns:
        tested = policies.keep_proven and proof == DrillOutcome.PASSED
        with_gaps = policies.keep_proven and proof == DrillOutcome.WITH_GAPS
        coverage = scope_of(flags).coverage
        candidates.append(Candidate(id_, taken_at, size or 0, pinned, tested, alarmed, coverage, with_gaps))
    return candidates


def expired_copies(schedule: Schedule) -> set[tuple[UUID, UUID]]:
    """Return (backup id, storage id) for the good copies that the schedule's saved rules do not keep.

    This includes copies whose deletion is postponed. Raises `CronError` if the time zone is unknown.
    """
    policies, copies = StoragePolicies.of(schedule), good_schedule_copies(schedule.id)
    return {
        (backup_id, storage_id)
        for storage_id in storage_ids_with_copies(schedule.id)
        for backup_id in decide_for_storage(schedule.id, storage_id, policies, copies).delete
    }


def needed_as_source(backup_ids: Collection[UUID]) -> set[UUID]:
    """Return the ids of backups whose only good copy is still needed to make another copy.

    An unreachable storage therefore gets the copies it missed, unless the outage outlasts `MAX_COPY_WAIT`.
    There is no such limit for a copy back to a storage that comes earlier in the schedule than its source.
    """
    unfinished = Q(state__in=[CopyState.WRITING, CopyState.FAILED], next_attempt_at__isnull=False)
    later_source = ScheduleStorage.objects.filter(
        schedule_id=OuterRef("backup__schedule_id"),
        storage__backupcopy__backup_id=OuterRef("backup_id"),
        storage__backupcopy__state=CopyState.GOOD,
        schedule__schedulestorage__storage_id=OuterRef("storage_id"),
        schedule__schedulestorage__position__lt=F("position"),
    )
    awaited = Q(created_at__gt=Now() - MAX_COPY_WAIT) | Q(Exists(later_source), completed_at=None)
    pending = BackupCopy.objects.filter(unfinished, awaited, not_lost(), backup_id__in=backup_ids)
    needed = set(pending.values_list("backup_id", flat=True))
    stored = surviving_copies().filter(backup_id__in=needed).values("backup_id")
    return needed - {row["backup_id"] for row in stored.annotate(count=Count("id")).filter(count__gt=1)}


def _outcomes(
    copies: dict[UUID, BackupCopy], plan: RetentionPlan, past_grace: list[UUID]
) -> Iterator[CopyOutcome]:
    decision = plan.decision
    expired = [*decision.delete, *past_grace]
    needed = deletion.needed_by_restores(expired)
    copy_sources = needed_as_source(expired)
    for backup_id in [*decision.keep, *expired]:
        copy = copies.get(backup_id)
        if copy is None:
            continue
        to_trash = backup_id in plan.to_trash
        if to_trash and settings.TRASH_DAYS:  # Locks and jobs delay only the deletion that follows.
            yield CopyOutcome(copy.backup, copy.storage, "", delete=True, to_trash=True)
            continue
        reasons = list(decision.keep.get(backup_id, []))
        if backup_id in needed:
            reasons.append("needed by a queued or running job")
        if backup_id in copy_sources:
            reasons.append("not yet copied to another storage")
        if not reasons:
            reasons.extend(_deletion_delays(copy))
        yield CopyOutcome(
            copy.backup, copy.storage, ", ".join(reasons), delete=not reasons, to_trash=to_trash
        )


def _deletion_delays(copy: BackupCopy) -> Iterator[str]:
    now = timezone.now()
    if copy.locked_until is not None and copy.locked_until > now:
        held = copy.locked_until >= FOREVER
        yield "locked by a legal hold" if held else f"locked until {format_utc(copy.locked_until)}"
    elif copy.next_attempt_at is not None and copy.next_attempt_at > now:
        yield "deletion failed and will be retried"
