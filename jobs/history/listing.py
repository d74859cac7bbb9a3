"""Lookup of jobs for commands and the API, from the history or, before they start, the queue."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Q, QuerySet

from jobs.access.roles import visible_to
from jobs.backup.notes import password_note, standby_note
from jobs.catalog import trash
from jobs.catalog.expiry import KeepOptions
from jobs.catalog.open_alerts import OpenAlerts
from jobs.errors import NotFound
from jobs.history.feed.filters import EXPIRED
from jobs.models import BackupJob, HistoryRow, QueuedJob
from jobs.models.base import Queue
from jobs.models.history import HISTORY, UNEXPIRED, Status
from jobs.models.queue import QueueStatus
from jobs.models.records import RepairRecord
from jobs.models.storage import CopyState
from jobs.models.unfinished import UNFINISHED, UNFINISHED_ROWS
from jobs.queue.history import without_history
from jobs.risks.found import FoundRisk
from jobs.runtime.summaries import JobSubject, format_problems, subject_of, warnings_of
from pgbr.invocation import command
from pgbr.storage.object_names import ENCRYPTED_SUFFIX
from pgbr.util.text import iso_time

IN_QUEUE_STATUSES = {
    QueueStatus.PENDING.value: Status.PENDING.value,
    QueueStatus.ACTIVE.value: Status.RUNNING.value,
}
JSON_FIELDS = (
    "id", "queue", "status", "database", "size", "sha256", "storage_key", "error",
    "created_at", "started_at", "completed_at", "failed_statements", "proof", "label", "pinned", "expires_at",
    "kept_name", "undone_at", "recovery", "expired_at", "repair", "source_writes", "switched_at",
    "unfinished",
)  # fmt: skip


@dataclass(frozen=True)
class JobView:
    """A job of any queue, prepared for display.

    `status` is a `jobs.models.history.Status` value, and `size` is in bytes. For a pending job,
    `error` says why it is waiting: for its turn on a server, or for a retry. `proof` is the result of a
    drill (a test restore), and `alarm` holds a backup's anomaly alerts. `expires_at` is set once a backup
    has completed, and `expired_at` once only its record remains.
    """

    id: UUID
    status: str
    subject: JobSubject
    created_at: datetime
    size: int | None = None
    sha256: str | None = None
    storage_key: str | None = None
    error: str | None = None
    started_at: datetime | None = None
    completed_at: datetime | None = None
    progress: Mapping[str, Any] = field(default_factory=dict)
    warnings: Sequence[str] = ()
    kept_name: str | None = None  # The previous database, while it still exists.
    undone_at: datetime | None = None
    proof: str | None = None
    alarm: Sequence[str] = ()
    failed_statements: int = 0
    found_risks: Sequence[FoundRisk] = ()
    unfinished: bool = False  # See `jobs.models.unfinished`.
    needs_attention: bool = False
    label: str = ""
    pinned: bool = False
    expires_at: datetime | None = None
    expired_at: datetime | None = None
    recovery: Mapping[str, Any] | None = None  # See `jobs.models.records`.
    repair: Mapping[str, Any] | None = None
    source_writes: Mapping[str, Any] | None = None  # See `jobs.migrate.writes`.
    switched_at: datetime | None = None
    notes: Sequence[str] = ()  # Only `find_job` sets these, because lists do not load manifests.

    @property
    def repair_record(self) -> RepairRecord:
        return RepairRecord.read(self.repair)

    @property
    def queue(self) -> str:
        return self.subject.kind.queue

    @property
    def database(self) -> str:
        return self.subject.connection

    @property
    def problems(self) -> str:
        return format_problems(self.failed_statements, len(self.warnings))

    @property
    def ended(self) -> bool:
        return self.status not in (Status.PENDING, Status.RUNNING)

    @property
    def is_pending(self) -> bool:
        return self.status == Status.PENDING

    def as_dict(self) -> dict[str, Any]:
        """Return the job as a dict for a command's JSON output, with times as ISO 8601 in UTC.

        It contains `JSON_FIELDS`, the job's kind, target database, scope, warnings and risks.
        """
        scope = self.subject.scope
        values = {name: getattr(self, name) for name in JSON_FIELDS}
        values |= {"kind": self.subject.kind.name, "target_database": self.subject.target}
        values |= scope.as_dict() if scope else {"scope": None, "selection": [], "omissions": []}
        values["warnings"] = list(self.warnings)
        values["risks"] = [risk.as_dict() for risk in self.found_risks]
        return {
            name: value.isoformat() if isinstance(value, datetime) else value
            for name, value in values.items()
        } | {"id": str(self.id)}


def find_job(user: User, job_id: UUID, *, whole: bool = False) -> JobView:
    """Return the current state of a job. Raise `NotFound` unless it exists and the user may see it.

    With `whole`, its error and warnings quote row values if the user may see them. That is never for JSON.
    """
    # Query the queue first, so that a job that starts and ends between the two queries is found in the
    # history.
    queued = visible_to(user, QueuedJob.objects.filter(id=job_id, status__in=IN_QUEUE_STATUSES)).first()
    for model in HISTORY.values():
        row = visible_to(user, model._base_manager.filter(id=job_id)).first()
        if row is not None:
            if whole:
                from jobs.runtime.private_details import show_details  # Lists do not need its imports.

                show_details(row, user)
            view = _from_history(row)
            if isinstance(row, BackupJob):
                notes = standby_note(row.manifest), password_note(row.manifest)
                view = replace(view, notes=tuple(filter(None, notes)))
            return replace(view, error=queued.last_error) if queued and view.is_pending else view
    if queued is None:
        raise NotFound(f"Job {job_id} was not found. `{command('job list')}` lists recent jobs.")
    return _from_queue(queued)


def newest_jobs(
    user: User,
    queue: str | None,
    status: str | None,
    limit: int,
    *,
    database: str | None = None,
    before: tuple[datetime, UUID] | None = None,
) -> list[JobView]:
    """Return at most `limit` jobs that the user may see, newest first.

    `database` is compared with `JobView.database`. `before` is the creation time and id of the last job of
    the previous page.
    """
    queues = [queue] if queue else list(HISTORY)
    older = Q()
    if before:
        last_created_at, last_id = before
        older = Q(created_at__lte=last_created_at) & ~Q(created_at=last_created_at, id__gte=last_id)
    waiting = Q()
    for name in queues:
        waiting |= Q(queue=name) & _for_database(name, database, "payload__")
    queued = _queued_views(user, queues, status, limit, older & waiting)
    started: list[JobView] = []
    for name in queues:
        started += _history_views(user, name, status, limit, older & _for_database(name, database))
    found = {view.id: view for view in [*queued, *started]}
    views = sorted(found.values(), key=lambda view: (view.created_at, view.id), reverse=True)[:limit]
    return _with_waiting_reasons(views)


def _with_waiting_reasons(views: list[JobView]) -> list[JobView]:
    """Return the views, with the reason why each queued job is waiting as its `error`."""
    pending_ids = [view.id for view in views if view.is_pending]
    reasons = dict(QueuedJob.objects.filter(id__in=pending_ids).values_list("id", "last_error"))
    explained: list[JobView] = []
    for view in views:
        if view.id in reasons:
            explained.append(replace(view, error=reasons[view.id]))
        else:
            explained.append(view)
    return explained


def backup_as_dict(backup: BackupJob, alerts: OpenAlerts | None = None) -> dict[str, Any]:
    """Return a backup as JSON values: those of its job, where it is stored, and its state in the trash.

    `storages` names the storages with a valid copy. `deletes_at` is when the trash deletes the backup, or the
    first of its copies. For a list, prefetch `copies__storage` and share `alerts`.
    """
    copies = sorted(backup.copies.all(), key=lambda copy: copy.created_at)
    alert = (alerts or OpenAlerts()).of(backup)
    return _from_history(backup).as_dict() | {
        "storages": [
            copy.storage.name for copy in copies if copy.state == CopyState.GOOD and not copy.storage.lost_at
        ],
        "encrypted": (backup.storage_key or "").endswith(ENCRYPTED_SUFFIX),
        "schedule_id": str(backup.schedule_id) if backup.schedule_id else None,
        "trashed_at": iso_time(backup.trashed_at),
        "deletes_at": iso_time(trash.deletion_time(backup)),
        "trash_reason": backup.trash_reason or None,
        "open_alert": alert.as_dict() if alert else None,
    }


def unstarted_jobs(queues: Sequence[str], status: str | None) -> QuerySet[QueuedJob]:
    """Return the queued jobs that have no history row yet, optionally only those with one `Status`."""
    statuses = [name for name, shown in IN_QUEUE_STATUSES.items() if status in (None, shown)]
    return without_history(QueuedJob.objects.filter(queue__in=queues, status__in=statuses), *queues)


def unstarted_backup(job: QueuedJob) -> BackupJob:
    """Return an unsaved history row for a queued backup, so that it can be listed with the others."""
    view = _from_queue(job)
    return BackupJob(
        id=job.id,
        kind=job.kind,
        user_id=job.user_id,
        created_at=job.created_at,
        schedule_id=job.schedule_id,
        flags=job.payload.get("flags") if isinstance(job.payload, dict) else {},
        status=view.status,
        error=view.error,
        database_name=view.database,
        label=view.label,
        pinned=view.pinned,
    )


def _for_database(queue: str, name: str | None, prefix: str = "") -> Q:
    column = "target_database_name" if queue == Queue.MIGRATION else "database_name"
    return Q() if name is None else Q(**{prefix + column: name})


def _history_views(user: User, queue: str, status: str | None, limit: int, only: Q) -> list[JobView]:
    rows = visible_to(user, HISTORY[queue]._base_manager.filter(only).order_by("-created_at", "-id"))
    if queue == Queue.MIGRATION:
        rows = rows.defer("baseline")  # type: ignore[misc]  # mypy sees only the common base class.
    if status == EXPIRED:
        rows = rows.exclude(UNEXPIRED) if queue == Queue.BACKUP else rows.none()
    elif status == UNFINISHED:
        rows = rows.none() if queue == Queue.BACKUP else rows.filter(UNFINISHED_ROWS)
    elif status:
        rows = rows.filter(status=status)
    return [_from_history(row) for row in rows[:limit]]


def _queued_views(user: User, queues: list[str], status: str | None, limit: int, only: Q) -> list[JobView]:
    rows = visible_to(user, unstarted_jobs(queues, status))
    return [_from_queue(job) for job in rows.filter(only).order_by("-created_at", "-id")[:limit]]


def _from_history(row: HistoryRow) -> JobView:
    """Return a view whose fields come from the columns of the same name, where the row's table has them."""
    columns = {each.name: getattr(row, each.name) for each in fields(JobView) if hasattr(row, each.name)}
    return replace(
        JobView(subject=subject_of(row), **columns),
        progress=row.progress if isinstance(row.progress, dict) else {},
        warnings=warnings_of(row),
        alarm=columns.get("alarm") or (),
    )


def _from_queue(job: QueuedJob) -> JobView:
    keep = KeepOptions.from_payload(job.payload)
    return JobView(
        id=job.id,
        status=IN_QUEUE_STATUSES[job.status],
        subject=subject_of(job),
        created_at=job.created_at,
        error=job.last_error if job.status == QueueStatus.PENDING else None,
        label=keep.label,
        pinned=keep.pin,
    )
