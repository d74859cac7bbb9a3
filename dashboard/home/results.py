"""Recently finished jobs, for the Overview."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.db.models import QuerySet

from dashboard.home.now import MODELS, Line, heavy, lines
from jobs.models import BackupJob, HistoryRow
from jobs.models.history import Status
from jobs.services import visible_to

LATEST = 10


def latest(user: User) -> list[Line]:
    """Return recently finished backups, restores and migrations, newest first.

    Uses one query per kind of job.
    """
    rows: list[HistoryRow] = []
    for model in MODELS:
        rows += _ended(user, model)
    rows.sort(key=lambda row: row.completed_at or row.created_at, reverse=True)
    return lines(rows[:LATEST], user)


def _ended(user: User, model: type[HistoryRow]) -> QuerySet[HistoryRow]:
    """Return the most recently created jobs of one kind that have finished.

    Jobs are selected by creation time, so an older long-running job is left out even if it finished later.
    """
    ended = [Status.COMPLETED, Status.FAILED, Status.CANCELLED]
    kept = {"trashed_at": None} if model is BackupJob else {}
    rows = visible_to(user, model._default_manager.filter(status__in=ended, **kept))
    return rows.select_related("user").defer(*heavy(model)).order_by("-created_at")[:LATEST]
