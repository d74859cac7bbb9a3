"""The workers and the running and queued jobs of the demo data."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from django.db.models.functions import Now

from jobs.models import BackupJob, Database, QueuedJob, RestoreJob, TimelineLine, WorkerProcess
from schedules.models import Schedule
from tests.e2e.story import texts
from tests.e2e.story.cast import MB
from tests.e2e.story.clock import Clock
from tests.e2e.story.past import identity
from tests.e2e.story.writes import lines

ROLES = {"backup": 5, "restore": 5, "migration": 5, "upkeep": 0}


def begin(
    clock: Clock,
    databases: Mapping[str, Database],
    schedules: Mapping[str, Schedule],
    newest: Mapping[str, BackupJob],
) -> BackupJob:
    """Create the workers and the running and queued jobs, and return the running backup."""
    for role, concurrency in ROLES.items():
        WorkerProcess.objects.create(
            id=identity("worker", role), name=f"worker-1:{role}", host="worker-1", pid=4100, role=role,
            concurrency=concurrency, client_majors=[14, 15, 16, 17, 18], started_at=clock.ago(days=12),
        )  # fmt: skip
    stay_alive()
    backup = _backup(clock, databases["analytics"])
    _restore(clock, newest["shop"])
    _waiting(clock, databases["auth"], schedules["auth"])
    queued(
        databases["billing"],
        "restore",
        "pending",
        clock.ago(seconds=70),
        mode="new",
        target_name="billing_test",
    )
    return backup


def stay_alive() -> None:
    """Set the heartbeats of all workers and running jobs to now."""
    WorkerProcess.objects.update(heartbeat_at=Now())
    QueuedJob.objects.filter(status="active").update(heartbeat_at=Now())


def queued(
    database: Database, queue: str, status: str, at: datetime, columns: Any = None, **payload: Any
) -> QueuedJob:
    named = {"database_id": str(database.pk), "database_name": database.name, "flags": {}} | payload
    row = QueuedJob.objects.create(
        id=identity("queued", queue, database.name, status), user=database.user, queue=queue, status=status,
        payload=named, created_at=at, **({"run_at": at} | (columns or {})),
    )  # fmt: skip
    TimelineLine.objects.create(job_id=row.pk, at=at, event="enqueued")
    return row


def _active(database: Database, queue: str, at: datetime) -> QueuedJob:
    claim = {"claim_id": identity("claim", queue), "locked_by": f"worker-1:{queue}", "locked_at": at,
             "heartbeat_at": Now(), "attempts": 1}  # fmt: skip
    return queued(database, queue, "active", at, claim)


def _backup(clock: Clock, database: Database) -> BackupJob:
    at = clock.ago(minutes=134)
    progress = {"phase": "dumping", "share": 0.63, "bytes": 7_420 * MB, "rate": 3 * MB, "eta": 4720,
                "table": "public.page_views", "tables_done": 41, "tables": 58}  # fmt: skip
    job = _active(database, "backup", at)
    row = BackupJob.objects.create(
        id=job.pk, user=database.user, database=database, database_name=database.name, status="running",
        created_at=at, started_at=at + timedelta(seconds=1), progress=progress, log=texts.dump_log(5),
    )  # fmt: skip
    TimelineLine.objects.filter(job_id=job.pk).delete()
    lines(row, "worker-1:backup")
    return row


def _restore(clock: Clock, backup: BackupJob) -> None:
    at, database = clock.ago(seconds=95), backup.database
    assert database is not None
    progress = {"phase": "restoring", "share": 0.41, "bytes": 10 * MB, "rate": 2 * MB, "eta": 137,
                "table": "public.order_items", "errors": 0}  # fmt: skip
    job = _active(database, "restore", at)
    row = RestoreJob.objects.create(
        id=job.pk, user=database.user, database=database, database_name=database.name, backup=backup,
        source_name=f"shop, {backup.started_at:%Y-%m-%d %H:%M} UTC", mode="new", target_name="shop_check",
        status="running", created_at=at, started_at=at + timedelta(seconds=1), progress=progress,
        log=texts.restore_log(3),
    )  # fmt: skip
    TimelineLine.objects.filter(job_id=job.pk).delete()
    lines(row, "worker-1:restore")


def _waiting(clock: Clock, database: Database, schedule: Schedule) -> None:
    """Queue this morning's backup of "auth", whose server is busy with another backup."""
    slot = clock.at(0, 8)
    queued(
        database, "backup", "pending", slot,
        {"schedule_id": schedule.pk, "slot": slot, "last_error": texts.TURN,
         "run_at": clock.now + timedelta(seconds=30)},
    )  # fmt: skip
