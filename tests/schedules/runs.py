"""Creates and finishes runs of schedules."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

import pytest
from django.db.models.functions import Now

from jobs.catalog.storages import default_storage
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob
from schedules.models import Schedule
from tests.schedules.conftest import ago

STORED = {"storage_key": "k", "size": 1, "sha256": "0" * 64}
Run = Callable[..., BackupJob]


def backup(schedule: Schedule, ended: datetime, status: str = "completed") -> BackupJob:
    made = BackupJob.objects.create(
        user=schedule.user, database=schedule.database, database_name="shop", schedule_id=schedule.id,
        status=status, started_at=ended, completed_at=ended, storage_key="k", size=1, sha256="0" * 64,
    )  # fmt: skip
    state = "good" if status == "completed" else "failed"
    BackupCopy.objects.create(backup=made, storage=default_storage(), storage_key=str(made.id), state=state)
    return made


def end_all() -> None:
    QueuedJob.objects.update(status="completed", completed_at=Now())


@pytest.fixture
def run(database: Database) -> Run:
    """A row of history: `run(schedule, "failed", hours_ago=3)`."""

    def make(schedule: Schedule, status: str, *, hours_ago: float, **columns: Any) -> BackupJob:
        at = ago(hours=hours_ago)
        stored = STORED if status == "completed" else {}
        row = BackupJob.objects.create(
            user=database.user, database=database, database_name="shop", status=status,
            schedule_id=schedule.id, completed_at=at, **stored, **columns,
        )  # fmt: skip
        BackupJob.objects.filter(id=row.id).update(created_at=at)
        row.refresh_from_db()
        return row

    return make
