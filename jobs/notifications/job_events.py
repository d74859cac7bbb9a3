"""Notification events for finished jobs, and for running ones that block other sessions.

They are read from the queue, which keeps finished jobs for a week even if their history is deleted.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID, uuid5

from django.db.models import OuterRef, Q, QuerySet, Subquery
from django.utils import timezone

from jobs.access.audit import payload_name
from jobs.kinds import UNRESTRICTED
from jobs.models import BackupJob, HistoryRow, MigrationJob, NotificationTarget, QueuedJob
from jobs.models.base import Queue
from jobs.models.history import HISTORY, DrillOutcome, Status
from jobs.models.notification import EventKind
from jobs.models.queue import QueueStatus
from jobs.models.unfinished import UNFINISHED
from jobs.notifications.event_routing import Event, active_targets, enqueue_events
from jobs.notifications.message import Message
from jobs.runtime.progress_state import cancel_advice
from jobs.runtime.summaries import format_problems, shorten_error, subject_of, warnings_of
from pgbr.util.text import valid_uuids

MAX_NAME_LENGTH = 250
MAX_ERROR_LENGTH = 1000  # characters of an error or warning included in a message
MAX_WARNINGS = 20
CONTINUED = "\nThe job's page has the rest."
COLUMNS = (
    "kind", "status", "started_at", "error", "size", "warnings", "failed_statements", "risks", "proof",
    "rerun_at",
)  # fmt: skip


def job_events(jobs: Sequence[QueuedJob], schedule_names: Mapping[UUID | None, str]) -> Iterator[Event]:
    """Yield the events of jobs from `finished_jobs`."""
    rows = _history_rows(jobs)
    for job in jobs:
        yield from _events(job, rows.get(job.id), schedule_names.get(job.schedule_id))


def enqueue_blocking_event(job_id: UUID, detail: str) -> None:
    """Enqueue the notification that a running job keeps other sessions waiting, at most once per job."""
    job = QueuedJob.objects.get(id=job_id)
    fields = _message_fields(job, None, None)
    # The field `job` stays empty, so that a webhook's receiver does not take the job for failed.
    message = Message(
        title=f"{_describe_job(job)} is blocking other sessions",
        detail=f"{detail}\n{cancel_advice(job_id)}",
        path=fields["path"],
        database=fields["database"],
    )
    key = uuid5(job_id, "blocking")
    event = Event(key, key, EventKind.FAILED, timezone.now(), job.user_id, message, _related_ids(job))
    enqueue_events([event], active_targets())


def finished_jobs(since: datetime, targets: Sequence[NotificationTarget]) -> QuerySet[Any]:
    """Return the jobs that finished after `since` and may concern `targets`.

    Each is annotated with `last_success`, the previous successful backup of its schedule. Failures that
    follow the same successful backup belong to one problem.
    """
    runs = BackupJob.objects.filter(schedule_id=OuterRef("schedule_id"), status=Status.COMPLETED)
    successful = runs.filter(completed_at__lt=OuterRef("completed_at"))
    before = successful.exclude(id=OuterRef("id")).order_by("-completed_at").values("id")[:1]
    found = QueuedJob.objects.filter(
        Q(user__in={target.user_id for target in targets}) | ~Q(kind__in=UNRESTRICTED),
        completed_at__gt=since,
        status__in=[QueueStatus.COMPLETED, QueueStatus.FAILED],
    )
    if not any(EventKind.SUCCESS in target.kinds for target in targets):
        may_be_unfinished = ~Q(queue=Queue.BACKUP)
        found = found.filter(Q(status=QueueStatus.FAILED) | Q(schedule_id__isnull=False) | may_be_unfinished)
    return found.annotate(last_success=Subquery(before)).order_by("completed_at")


def _history_rows(jobs: Sequence[QueuedJob]) -> dict[UUID, HistoryRow]:
    """Return the jobs' history rows, unless they were deleted."""
    rows: dict[UUID, HistoryRow] = {}
    for queue, model in HISTORY.items():
        if ids := [job.id for job in jobs if job.queue == queue]:
            needed = [name for name in COLUMNS if hasattr(model, name)]
            rows |= model._base_manager.only(*needed).in_bulk(ids)  # A run may have expired already.
    return rows


def _events(job: Any, row: HistoryRow | None, schedule: str | None) -> Iterator[Event]:
    """Yield the notification events for a finished job: failure, recovery or success.

    A successful scheduled run resolves its schedule's problem. If there was no problem, it is reported as a
    success instead. Damage that nobody accepted is reported as a failure.
    """
    thread = uuid5(job.schedule_id, str(job.last_success)) if job.schedule_id else job.id
    facts = _message_fields(job, row, schedule)
    about = _related_ids(job)
    owner = None if job.kind.pitr else job.user_id  # Only superusers may know about PITR.

    def event(kind: EventKind, thread: UUID, title: str) -> Event:
        message = Message(**facts, title=title)
        return Event(job.id, thread, kind, job.completed_at, owner, message, about)

    description = _describe_job(job)
    if job.status == QueueStatus.FAILED:
        sequel = " and will run again" if facts["rerun_at"] else ""
        yield event(EventKind.FAILED, thread, f"{description} failed{sequel}")
        return
    if row and row.needs_attention:
        yield event(EventKind.FAILED, thread, f"{description} is unfinished")
        return
    if job.schedule_id:
        yield event(EventKind.RECOVERED, thread, f"{description} succeeded again")
    if job.kind.reports_success:
        yield event(EventKind.SUCCESS, job.id, f"{description} completed{_caveat(facts)}")


def _caveat(facts: dict[str, Any]) -> str:
    """Return a notification title's suffix for an unfinished job or a drill with gaps, or ""."""
    if facts["failed_statements"]:
        return f" with {format_problems(facts['failed_statements'], 0)}"
    if facts["unfinished"]:
        return ", but is unfinished"
    return " with gaps" if facts["proof"] == DrillOutcome.WITH_GAPS else ""


def _describe_job(job: Any) -> str:
    subject = subject_of(job)
    kind, name = subject.kind, subject.full_name[:MAX_NAME_LENGTH] or "a database"
    if kind.queue == Queue.MIGRATION:
        return f"The {kind.label} {name}"
    scope = f" ({subject.scope.label})" if subject.scope and not (subject.scope.is_full or kind.pitr) else ""
    return f"The {kind.label} {kind.preposition} {name}{scope}"


def _message_fields(job: Any, row: HistoryRow | None, schedule: str | None) -> dict[str, Any]:
    subject = subject_of(job)
    fields: dict[str, Any] = {
        "detail": "",
        "path": f"/admin/jobs/{job.queue}job/{job.id}/change/",
        "queue": job.queue,
        "job": str(job.id),
        "database": payload_name(job.queue, job.payload)[:MAX_NAME_LENGTH] or None,
        "schedule": schedule,
        "kind": subject.kind.name,
        "target_database": subject.target[:MAX_NAME_LENGTH] if subject.target else None,
    }
    if job.status == QueueStatus.FAILED:
        recorded_error = row.error if row else None
        fields["detail"] = shorten_error(str(recorded_error or job.last_error or ""), MAX_ERROR_LENGTH)
    elif row and row.unfinished:
        fields["detail"] = "\n".join(
            _shorten(risk.text) for risk in row.found_risks if risk.effect == UNFINISHED
        )
    if subject.scope:
        fields.update(subject.scope.as_dict())
    return fields | _history_fields(job, row)


def _history_fields(job: Any, row: HistoryRow | None) -> dict[str, Any]:
    """Return the fields that come from the job's history row. They are empty if it has none."""
    fields: dict[str, Any] = {
        "size": None,
        "duration": None,
        "failed_statements": None,
        "unfinished": False,
        "warnings": [],
        "proof": None,
        "rerun_at": None,
    }
    if row is None:
        return fields
    if isinstance(row, BackupJob | MigrationJob):
        fields["size"] = row.size
    if row.started_at:
        fields["duration"] = round((job.completed_at - row.started_at).total_seconds(), 1)
    fields["failed_statements"] = getattr(row, "failed_statements", None)
    fields["unfinished"] = row.unfinished
    fields["risks"] = [risk.as_dict() for risk in row.found_risks]
    fields["warnings"] = [_shorten(warning) for warning in warnings_of(row)[:MAX_WARNINGS]]
    if job.queue == Queue.RESTORE:
        fields["proof"] = getattr(row, "proof", None)
    if isinstance(row, BackupJob) and row.rerun_at:
        fields["rerun_at"] = row.rerun_at.isoformat()
    return fields


def _shorten(warning: str) -> str:
    """Shorten a warning at the end of a line if it has several, so that no statement is cut in two."""
    whole_lines = warning[: MAX_ERROR_LENGTH - len(CONTINUED)].rpartition("\n")[0]
    if len(warning) > MAX_ERROR_LENGTH and whole_lines:
        return whole_lines + CONTINUED
    return warning[:MAX_ERROR_LENGTH]


def _related_ids(job: Any) -> frozenset[UUID]:
    """Return the ids of the job's schedule and databases, ignoring invalid payload values.

    For a migration or a refresh, both the source and the target are included.
    """
    payload = job.payload if isinstance(job.payload, dict) else {}
    names = ("database_id", "source_database_id", "target_database_id", "schedule_id")
    return frozenset(valid_uuids([job.schedule_id, *map(payload.get, names)]))
