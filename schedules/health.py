"""Schedule health for pages, metrics and notifications, in two queries for any number of them.

An enabled schedule is overdue in two cases. Either it was due more than five minutes ago and has not been
processed (no worker is ticking, or the schedule is broken), or its run has been queued for over an hour (no
worker takes it, or other jobs come first). A running backup is never overdue, however long it takes.

A backup in the trash does not count as the last success, but it does end a series of failures. The same
applies to a backup with no surviving copy, and to one that covers less than the schedule's current options,
such as a schema-only backup of a full schedule.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.db.models import Case, Count, Exists, OuterRef, Q, QuerySet, Subquery, Value, When
from django.db.models.functions import Coalesce, JSONObject, Left, Now

from jobs.catalog.compiled_columns import compiled_columns
from jobs.catalog.usable_copies import not_lost, only_in, uncounted_storages
from jobs.models import BackupCopy, BackupJob, QueuedJob, RestoreJob
from jobs.models.history import DrillOutcome, Status
from jobs.models.queue import QueueStatus
from jobs.models.scope_queries import has_data, is_full
from jobs.models.storage import CopyState
from jobs.queue.job import RERUN_KEY
from schedules.models import Schedule
from schedules.tick import MISSED_AFTER

MAX_QUEUE_WAIT = timedelta(hours=1)
MAX_COPY_LAG = timedelta(minutes=15)
MAX_ERROR_CHARS = 400
HEALTH_COLUMNS = (
    "id", "enabled", "next_run_at", "broken", "newest_status", "success_at", "success_id", "failures",
    "is_active", "is_queued", "queued_too_long", "is_past_due", "retention_error", "failed_drill",
    "refresh_error",
)  # fmt: skip
_EPOCH = Value(datetime(1970, 1, 1, tzinfo=UTC))


@dataclass(frozen=True)
class FailedDrill:
    """A scheduled drill that failed. `backup_failed` is false if the drill could not test the backup."""

    id: UUID
    backup_id: UUID | None
    at: datetime
    error: str
    backup_failed: bool

    @property
    def label(self) -> str:
        return "drill failed" if self.backup_failed else "drill could not run"


@dataclass(frozen=True)
class ScheduleHealth:
    """The health of one schedule.

    - `failures`: failed runs since the last success. Cancelled runs are ignored.
    - `last_status`: running or pending if a run is, otherwise the status of the last finished run, or ""
      before the first.
    - `copies_lagging`: copies to additional storages that failed or are still missing 15 minutes after the
      backup.
    - `refresh_error`: why the last refresh failed, if it did.
    """

    last_success: datetime | None
    last_success_id: UUID | None
    failures: int
    last_status: str
    next_run_at: datetime | None
    overdue: bool
    running: bool
    copies_lagging: int
    broken: str | None
    enabled: bool = True
    retention_error: str | None = None
    failed_drill: FailedDrill | None = None
    refresh_error: str | None = None

    @property
    def has_problems(self) -> bool:
        run_problems = self.broken or self.overdue or self.failures or self.refresh_error
        return bool(run_problems or self.copies_lagging or self.retention_error or self.failed_drill)

    @property
    def is_healthy(self) -> bool:
        """Return whether the schedule is enabled, has a good backup and has no problems."""
        return self.enabled and self.last_success is not None and not self.has_problems


def health_by_schedule(schedules: QuerySet[Schedule]) -> dict[UUID, ScheduleHealth]:
    """Return the health of every schedule in the queryset, by id."""
    lagging = _count_lagging(schedules)
    return {
        row["id"]: _health_from_row(row, lagging.get(row["id"], 0))
        for row in _annotate_health(schedules).values(*HEALTH_COLUMNS)
    }


def schedules_with_problems(schedules: QuerySet[Schedule]) -> list[tuple[Schedule, ScheduleHealth]]:
    """Return the schedules that have problems, each with its health.

    For thousands of schedules this is much faster than `health_by_schedule`, because for most of them only
    the last finished run is read.
    """
    lagging = _count_lagging(schedules)
    pending = _queued_too_long().filter(schedule_id__isnull=False)
    overdue = Q(is_past_due=True) | Q(pk__in=pending.values("schedule_id"))
    rows = _annotate_health(schedules).filter(
        Q(broken__gt="")
        | Q(retention_error__gt="")
        | Q(overdue, enabled=True)
        | Q(pk__in=list(lagging))
        | Q(failures__gt=0)
        | Q(failed_drill__has_key="id")
        | Q(refresh_error__isnull=False)
    )
    return [(row, _health_from_row(vars(row), lagging.get(row.pk, 0))) for row in rows]


def _queued_too_long() -> QuerySet[QueuedJob]:
    """Return the jobs queued for over MAX_QUEUE_WAIT. A re-run's wait begins when it is due."""
    cutoff = Now() - MAX_QUEUE_WAIT
    pending = QueuedJob.objects.filter(status=QueueStatus.PENDING, created_at__lt=cutoff)
    return pending.exclude(payload__has_key=RERUN_KEY, slot__gte=cutoff)


def _health_from_row(row: Mapping[str, Any], copies_lagging: int) -> ScheduleHealth:
    status = row["newest_status"] or ""
    if row["is_active"]:
        status = Status.RUNNING.value
    elif row["is_queued"]:
        status = Status.PENDING.value
    return ScheduleHealth(
        last_success=row["success_at"],
        last_success_id=row["success_id"],
        failures=row["failures"],
        last_status=status,
        next_run_at=row["next_run_at"],
        overdue=row["enabled"] and (row["is_past_due"] or row["queued_too_long"]),
        running=row["is_active"],
        copies_lagging=copies_lagging,
        broken=row["broken"],
        enabled=row["enabled"],
        retention_error=row["retention_error"],
        failed_drill=_parse_failed_drill(row["failed_drill"]),
        refresh_error=row["refresh_error"],
    )


def _parse_failed_drill(found: Mapping[str, Any] | None) -> FailedDrill | None:
    if found is None:
        return None
    return FailedDrill(
        id=UUID(found["id"]),
        backup_id=UUID(found["backup_id"]) if found["backup_id"] else None,
        at=datetime.fromisoformat(found["at"]),
        error=found["error"] or "No reason was recorded.",
        backup_failed=found["proof"] == DrillOutcome.FAILED,
    )


def _annotate_health(schedules: QuerySet[Schedule]) -> QuerySet[Any]:
    return schedules.annotate(**_health_columns())


@compiled_columns(Schedule)
def _health_columns() -> dict[str, Any]:
    ended = BackupJob.objects.filter(schedule_id=OuterRef("id"), completed_at__isnull=False)
    runs = ended.order_by("-completed_at")
    good = runs.filter(status=Status.COMPLETED)
    untrashed = good.filter(~only_in(uncounted_storages()), trashed_at__isnull=True)
    queued = QueuedJob.objects.filter(schedule_id=OuterRef("id"))
    pending = queued.filter(status=QueueStatus.PENDING)
    good_since = Coalesce(Subquery(good.values("completed_at")[:1]), _EPOCH)
    failed_refresh = RestoreJob.objects.filter(id=OuterRef("refresh_id"), status=Status.FAILED)
    return {
        "good_since": good_since,
        "newest_status": Subquery(runs.values("status")[:1]),
        "success_at": _newest_in_scope(untrashed, "completed_at"),
        "success_id": _newest_in_scope(untrashed, "id"),
        "failed_drill": _unresolved_drill(),
        "refresh_error": Case(When(refresh_id__isnull=False, then=Subquery(failed_refresh.values("error")))),
        "failures": Case(  # Skip the count in the usual case: the last run succeeded, or there is none.
            When(
                newest_status__in=[Status.FAILED, Status.CANCELLED],
                then=_count_failed(runs.filter(completed_at__gt=OuterRef("good_since"))),
            ),
            default=0,
        ),
        "is_active": Exists(queued.filter(status=QueueStatus.ACTIVE)),
        "is_queued": Exists(pending),
        "queued_too_long": Exists(_queued_too_long().filter(schedule_id=OuterRef("id"))),
        "is_past_due": Coalesce(Q(next_run_at__lt=Now() - MISSED_AFTER), False),
    }


def _newest_in_scope(backups: QuerySet[BackupJob], column: str) -> Case:
    """Return an SQL expression for a column of a schedule's newest backup of sufficient scope.

    A backup counts if it covers as much as the schedule's dump options do. For example, a schema-only backup
    does not count for a schedule of full backups.
    """
    narrower = (
        When(condition, then=Subquery(backups.filter(condition).values(column)[:1]))
        for condition in (is_full(), has_data())
    )
    return Case(*narrower, default=Subquery(backups.values(column)[:1]))


def _unresolved_drill() -> Case:
    """Select the schedule's last finished drill as JSON if it failed, otherwise NULL.

    A later drill that passes for the same or a newer backup resolves the failure, even a manual one.
    """
    passed_later = BackupJob.objects.filter(
        schedule_id=OuterRef(OuterRef("id")),
        completed_at__gte=OuterRef("backup_at"),
        proof__in=[DrillOutcome.PASSED, DrillOutcome.WITH_GAPS],
        proof_at__gt=OuterRef("completed_at"),
    )
    finished = RestoreJob.objects.filter(
        Q(id=OuterRef("drill_id")) | Q(id=OuterRef("previous_drill_id")),
        status__in=[Status.COMPLETED, Status.FAILED],
    ).annotate(backup_at=Coalesce("backup__completed_at", "created_at"))
    columns = JSONObject(
        id="id",
        backup_id="backup_id",
        at=Coalesce("completed_at", "created_at"),
        error=Left("error", MAX_ERROR_CHARS),
        proof="proof",
    )
    failure = Case(When(~Exists(passed_later), status=Status.FAILED, then=columns))
    last = finished.order_by("-created_at").values(failure=failure)[:1]
    wants_drills = Q(drill_every__isnull=False) | Q(drill_days__isnull=False)
    return Case(When(wants_drills, then=Subquery(last)))


def lagging_copies() -> QuerySet[BackupCopy]:
    """Return the copies of good backups that have failed or are still missing after MAX_COPY_LAG."""
    return BackupCopy.objects.filter(
        Q(error__isnull=False) | Q(created_at__lt=Now() - MAX_COPY_LAG),
        not_lost(),
        state__in=[CopyState.WRITING, CopyState.FAILED],
        backup__status=Status.COMPLETED,
        backup__trashed_at__isnull=True,
    )


def _count_lagging(schedules: QuerySet[Schedule]) -> dict[UUID, int]:
    """Count lagging copies by schedule id, in one pass over the few unfinished copies."""
    copies = lagging_copies().filter(backup__schedule_id__in=schedules.values("id"))
    counted = copies.order_by().values("backup__schedule_id").annotate(number=Count("*"))
    return {row["backup__schedule_id"]: row["number"] for row in counted if row["backup__schedule_id"]}


def _count_failed(runs: QuerySet[Any]) -> Coalesce:
    """Return an SQL expression that counts the failed runs among one schedule's `runs`.

    The status is tested in the aggregate, over these few rows. In the WHERE clause, it would make PostgreSQL
    scan every failed backup once per schedule.
    """
    failed = Count("id", filter=Q(status=Status.FAILED))
    return Coalesce(
        Subquery(runs.order_by().values("schedule_id").annotate(number=failed).values("number")), 0
    )
