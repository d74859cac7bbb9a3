"""Running and queued jobs and upcoming scheduled runs, for the Overview."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.urls import reverse

from jobs.models import BackupJob, HistoryRow, MigrationJob, QueuedJob, RestoreJob
from jobs.recording import between, kind_of
from jobs.services import visible_to
from jobs.summaries import subject_of_row
from schedules.models import Schedule

MODELS: tuple[type[HistoryRow], ...] = (BackupJob, RestoreJob, MigrationJob)
RUNNING, WAITING, NEXT = 12, 8, 3


@dataclass(frozen=True)
class Line:
    """A backup, restore or migration as listed on the Overview.

    `owner` is empty for the viewer's own jobs.
    """

    row: HistoryRow
    owner: str = ""

    @property
    def name(self) -> str:
        name = subject_of_row(self.row).name
        return between(self.row.source_database_name, name) if isinstance(self.row, MigrationJob) else name

    @property
    def kind(self) -> str:
        return kind_of(self.row)

    @property
    def url(self) -> str:
        return reverse(f"admin:jobs_{self.row._meta.model_name}_change", args=[self.row.pk])


def now(user: User) -> dict[str, Any]:
    """Return the template context of the Overview's "now" region.

    Uses seven queries, and one more for a superuser to check whether other users exist, because their jobs
    send no events to this page.
    """
    jobs = visible_to(user, QueuedJob.objects.all())
    running = _running(user)
    waiting = list(_waiting(jobs))
    return {
        "running": jobs.filter(status="active").count(),
        "waiting": jobs.filter(status="pending").count(),
        "running_jobs": running[:RUNNING],
        "waiting_jobs": waiting,
        "next_runs": _next(user),
        "of_others": user.is_superuser and User.objects.exclude(pk=user.pk).exists(),
    }


def _running(user: User) -> list[Line]:
    """Return the running jobs of all three queues, longest running first."""
    rows: list[HistoryRow] = []
    for model in MODELS:
        mine = visible_to(user, model._default_manager.filter(status="running"))
        rows += mine.select_related("user").defer(*heavy(model)).order_by("created_at")[:RUNNING]
    return lines(sorted(rows, key=lambda row: row.started_at or row.created_at), user)


def _waiting(jobs: QuerySet[QueuedJob]) -> QuerySet[QueuedJob]:
    pending = jobs.filter(status="pending").select_related("user")
    return pending.order_by("run_at", "created_at")[:WAITING]


def _next(user: User) -> QuerySet[Schedule]:
    due = Schedule.objects.filter(enabled=True, broken=None, next_run_at__isnull=False)
    return visible_to(user, due).select_related("database").order_by("next_run_at")[:NEXT]


def lines(rows: list[HistoryRow], user: User) -> list[Line]:
    return [Line(row, "" if row.user_id == user.pk else row.user.get_username()) for row in rows]


def heavy(model: type[HistoryRow]) -> list[str]:
    """Return the large columns that list queries should defer."""
    return ["log", "manifest"] if model is BackupJob else ["log"]
