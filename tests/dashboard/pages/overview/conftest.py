"""Fixtures that create databases, schedules and backups of any age for the Overview page."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client

from jobs.access.secrets import encrypt
from jobs.models import BackupCopy, BackupJob, Database, Storage, WorkerProcess
from jobs.models.base import Queue
from schedules.models import Schedule
from tests.dashboard.pages.conftest import browser
from tests.schedules.conftest import clock

URL = "postgresql://app:secret@db.example.test/shop"
STORED = {"storage_key": "k", "size": 1000, "sha256": "0" * 64}

MakeDatabase = Callable[..., Database]
MakeRun = Callable[..., BackupJob]
MakePlan = Callable[..., Schedule]


@pytest.fixture
def new_database(user: User) -> MakeDatabase:
    """Return a function that creates a database registered a year ago: `new_database("shop")`.

    The owner is ada unless `user` is given.
    """

    def make(name: str, **columns: Any) -> Database:
        added = columns.pop("created_at", clock() - timedelta(days=365))
        made = Database.objects.create(**{"user": user, "name": name, "sealed_url": encrypt(URL)} | columns)
        Database.objects.filter(pk=made.pk).update(created_at=added)
        made.refresh_from_db()
        return made

    return make


@pytest.fixture
def away(user: User) -> Storage:
    return Storage.objects.create(name="away", endpoint="https://s3.example.test", bucket="b")


@pytest.fixture
def new_run(away: Storage) -> MakeRun:
    """Return a function that creates a backup: `new_run(database, "completed", at=...)`.

    A completed backup gets a valid off-site copy.
    """

    def make(
        database: Database, status: str = "completed", *, at: datetime | None = None, **columns: Any
    ) -> BackupJob:
        moment = at or clock() - timedelta(hours=9)
        stored = STORED if status == "completed" else {}
        run = BackupJob.objects.create(
            **{
                "user": database.user, "database": database, "database_name": database.name,
                "status": status, "started_at": moment, "completed_at": moment,
            } | stored | columns
        )  # fmt: skip
        BackupJob.objects.filter(pk=run.pk).update(created_at=moment)
        if status == "completed":
            add_backup_copy(run, away)
        run.refresh_from_db()
        return run

    return make


def add_backup_copy(run: BackupJob, storage: Storage, state: str = "good") -> None:
    BackupCopy.objects.create(
        backup=run, storage=storage, state=state, storage_key=str(uuid.uuid4()), size=run.size
    )


@pytest.fixture
def new_plan() -> MakePlan:
    """Return a function that creates a schedule due in an hour: `new_plan(database)`."""

    def make(database: Database, **columns: Any) -> Schedule:
        name = columns.pop("name", f"nightly {database.name}")
        due = {"next_run_at": clock() + timedelta(hours=1)}
        given = {"user": database.user, "database": database, "name": name, "cron_expression": "0 0 29 2 *"}
        return Schedule.objects.create(**given | due | columns)

    return make


@pytest.fixture
def workers(db: None) -> None:
    for role in (*Queue.values, "upkeep"):
        WorkerProcess.objects.create(
            name=role, host="h", pid=1, role=role, concurrency=5, client_majors=[16, 17]
        )


@pytest.fixture
def client(user: User) -> Client:
    return browser(user)
