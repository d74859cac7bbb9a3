"""A job's history row and timeline. Whoever updates them holds the lock on the job's queue row."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.db import connection
from django.db.models import OuterRef, Q, QuerySet, Subquery
from django.db.models.functions import Now

from jobs.metadata.sql import execute, sanitize_text
from jobs.models import QueuedJob, TimelineLine
from jobs.models.activity import TimelineEvent
from jobs.models.base import Queue
from jobs.models.history import HISTORY, Status, WritingRow
from jobs.queue import sql
from jobs.queue.job import QueueRow
from pgbr.postgres.client.quoted_values import mark_tool_log
from pgbr.util.private_text import hide

TARGET_CHANGED_WARNING = (
    "Some or all of its changes to the target may have been committed. Inspect the target first."
)
WITH_MESSAGES = (
    "log",
    "warnings",
    "progress",
    "repair",
    "recovery",
    "source_writes",
    "risks",
)  # history columns


def start(job: QueueRow) -> None:
    """Create the job's history row, or reset the existing one, with the status running."""
    execute(sql.START_HISTORY[job.queue], {"id": job.id})


def without_history(jobs: QuerySet[QueuedJob], *queues: str) -> QuerySet[QueuedJob]:
    """Return the jobs that no worker has started, which have no row in the history of `queues`.

    A scalar subquery forces one lookup per job. With NOT EXISTS and 10,000 queued jobs, the planner would
    scan an entire history of a million rows.
    """
    for queue in queues:
        begun: QuerySet[Any, Any] = HISTORY[queue].objects.filter(pk=OuterRef("pk")).values("pk")
        jobs = jobs.alias(**{f"{queue}_row": Subquery(begun)}).filter(**{f"{queue}_row": None})
    return jobs


def reset_to_pending(job: QueueRow) -> None:
    """Reset the job's history row to pending, if it has one."""
    rows = HISTORY[job.queue].objects.filter(id=job.id)
    rows.update(status=Status.PENDING, error=None, progress=None, completed_at=None, log="")
    if job.queue != "backup":  # See `start_history_sql`.
        rows = rows.filter(Q(landed_oid=None))
    rows.update(warnings=[])


def cancel(job: QueueRow, reason: str) -> None:
    """Mark a queued job's history row as cancelled, creating it if the job never started."""
    values = {"status": Status.CANCELLED, "error": sanitize_text(reason), "completed_at": Now()}
    if job.queue == Queue.BACKUP:
        values["pinned"] = False
    rows = HISTORY[job.queue].objects.filter(id=job.id)
    if not rows.update(**values):
        start(job)
        rows.update(**values, started_at=None)


def add_target_warning(job: QueueRow, reason: str) -> str:
    """Return `reason`, with a warning appended if any attempt may have changed the job's target."""
    model = HISTORY[job.queue]
    if issubclass(model, WritingRow) and model.objects.filter(pk=job.id).exclude(touched_at=None).exists():
        return f"{reason} {TARGET_CHANGED_WARNING}"
    return reason


def to_columns(job: QueueRow, values: Mapping[str, Any]) -> dict[str, Any]:
    """Convert field names and values of the job's history model to column names and SQL values."""
    found = {}
    for name, value in without_private_parts(values).items():
        field: Any = HISTORY[job.queue]._meta.get_field(name)
        found[str(field.column)] = field.get_db_prep_save(_sanitize_value(value), connection)
    return found


def without_private_parts(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return values for a history row without the row values that their messages quote.

    `jobs.runtime.private_details` keeps those for the users who may see them.
    """
    if "log" in values:
        values = {**values, "log": mark_tool_log(values["log"])}
    return {name: _hide_in(value) if name in WITH_MESSAGES else value for name, value in values.items()}


def _hide_in(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _hide_in(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_hide_in(item) for item in value]
    return hide(value) if isinstance(value, str) else value


def _sanitize_value(value: Any) -> Any:
    if isinstance(value, list):
        return [_sanitize_value(item) for item in value]
    return sanitize_text(value) if isinstance(value, str) else value


def record_event(
    job_id: UUID, event: TimelineEvent, *, attempt: int = 0, worker: str | None = None, detail: str = ""
) -> None:
    """Add an event to a job's timeline."""
    TimelineLine.objects.create(job_id=job_id, event=event, attempt=attempt, worker=worker, detail=detail)
