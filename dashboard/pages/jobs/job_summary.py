"""One-sentence job summaries, for the toast shown when a job event arrives."""

from __future__ import annotations

import re
from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, JsonResponse
from django.urls import reverse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from dashboard.pages.common.formats import format_elapsed, size
from dashboard.pages.common.option_labels import with_labels
from jobs.access.audit import display_name
from jobs.access.roles import visible_to
from jobs.models import BackupJob, HistoryRow, MigrationJob, QueuedJob, RestoreJob
from jobs.models.history import HISTORY
from jobs.models.unfinished import UNFINISHED
from jobs.runtime.summaries import format_problems, subject_of, warnings_of

MAX_REASON_CHARS = 200
PGBR_COMMAND = re.compile(r"`[^`]*(?:pgbr|manage\.py) [^`]+`")
QUEUE_STATUS_NAMES = {"active": "running"}
STATUS_PHRASES = {
    "pending": "is queued",
    "running": "is running",
    "cancelled": "was cancelled",
    UNFINISHED: "ended unfinished",
}


@never_cache
@require_safe
def job_summary(request: HttpRequest, queue: str, job_id: UUID) -> JsonResponse:
    """Return the id, queue, status, name, text and url of one of the user's own jobs.

    The job is looked up in the history first and then in the queue.
    """
    if not isinstance(request.user, User) or not request.user.is_active:
        return JsonResponse({"error": "Log in first."}, status=401)
    job = _find(request.user, queue, job_id)
    if job is None:
        return JsonResponse({"error": f"There is no {queue} {job_id}."}, status=404)
    status, name = QUEUE_STATUS_NAMES.get(job.status, job.status), _job_name(job)
    if isinstance(job, QueuedJob):
        facts, url = _failure_reason(job), reverse("admin:jobs_queuedjob_change", args=[job_id])
    else:
        facts, url = _result_details(job), job.kind.url(job_id)
    if isinstance(job, HistoryRow) and job.unfinished:
        status = UNFINISHED
    # For example, "Backup of shop completed: 12.4 MB in 3s."
    text = f"{job.kind.title} of {name} {STATUS_PHRASES.get(status, status)}{facts.rstrip('.')}."
    found = {"id": str(job_id), "queue": queue, "status": status, "name": name, "text": text, "url": url}
    return JsonResponse(found)


def _find(user: User, queue: str, job_id: UUID) -> HistoryRow | QueuedJob | None:
    if queue not in HISTORY:
        return None
    rows = visible_to(user, HISTORY[queue]._base_manager.filter(pk=job_id, user=user))
    row: HistoryRow | None = rows.defer("log").first()
    return row or visible_to(user, QueuedJob.objects.filter(pk=job_id, queue=queue, user=user)).first()


def _result_details(row: HistoryRow) -> str:
    if row.status != "completed":
        return _failure_reason(row)
    stored = row.size if isinstance(row, BackupJob | MigrationJob) else None
    amount = f": {size(stored)}" if stored else ""
    notes = [row.scope.label] if isinstance(row, BackupJob) and not row.scope.is_full else []
    if problems := format_problems(getattr(row, "failed_statements", 0), len(warnings_of(row))):
        notes.append(problems)
    suffix = f" ({', '.join(notes)})" if notes else ""
    return f"{amount} in {format_elapsed(row.started_at, row.completed_at)}{suffix}"


def _failure_reason(row: HistoryRow | QueuedJob) -> str:
    """Return the first line of a failed job's error, truncated to fit a toast.

    It ends before a sentence with a command that no control replaces. The job's page shows the rest.
    """
    error = row.last_error if isinstance(row, QueuedJob) else row.error
    if row.status != "failed" or not error or not error.strip():
        return ""
    line = with_labels(error.strip().splitlines()[0], row.kind.label)
    if command := PGBR_COMMAND.search(line):
        line = line[: command.start()].rpartition(". ")[0]
    if not line:
        return ""
    return f": {line[:MAX_REASON_CHARS]}…" if len(line) > MAX_REASON_CHARS else f": {line}"


def _job_name(row: HistoryRow | QueuedJob) -> str:
    if isinstance(row, RestoreJob) and row.target_name and row.target_name != row.database_name:
        if row.kind.names_target:
            return subject_of(row).name
        return f"{row.database_name} into {row.target_name}"
    return display_name(row) or "a database"
