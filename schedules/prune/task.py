"""Enforcement of retention policies.

Expired copies are deleted. Those that expire only because a policy was tightened, or because of an extra
run, get a grace period first.

Each storage is pruned separately, and its newest good copy is always kept:
`jobs.catalog.deletion.mark_expired` checks every condition again while the rows are locked.
"""

from __future__ import annotations

import logging
import time
from datetime import timedelta
from uuid import UUID

from django.conf import settings
from django.db import transaction
from django.db.models import DateTimeField, Exists, ExpressionWrapper, OuterRef, Q, QuerySet
from django.db.models.expressions import CombinedExpression
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.catalog import deletion
from jobs.catalog.usable_copies import not_lost
from jobs.models import BackupCopy, BackupJob, QueuedJob
from jobs.models.history import Status
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import CopyState
from pgbr.util import shutdown
from schedules.cron import CronError
from schedules.models import Schedule
from schedules.prune.policies import StoragePolicies
from schedules.prune.preview import (
    RetentionPlan,
    candidate_copies,
    copies_past_grace,
    expired_copies,
    good_schedule_copies,
    needed_as_source,
    plan_retention,
    schedule_copies,
    storage_ids_with_copies,
)

DAILY, RETRY_AFTER_ERROR, OVERLAP = timedelta(days=1), timedelta(minutes=15), timedelta(minutes=1)
MAX_BACKUP_DURATION = timedelta(days=2)  # Backups that take longer are picked up by the daily pass.
ROUND_SECONDS = 120.0  # After this long, other upkeep tasks get their turn.
PING_GRACE = timedelta(hours=1)
MAX_FAILED_PER_PASS = 1000  # The limit on one schedule's failed runs that expire in one pass.

log = logging.getLogger(__name__)


def prune_due() -> int:
    """Apply retention to the schedules that are due, and return how many copies and runs it deleted.

    A schedule is due when it has new backups, and at least once a day. This is an upkeep task. An error
    affects only its own schedule and is saved in `retention_error`.
    """
    deleted, unreachable, until = 0, set[UUID](), time.monotonic() + ROUND_SECONDS
    _keep_unscheduled_copies()
    due = list(due_for_pruning().order_by("pruned_at").values_list("id", "pruned_at"))
    for schedule_id, pruned_at in due:
        if shutdown.is_requested() or time.monotonic() > until:
            break
        # Another worker may have pruned it already.
        schedule = Schedule.objects.filter(id=schedule_id, pruned_at=pruned_at).first()
        try:
            deleted += prune_schedule(schedule, unreachable=unreachable) if schedule else 0
        except Error:
            raise
        except Exception as error:
            log.exception("retention failed for schedule %s", schedule)
            Schedule.objects.filter(id=schedule_id).update(retention_error=str(error))
    return deleted


def due_for_pruning() -> QuerySet[Schedule]:
    """Return the schedules that need pruning.

    The check overlaps the previous pass slightly, so that a backup that was finishing during it is not
    missed.
    """
    since, began = _before_pruned(OVERLAP), _before_pruned(MAX_BACKUP_DURATION)
    backups = BackupJob.objects.filter(schedule_id=OuterRef("pk"), created_at__gt=began)
    backups = backups.filter(completed_at__gt=since, status__in=deletion.FINAL_STATUSES)
    copies = schedule_copies(OuterRef("pk")).filter(backup__created_at__gt=began)
    copies = copies.filter(completed_at__gt=since)
    return Schedule.objects.filter(
        Q(pruned_at=None)
        | Q(pruned_at__lt=Now() - DAILY)
        | Q(pruned_at__lt=Now() - RETRY_AFTER_ERROR, retention_error__isnull=False)
        | Exists(backups)
        | Exists(copies)
        | Exists(copies_past_grace().filter(backup__schedule_id=OuterRef("pk")))
    )


def _before_pruned(time: timedelta) -> ExpressionWrapper[CombinedExpression]:
    return ExpressionWrapper(OuterRef("pruned_at") - time, output_field=DateTimeField())


def prune_schedule(schedule: Schedule, *, unreachable: set[UUID] | None = None) -> int:
    """Delete a schedule's expired copies, expire its old failed runs, and return the number of both.

    Storages whose ids are in `unreachable` are not contacted. Failed deletions are reported in
    `retention_error` and retried. Raises `schedules.cron.CronError` if the schedule's time zone is unknown.
    """
    Schedule.objects.filter(id=schedule.id).update(pruned_at=Now())
    for storage_id in storage_ids_with_copies(schedule.id):
        _mark_expired(schedule.id, storage_id)
        _mark_past_grace(schedule.id, storage_id)
    mine = schedule_copies(schedule.id)
    deleted = deletion.delete_marked(mine, away=unreachable) + _expire_failed_runs(schedule)
    Schedule.objects.filter(id=schedule.id).update(retention_error=_retention_error(schedule.id))
    return deleted


@transaction.atomic
def _mark_expired(schedule_id: UUID, storage_id: UUID) -> None:
    """Mark one storage's expired copies for deletion, locking the schedule against policy changes."""
    row = Schedule.objects.select_for_update(no_key=True).filter(id=schedule_id).first()
    if row is None:
        return
    plan = plan_retention(row.id, storage_id, StoragePolicies.of(row))
    _update_trash(row.id, storage_id, plan)
    decided = plan.decision
    here = candidate_copies(row.id).filter(storage_id=storage_id)
    deletion.cancel_deletion(here.filter(next_attempt_at__isnull=False, backup_id__in=decided.keep))
    if decided.delete:
        expired = set(decided.delete) - needed_as_source(decided.delete)
        deletion.mark_expired(row.id, storage_id, expired - plan.to_trash)


def _update_trash(schedule_id: UUID, storage_id: UUID, plan: RetentionPlan) -> None:
    """Take the copies that a plan needs out of the trash, and start the grace periods that it gives."""
    good = good_schedule_copies(schedule_id).filter(storage_id=storage_id)
    good.filter(backup_id__in=plan.revived).update(delete_after=None)
    if settings.TRASH_DAYS:
        chosen = good.filter(backup_id__in=plan.to_trash, backup__pinned=False)
        # The state is tested on the row itself, so that a copy that is being deleted just now is skipped.
        rows = BackupCopy.objects.filter(id__in=chosen.values("id"), state=CopyState.GOOD)
        rows.update(delete_after=Now() + timedelta(days=settings.TRASH_DAYS))


def _mark_past_grace(schedule_id: UUID, storage_id: UUID) -> None:
    """Mark copies for deletion whose grace period after a policy change has ended.

    The newest is handled first. If it turns out to be pinned or the newest good copy, it is kept, and the
    decisions on older ones take that into account.
    """
    rows = copies_past_grace().filter(backup__schedule_id=schedule_id, storage_id=storage_id)
    newest = rows.annotate(moment=deletion.retention_time("backup__")).order_by("-moment", "-backup_id")
    for backup_id in list(newest.values_list("backup_id", flat=True)):
        if needed_as_source([backup_id]):
            continue
        with transaction.atomic():
            marked = deletion.mark_expired(schedule_id, storage_id, [backup_id], given_up=True)
            if not marked and not deletion.needed_by_restores([backup_id]):
                rows.filter(backup_id=backup_id).update(delete_after=None)


def _keep_unscheduled_copies() -> None:
    """Cancel the postponed deletions of backup copies whose schedule has been deleted.

    The retention policy that expired them is gone with the schedule.
    """
    schedules = Schedule.objects.filter(id=OuterRef("backup__schedule_id"))
    postponed = BackupCopy.objects.filter(~Exists(schedules), delete_after__isnull=False)
    postponed.filter(state=CopyState.GOOD).update(delete_after=None)


@transaction.atomic
def apply_policy_change(schedule: Schedule, old: StoragePolicies, new: StoragePolicies) -> None:
    """Postpone by TRASH_DAYS the deletion of copies that expire only under new retention policies.

    Pending deletions of copies that the new policies keep are cancelled. Call this in the transaction that
    changes the schedule.
    """
    mine = BackupJob.objects.filter(schedule_id=schedule.id, status=Status.COMPLETED)
    list(deletion.in_lock_order(mine).values_list("id"))  # Lock the backups so that none is pinned meanwhile.
    for storage_id in storage_ids_with_copies(schedule.id):
        _update_trash(schedule.id, storage_id, plan_retention(schedule.id, storage_id, new, previous=old))


def postpone_unpinned(backup: BackupJob) -> None:
    """Postpone by TRASH_DAYS the deletion of the copies that only a backup's pin or anomaly alert has kept.

    Call this in the transaction that unpins it or acknowledges the alert.
    """
    schedule = Schedule.objects.filter(id=backup.schedule_id).first() if backup.schedule_id else None
    if schedule is None or not settings.TRASH_DAYS:
        return
    try:
        expired = expired_copies(schedule)
    except CronError:  # Retention does not run with an unknown time zone.
        return
    storage_ids = [storage_id for backup_id, storage_id in expired if backup_id == backup.id]
    copies = candidate_copies(schedule.id).filter(backup_id=backup.id, storage_id__in=storage_ids)
    copies.update(delete_after=Now() + timedelta(days=settings.TRASH_DAYS))


def _expire_failed_runs(schedule: Schedule) -> int:
    with transaction.atomic():
        old = _failed_runs(schedule).filter(id__in=expired_failed_runs(schedule)[:MAX_FAILED_PER_PASS])
        return sum(deletion.mark_backup(backup) for backup in deletion.lock_backups(old, wait=False))


def expired_failed_runs(schedule: Schedule) -> list[UUID]:
    """Return the ids of a schedule's failed or cancelled runs, except the newest `keep_failed`.

    The list is empty if `keep_failed` is None. If the schedule has ping URLs, runs from the last hour are
    left out so that their pings can be sent.
    """
    if schedule.keep_failed is None:
        return []
    newest = _failed_runs(schedule).annotate(moment=deletion.retention_time()).order_by("-moment", "-id")
    old = list(newest.values_list("id", flat=True)[schedule.keep_failed :])
    if schedule.ping_success_url or schedule.ping_failure_url:
        past_ping_grace = BackupJob.objects.filter(id__in=old, completed_at__lt=Now() - PING_GRACE)
        return list(past_ping_grace.values_list("id", flat=True))
    return old


def _failed_runs(schedule: Schedule) -> QuerySet[BackupJob]:
    unfinished = QueuedJob.objects.filter(id=OuterRef("id"), status__in=IN_QUEUE)
    rows = BackupJob.objects.filter(schedule_id=schedule.id, status__in=[Status.FAILED, Status.CANCELLED])
    return rows.filter(~Exists(unfinished), trashed_at=None, pinned=False)


def _retention_error(schedule_id: UUID) -> str | None:
    stuck = schedule_copies(schedule_id).filter(
        Q(state__in=[CopyState.DELETING, CopyState.GOOD], next_attempt_at__isnull=False),
        not_lost(),
        error__isnull=False,
    )
    first = stuck.order_by("next_attempt_at").select_related("storage").first()
    if first is None:
        return None
    count = stuck.count()
    where = f"in {first.storage.name!r}"
    what = f"A copy {where}" if count == 1 else f"{count} copies, including one {where},"
    return f"{what} could not be deleted (pgbr will retry): {first.error}"
