"""How a schedule does, for pages, metrics and notifications: two queries for any number of schedules.

Overdue is an enabled schedule whose time came more than five minutes ago and that nobody has looked at (no
worker ticks, or the row is broken), or whose run has waited in the queue for over an hour (no worker takes
it, or its turn does not come). A run that is being worked on is not overdue, however long it takes. What is
in the trash is no success to fall back on, but it does end a row of failures. Nor is a backup
that covers less than the schedule's current options ask for, such as a schema-only backup of a full schedule.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.db.models import Case, Count, Exists, OuterRef, Q, QuerySet, Subquery, Value, When
from django.db.models.functions import Coalesce, JSONObject, Left, Now

from jobs.models import BackupCopy, BackupJob, QueuedJob, RestoreJob
from jobs.models.history import Proof, Status
from jobs.models.queue import QueueStatus
from jobs.models.selection import has_data, is_full
from jobs.models.storage import CopyState
from schedules.firing import GRACE
from schedules.models import Schedule

LONGEST_WAIT = timedelta(hours=1)
LAGGING = timedelta(minutes=15)
LONGEST_ERROR = 400  # characters
FACTS = (
    "id", "enabled", "next_run_at", "broken", "newest_status", "success_at", "success_id", "failures",
    "is_active", "is_waiting", "waits_long", "is_past", "retention_error", "failed_drill",
)  # fmt: skip
_BEFORE_ALL = Value(datetime(1970, 1, 1, tzinfo=UTC))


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
class Health:
    """`failures`: failed runs since the last one that succeeded; cancelled ones count neither way.
    `last_status`: of the run that ended last, as people see it, or waiting or running; "" before the first.
    `copies_lagging`: copies to further storages that failed, or are not there 15 minutes after the backup."""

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

    @property
    def has_problems(self) -> bool:
        in_runs = self.broken or self.overdue or self.failures
        return bool(in_runs or self.copies_lagging or self.retention_error or self.failed_drill)

    @property
    def is_healthy(self) -> bool:
        """On, without problems, and there is a good backup of it."""
        return self.enabled and self.last_success is not None and not self.has_problems


def health(schedules: QuerySet[Schedule]) -> dict[UUID, Health]:
    """By the schedule's id, of all in the query set."""
    lagging = _lagging(schedules)
    return {row["id"]: _health(row, lagging.get(row["id"], 0)) for row in _facts(schedules).values(*FACTS)}


def troubled(schedules: QuerySet[Schedule]) -> list[tuple[Schedule, Health]]:
    """Those that have problems. Of thousands that is much quicker than the health of all: of most, only the
    run that ended last is looked at."""
    lagging = _lagging(schedules)
    waiting = QueuedJob.objects.filter(
        status=QueueStatus.PENDING, schedule_id__isnull=False, created_at__lt=Now() - LONGEST_WAIT
    )
    overdue = Q(is_past=True) | Q(pk__in=waiting.values("schedule_id"))
    rows = _facts(schedules).filter(
        Q(broken__gt="")
        | Q(retention_error__gt="")
        | Q(overdue, enabled=True)
        | Q(pk__in=list(lagging))
        | Q(failures__gt=0)
        | Q(failed_drill__has_key="id")
    )
    return [(row, _health(vars(row), lagging.get(row.pk, 0))) for row in rows]


def _health(row: Mapping[str, Any], copies_lagging: int) -> Health:
    status = row["newest_status"] or ""
    if row["is_active"]:
        status = Status.RUNNING.value
    elif row["is_waiting"]:
        status = Status.PENDING.value
    return Health(
        last_success=row["success_at"],
        last_success_id=row["success_id"],
        failures=row["failures"],
        last_status=status,
        next_run_at=row["next_run_at"],
        overdue=row["enabled"] and (row["is_past"] or row["waits_long"]),
        running=row["is_active"],
        copies_lagging=copies_lagging,
        broken=row["broken"],
        enabled=row["enabled"],
        retention_error=row["retention_error"],
        failed_drill=_failed_drill(row["failed_drill"]),
    )


def _failed_drill(found: Mapping[str, Any] | None) -> FailedDrill | None:
    if found is None:
        return None
    return FailedDrill(
        id=UUID(found["id"]),
        backup_id=UUID(found["backup_id"]) if found["backup_id"] else None,
        at=datetime.fromisoformat(found["at"]),
        error=found["error"] or "No reason was recorded.",
        backup_failed=found["proof"] == Proof.FAILED,
    )


def _facts(schedules: QuerySet[Schedule]) -> QuerySet[Any]:
    ended = BackupJob.objects.filter(schedule_id=OuterRef("id"), completed_at__isnull=False)
    runs = ended.order_by("-completed_at")
    good = runs.filter(status=Status.COMPLETED)
    at_hand = good.filter(trashed_at__isnull=True)
    queued = QueuedJob.objects.filter(schedule_id=OuterRef("id"))
    waiting = queued.filter(status=QueueStatus.PENDING)
    good_since = Coalesce(Subquery(good.values("completed_at")[:1]), _BEFORE_ALL)
    return schedules.alias(good_since=good_since).annotate(
        newest_status=Subquery(runs.values("status")[:1]),
        success_at=_newest_in_scope(at_hand, "completed_at"),
        success_id=_newest_in_scope(at_hand, "id"),
        failed_drill=_unresolved_drill(),
        failures=Case(  # most have ended well, or not run yet: spares the counting
            When(
                newest_status__in=[Status.FAILED, Status.CANCELLED],
                then=_failed(runs.filter(completed_at__gt=OuterRef("good_since"))),
            ),
            default=0,
        ),
        is_active=Exists(queued.filter(status=QueueStatus.ACTIVE)),
        is_waiting=Exists(waiting),
        waits_long=Exists(waiting.filter(created_at__lt=Now() - LONGEST_WAIT)),
        is_past=Coalesce(Q(next_run_at__lt=Now() - GRACE), False),
    )


def _newest_in_scope(backups: QuerySet[BackupJob], column: str) -> Case:
    """Select a column of the newest backup that covers as much as the schedule's own options do."""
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
        proof__in=[Proof.PROVEN, Proof.PARTLY],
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
        error=Left("error", LONGEST_ERROR),
        proof="proof",
    )
    failure = Case(When(~Exists(passed_later), status=Status.FAILED, then=columns))
    last = finished.order_by("-created_at").values(failure=failure)[:1]
    wants_drills = Q(drill_every__isnull=False) | Q(drill_days__isnull=False)
    return Case(When(wants_drills, then=Subquery(last)))


def _lagging(schedules: QuerySet[Schedule]) -> dict[UUID, int]:
    """How many copies of each, from the few that are not there: not looked through once a schedule."""
    late = Q(error__isnull=False) | Q(created_at__lt=Now() - LAGGING)
    copies = BackupCopy.objects.filter(
        late,
        state__in=[CopyState.WRITING, CopyState.FAILED],
        backup__schedule_id__in=schedules.values("id"),
        backup__status=Status.COMPLETED,
        backup__trashed_at__isnull=True,
    )
    counted = copies.order_by().values("backup__schedule_id").annotate(number=Count("*"))
    return {row["backup__schedule_id"]: row["number"] for row in counted if row["backup__schedule_id"]}


def _failed(runs: QuerySet[Any]) -> Coalesce:
    """How many of one schedule's. What failed is told apart from what was cancelled in these few rows: as a
    condition it would lead through all that ever failed, once a schedule."""
    failed = Count("id", filter=Q(status=Status.FAILED))
    return Coalesce(
        Subquery(runs.order_by().values("schedule_id").annotate(number=failed).values("number")), 0
    )
