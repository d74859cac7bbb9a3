"""One-sentence job summaries, for the toast shown when a job event arrives."""

from __future__ import annotations

from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, JsonResponse
from django.urls import reverse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from jobs.admin.formats import between, size
from jobs.models import BackupJob, HistoryRow, MigrationJob, QueuedJob, RestoreJob
from jobs.models.history import HISTORY
from jobs.recording import kind_of, name_of
from jobs.summaries import problems_in_words, subject_of_payload, warnings_of

LONGEST_REASON = 200  # Characters.
RUNNING = {"active": "running"}
SAID = {"pending": "is waiting", "running": "is running", "cancelled": "was cancelled"}


@never_cache
@require_safe
def job(request: HttpRequest, queue: str, job_id: UUID) -> JsonResponse:
    """Return the id, queue, status, name, text and url of one of the user's own jobs.

    The job is looked up in the history first and then in the queue.
    """
    if not isinstance(request.user, User) or not request.user.is_active:
        return JsonResponse({"error": "Log in first."}, status=401)
    found = _in_history(request.user, queue, job_id) or _in_queue(request.user, queue, job_id)
    if found is None:
        return JsonResponse({"error": f"There is no {queue} {job_id}."}, status=404)
    return JsonResponse({"id": str(job_id), "queue": queue, **found})


def _in_history(user: User, queue: str, job_id: UUID) -> dict[str, str] | None:
    if queue not in HISTORY:
        return None
    rows = HISTORY[queue]._default_manager.filter(pk=job_id, user=user)
    row: HistoryRow | None = rows.defer("log").first()
    if row is None:
        return None
    name = _name(row)
    return {
        "status": row.status,
        "name": name,
        "text": _sentence(f"{kind_of(row).capitalize()} of {name}", row.status, _facts(row)),
        "url": reverse(f"admin:jobs_{row._meta.model_name}_change", args=[job_id]),
    }


def _in_queue(user: User, queue: str, job_id: UUID) -> dict[str, str] | None:
    row = QueuedJob.objects.filter(pk=job_id, queue=queue, user=user).first()
    if row is None:
        return None
    status, name = RUNNING.get(row.status, row.status), _name(row)
    kind = subject_of_payload(queue, row.payload).kind
    return {
        "status": status,
        "name": name,
        "text": _sentence(f"{kind.capitalize()} of {name}", status, _reason(row)),
        "url": reverse("admin:jobs_queuedjob_change", args=[job_id]),
    }


def _sentence(job: str, status: str, facts: str) -> str:
    """Return a sentence such as "Backup of shop completed: 12.4 MB in 3s"."""
    return f"{job} {SAID.get(status, status)}{facts.rstrip('.')}."


def _facts(row: HistoryRow) -> str:
    if row.status != "completed":
        return _reason(row)
    stored = row.size if isinstance(row, BackupJob | MigrationJob) else None
    amount = f": {size(stored)}" if stored else ""
    notes = [row.scope.label] if isinstance(row, BackupJob) and not row.scope.is_full else []
    if problems := problems_in_words(getattr(row, "failed_statements", 0), len(warnings_of(row))):
        notes.append(problems)
    suffix = f" ({', '.join(notes)})" if notes else ""
    return f"{amount} in {between(row.started_at, row.completed_at)}{suffix}"


def _reason(row: HistoryRow | QueuedJob) -> str:
    """Return the first line of a failed job's error, truncated to fit a toast."""
    told = row.last_error if isinstance(row, QueuedJob) else row.error
    if row.status != "failed" or not told or not told.strip():
        return ""
    line = told.strip().splitlines()[0]
    return f": {line[:LONGEST_REASON]}…" if len(line) > LONGEST_REASON else f": {line}"


def _name(row: HistoryRow | QueuedJob) -> str:
    if isinstance(row, RestoreJob) and row.target_name and row.target_name != row.database_name:
        return f"{row.database_name} into {row.target_name}"
    return name_of(row) or "a database"
