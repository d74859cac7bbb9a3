"""Recently finished jobs, for the Overview."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.db.models import QuerySet

from dashboard.home.current_jobs import JOB_MODELS, JobLine, job_lines, large_columns
from jobs.models import BackupJob, HistoryRow
from jobs.models.history import Status
from jobs.services import visible_to

MAX_RECENT = 10


def recent_results(user: User) -> list[JobLine]:
    """Return recently finished backups, restores and migrations, newest first.

    Uses one query per kind of job.
    """
    rows: list[HistoryRow] = []
    for model in JOB_MODELS:
        rows += _finished_jobs(user, model)
    rows.sort(key=lambda row: row.completed_at or row.created_at, reverse=True)
    return job_lines(rows[:MAX_RECENT], user)


def _finished_jobs(user: User, model: type[HistoryRow]) -> QuerySet[HistoryRow]:
    """Return the most recently created jobs of one kind that have finished.

    Jobs are selected by creation time, so an older long-running job is left out even if it finished later.
    """
    ended = [Status.COMPLETED, Status.FAILED, Status.CANCELLED]
    kept = {"trashed_at": None} if model is BackupJob else {}
    rows = visible_to(user, model._default_manager.filter(status__in=ended, **kept))
    return rows.select_related("user").defer(*large_columns(model)).order_by("-created_at")[:MAX_RECENT]
