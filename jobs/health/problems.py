"""Detection of current problems with workers, storages, stored copies and anomaly alerts.

The Overview page, /api/status, doctor, the metrics and the commands all use these results. The functions that
yield `Problem` objects turn them into notifications.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.db.models import BooleanField, Count, ExpressionWrapper, F, Min, Q, QuerySet
from django.utils import timezone

from jobs.backup.anomalies import open_alarms
from jobs.catalog.sweep.task import last_sweep_error, last_sweep_time
from jobs.models import BackupCopy, BackupJob, Storage, WorkerProcess
from jobs.models.notification import EventKind
from jobs.models.storage import CopyState
from jobs.models.worker import UPKEEP
from jobs.notifications.message import Message
from jobs.notifications.problems import Problem
from jobs.worker.registry import has_recent_heartbeat
from pgbr.invocation import command

START_WORKER_HINT = f"Start a worker with `{command('runworker')}`."
REQUIRED_OPERATIONS = ("put", "get")  # Credentials may deliberately lack the others.
ALL_OPERATIONS = (*REQUIRED_OPERATIONS, "list", "delete")
MAX_SWEEP_AGE = timedelta(days=2)  # Each storage is normally swept once a day.


@dataclass(frozen=True)
class WorkerState:
    """The state of a worker process.

    `is_live` is true if it has a recent heartbeat and accepts jobs. `newest_tools` is the major version of
    its newest client tools, or 0 if it has none.
    """

    role: str
    concurrency: int
    is_live: bool
    heartbeat_at: datetime
    newest_tools: int


def live_workers(role: str) -> QuerySet[WorkerProcess]:
    """Return the processes that have a recent heartbeat and are not stopping.

    `role` is the name of a queue, or "upkeep" for the maintenance process.
    """
    return WorkerProcess.objects.filter(_is_live(), role=role)


def worker_states() -> list[WorkerState]:
    """Return the state of every registered process, live or not, in one query."""
    rows = WorkerProcess.objects.annotate(live=ExpressionWrapper(_is_live(), output_field=BooleanField()))
    columns = rows.values_list("role", "concurrency", "live", "heartbeat_at", "client_majors")
    return [
        WorkerState(role, concurrency, live, heartbeat_at, _newest_major(majors))
        for role, concurrency, live, heartbeat_at, majors in columns
    ]


def roles_without_worker(processes: Iterable[WorkerState], roles: Iterable[str]) -> list[str]:
    """Return the roles (queue names or upkeep) that have no live process, in the given order."""
    served = {process.role for process in processes if process.is_live}
    return [role for role in roles if role not in served]


def _is_live() -> Q:
    return has_recent_heartbeat() & Q(stopping=False)


def _newest_major(majors: Any) -> int:
    return max((one for one in majors if isinstance(one, int)), default=0) if isinstance(majors, list) else 0


def last_test_error(storage: Storage, operations: Iterable[str] = REQUIRED_OPERATIONS) -> str:
    """Return the error of the first of `operations` that failed in the storage's last test, or ""."""
    result = storage.test_result if isinstance(storage.test_result, dict) else {}
    return next((str(result[name]) for name in operations if result.get(name)), "")


def is_usable(storage: Storage) -> bool | None:
    """Return whether the storage's last test could write and read, or None if it has never been tested."""
    return not last_test_error(storage) if isinstance(storage.test_result, dict) else None


def is_stranded(storage: Storage) -> bool:
    """Return whether a local storage holds backups but no worker has scanned it for two days."""
    swept_at = last_sweep_time(storage)
    if not storage.home or swept_at is None or timezone.now() - swept_at < MAX_SWEEP_AGE:
        return False
    return BackupCopy.objects.filter(storage=storage).exists()


def alarm_problems() -> Iterator[Problem]:
    """Yield a problem for each backup with an unacknowledged anomaly alert."""
    rows = BackupJob.objects.filter(open_alarms()).order_by("completed_at")
    for row in rows.only("user_id", "database_id", "database_name", "alarm", "flags"):
        name = row.database_name
        path = f"/admin/jobs/backupjob/{row.pk}/change/"
        message = Message(
            f"The backup of {name} has much less data than before", "\n".join(row.alarm or []), path,
            queue="backup", job=str(row.pk), database=name, kind="backup", **row.scope.as_dict(),
        )  # fmt: skip
        database_ids = (row.database_id,) if row.database_id else ()
        resolved = f"The anomaly alert for {name} is resolved"
        yield Problem(f"alarm {row.pk}", EventKind.SHRUNK, message, resolved, row.user_id, database_ids)


def detect_corrupt_copies() -> Iterator[Problem]:
    """Yield a problem for each storage and user with corrupt or missing backup copies.

    They are grouped because a failed disk can corrupt hundreds of copies.
    """
    found = BackupCopy.objects.filter(
        state=CopyState.FAILED, completed_at__isnull=False, backup__trashed_at=None
    )
    rows = (
        found.values("storage_id", name=F("storage__name"), owner=F("backup__user_id"))
        .annotate(number=Count("id"), reason=Min("error"))
        .order_by("name", "owner")
    )
    for row in rows:
        copies = "A copy" if row["number"] == 1 else f"{row['number']} copies"
        title = f"{copies} in {row['name']} can no longer be restored"
        message = Message(title, row["reason"] or "", "/admin/jobs/backupjob/", storage=row["name"])
        resolved = f"There are no more corrupt or missing copies in {row['name']}"
        subject = f"copies {row['storage_id']} {row['owner']}"
        yield Problem(subject, EventKind.STORAGE, message, resolved, row["owner"])


def worker_problems() -> Iterator[Problem]:
    """Yield a problem for each queue, and for upkeep, that has no live process.

    If no process is alive at all, yield a single problem instead.
    """
    roles = [*settings.PROCESSORS, UPKEEP]
    unserved = roles_without_worker(worker_states(), roles)
    subjects = {role: f"worker {role}" for role in unserved}
    path = "/admin/jobs/workerprocess/"
    if unserved == roles:
        message = Message(
            "No worker is running", f"Jobs stay queued and schedules do not run. {START_WORKER_HINT}", path
        )
        resolved = "A worker is running again"
        yield Problem("workers", EventKind.NO_WORKER, message, resolved, covers=tuple(subjects.values()))
        return
    for role, subject in subjects.items():
        if role == UPKEEP:
            message = Message(
                "No worker is running schedules",
                f"The maintenance process (upkeep) is down. {START_WORKER_HINT}",
                path,
            )
            yield Problem(subject, EventKind.NO_WORKER, message, "Schedules are running again")
        else:
            message = Message(
                f"The {role} queue has no worker",
                f"Its jobs stay queued. {START_WORKER_HINT}",
                path,
                queue=role,
            )
            yield Problem(subject, EventKind.NO_WORKER, message, f"The {role} queue has a worker again")


def storage_problems() -> Iterator[Problem]:
    """Yield a problem for each storage whose last test or sweep could not write or read."""
    for storage in Storage.objects.filter(wiped_at=None).order_by("name"):
        if error := last_test_error(storage) or last_sweep_error(storage):
            path = f"/admin/jobs/storage/{storage.pk}/change/"
            message = Message(f"The storage {storage.name} is unhealthy", error, path, storage=storage.name)
            resolved = f"The storage {storage.name} is healthy again"
            yield Problem(f"storage {storage.pk}", EventKind.STORAGE, message, resolved, storage.user_id)
