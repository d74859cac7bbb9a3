"""Detection of current problems with workers, storages, stored copies and anomaly alerts."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings
from django.db.models import Count, F, Min

from jobs.backup.alarm import open_alarms
from jobs.catalog.sweep.task import last_sweep_error
from jobs.models import BackupCopy, BackupJob, Storage, WorkerProcess
from jobs.models.notification import EventKind
from jobs.models.storage import CopyState
from jobs.models.worker import UPKEEP
from jobs.notifications.message import Message
from jobs.notifications.problems import Problem
from jobs.worker.registry import has_recent_heartbeat
from pgbr.invocation import command

START_WORKER_HINT = f"Start one with `{command('runworker')}`."


def alarm_problems() -> Iterator[Problem]:
    """Yield a problem for each backup with an unacknowledged alarm."""
    rows = BackupJob.objects.filter(open_alarms()).order_by("completed_at")
    for row in rows.only("user_id", "database_id", "database_name", "alarm", "flags"):
        name = row.database_name
        path = f"/admin/jobs/backupjob/{row.pk}/change/"
        facts = Message(
            f"The backup of {name} holds much less than before", "\n".join(row.alarm or []), path,
            queue="backup", job=str(row.pk), database=name, kind="backup", **row.scope.as_dict(),
        )  # fmt: skip
        about = (row.database_id,) if row.database_id else ()
        over = f"Somebody has looked at the backup of {name} that held less"
        yield Problem(f"alarm {row.pk}", EventKind.SHRUNK, facts, over, row.user_id, about)


def detect_corrupt_copies() -> Iterator[Problem]:
    """Yield one problem per storage and user, because a failed disk can corrupt hundreds of copies."""
    found = BackupCopy.objects.filter(
        state=CopyState.FAILED, completed_at__isnull=False, backup__trashed_at=None
    )
    rows = (
        found.values("storage_id", name=F("storage__name"), owner=F("backup__user_id"))
        .annotate(number=Count("id"), why=Min("error"))
        .order_by("name", "owner")
    )
    for row in rows:
        copies = "A copy" if row["number"] == 1 else f"{row['number']} copies"
        title = f"{copies} in {row['name']} can no longer be restored"
        facts = Message(title, row["why"] or "", "/admin/jobs/backupjob/", storage=row["name"])
        over = f"All copies in {row['name']} are good again"
        subject = f"copies {row['storage_id']} {row['owner']}"
        yield Problem(subject, EventKind.STORAGE, facts, over, row["owner"])


def worker_problems() -> Iterator[Problem]:
    """Yield a problem for each queue, and for upkeep, that has no live process.

    If no process is alive at all, yield a single problem instead.
    """
    roles = [*settings.PROCESSORS, UPKEEP]
    living = WorkerProcess.objects.filter(has_recent_heartbeat(), stopping=False).values_list(
        "role", flat=True
    )
    idle = [role for role in roles if role not in set(living)]
    subjects = {role: f"worker {role}" for role in idle}
    path = "/admin/jobs/workerprocess/"
    if idle == roles:
        facts = Message("No worker is running", f"Jobs and schedules wait. {START_WORKER_HINT}", path)
        over = "A worker is running again"
        yield Problem("workers", EventKind.NO_WORKER, facts, over, covers=tuple(subjects.values()))
        return
    for role, subject in subjects.items():
        if role == UPKEEP:
            facts = Message(
                "No worker runs schedules", f"No upkeep process is alive. {START_WORKER_HINT}", path
            )
            yield Problem(subject, EventKind.NO_WORKER, facts, "A worker runs schedules again")
        else:
            facts = Message(
                f"The queue {role} has no worker", f"Its jobs wait. {START_WORKER_HINT}", path, queue=role
            )
            yield Problem(subject, EventKind.NO_WORKER, facts, f"The queue {role} has a worker again")


def storage_problems() -> Iterator[Problem]:
    """Yield a problem for each storage whose last test or sweep could not write or read."""
    for storage in Storage.objects.filter(wiped_at=None).order_by("name"):
        result = storage.test_result if isinstance(storage.test_result, dict) else {}
        why = str(result.get("put") or result.get("get") or last_sweep_error(storage))
        if why:
            path = f"/admin/jobs/storage/{storage.pk}/change/"
            facts = Message(f"The storage {storage.name} is in trouble", why, path, storage=storage.name)
            over = f"The storage {storage.name} works again"
            yield Problem(f"storage {storage.pk}", EventKind.STORAGE, facts, over, storage.user_id)
