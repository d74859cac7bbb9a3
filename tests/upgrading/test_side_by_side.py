"""A database of the first version is migrated while a worker of that version keeps running."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import psycopg
import pytest
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader

from tests.upgrading.first import MIGRATIONS, FirstWorker
from tests.waiting import PATIENCE, until
from tests.workers import CHECKOUT, process_environment

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

JOBS_PER_STEP = 10
ADA = """
INSERT INTO auth_user
    (username, password, is_superuser, first_name, last_name, email, is_staff, is_active, date_joined)
VALUES ('ada', '', true, '', '', '', true, true, now())
RETURNING id
"""


@pytest.fixture
def first_version(empty_database: Callable[[], str]) -> str:
    """The URL of a database with the tables of the first version."""
    url = empty_database()
    with connected_to(url.rpartition("/")[2]) as first:
        executor = MigrationExecutor(first)
        executor.loader = MigrationLoader(first, replace_migrations=False)
        ours = {app for app, _ in MIGRATIONS}
        others = [leaf for leaf in executor.loader.graph.leaf_nodes() if leaf[0] not in ours]
        executor.migrate([*others, *MIGRATIONS])
    return url


@contextmanager
def connected_to(name: str) -> Iterator[BaseDatabaseWrapper]:
    """Point the default connection at this database: Django finds applied migrations by alias."""
    usual, other = connections["default"], connections.create_connection("default")
    other.settings_dict = other.settings_dict | {"NAME": name}
    connections["default"] = other
    try:
        yield other
    finally:
        other.close()
        connections["default"] = usual


class Migrating:
    """`manage.py migrate` in a process of its own."""

    def __init__(self, url: str, log: Path) -> None:
        self._log = log
        with log.open("w") as file:
            self.process = subprocess.Popen(
                [sys.executable, "manage.py", "migrate"], cwd=CHECKOUT, stdout=file, stderr=file,
                env=process_environment(DATABASE_URL=url),
            )  # fmt: skip

    def said(self) -> str:
        return self._log.read_text()

    def has_waited(self, times: int) -> bool:
        assert self.process.poll() is None, self.said()
        return self.said().count("is locked. Retrying") >= times


@pytest.fixture
def migrating(first_version: str, tmp_path: Path) -> Iterator[Callable[[], Migrating]]:
    started: list[Migrating] = []

    def start() -> Migrating:
        started.append(Migrating(first_version, tmp_path / "log"))
        return started[-1]

    yield start
    for one in started:
        one.process.kill()
        one.process.wait()
        print(one.said())


def test_old_worker_keeps_finishing_jobs_while_schema_migration_retries_a_locked_table(
    first_version: str, migrating: Callable[[], Migrating]
) -> None:
    with psycopg.connect(first_version, autocommit=True) as session:
        (ada,) = session.execute(ADA).fetchone() or (0,)
    worker = FirstWorker(first_version, ada)
    worker.start()
    until(lambda: worker.has_done(JOBS_PER_STEP, 0), "the old worker works")
    with psycopg.connect(first_version) as long:
        long.execute("SELECT count(*) FROM backup_jobs")  # holds a lock, like a long report
        migrate = migrating()
        for times in (1, 2):
            until(partial(migrate.has_waited, times), "it waits")
            until(partial(worker.has_done, JOBS_PER_STEP, len(worker.done)), "the worker goes on")
        # At first, the blocking session may be the old worker's.
        until(lambda: f"pid {long.info.backend_pid}," in migrate.said(), "it says who it waits for")
    # Running every migration takes up to 25 s of CPU time, on cores that other tests share.
    assert migrate.process.wait(4 * PATIENCE) == 0, migrate.said()
    until(
        partial(worker.has_done, JOBS_PER_STEP, len(worker.done)),
        "it works with the tables of the new version",
    )
    worker.stop()
    with psycopg.connect(first_version) as session:
        ended = "SELECT count(*), count(DISTINCT id) FROM backup_jobs WHERE status = 'completed'"
        assert session.execute(ended).fetchone() == (len(worker.done),) * 2
        left = "SELECT count(*) FROM job_queue WHERE status <> 'completed'"
        assert session.execute(left).fetchone() == (0,)
