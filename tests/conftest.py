"""Fixtures and hooks for the whole suite, which uses real servers and processes."""

from __future__ import annotations

import gc
import logging
import os
import uuid
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from django.conf import settings
from django.contrib import admin
from django.contrib.auth.models import User
from django.db import connection

from dashboard.accounts import bearer
from jobs.access.secrets import encrypt
from jobs.models import Database, QueuedJob, Storage
from jobs.models.activity import TimelineEvent
from jobs.queue.history import record_event
from tests import forked, s3server, scheduling, waiting
from tests import servers as test_servers
from tests.database import django_db_setup as django_db_setup
from tests.environment import STATE
from tests.frames import with_large_chunk
from tests.fuzz.profile import load_profile
from tests.seeds import DEFAULT_SEED, SEED
from tests.workers import RunningWorker


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput") and os.environ.get("CI"):  # Ctrl+C does not reach a new session.
        # Linux shares the CPU between sessions first (autogroup), and each PostgreSQL backend is a session.
        # In a common session, one test with many processes would starve the tests that run beside it.
        os.setsid()
    gc.set_threshold(50_000, 10, 10)
    pytest.Function.runtest = with_large_chunk(pytest.Function.runtest)
    load_profile()
    waiting.MAX_PAUSE = 0.25  # Most conditions are queries, whose CPU time adds up in a long wait.
    admin.autodiscover()
    settings.BACKUP_FOLDER, settings.SCRATCH_FOLDER = STATE / "backups", STATE / "scratch"
    settings.WHITENOISE_AUTOREFRESH = True  # Otherwise every test client indexes all static files.
    settings.HOME_NAME_FILE = STATE / "name"
    settings.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # for speed


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if SEED != DEFAULT_SEED:
        terminalreporter.write_line(f"To repeat this run, pass SEED={SEED} to make, or set TEST_SEED={SEED}.")


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> scheduling.GroupScheduling | None:
    config.option.loadscopereorder = False
    return scheduling.GroupScheduling(config, log) if config.getvalue("dist") == "loadfile" else None


def pytest_collection_finish() -> None:
    """Keep the garbage collector away from the modules and test items, which live as long as the process."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def warm_s3(request: pytest.FixtureRequest) -> None:
    """Let SeaweedFS's start-up delay pass during the first tests of a large run."""
    if hasattr(request.config, "workerinput"):
        s3server.warm_up()


@pytest.fixture(scope="session", autouse=True)
def fork_server() -> None:
    forked.start_server()


@pytest.fixture(scope="module", autouse=True)
def no_unfinished_files() -> None:
    """Delete the partial files that earlier test modules left, because some tests assert there are none."""
    for path in list((STATE / "backups").rglob("*.part")):
        path.unlink(missing_ok=True)


@pytest.fixture(autouse=True)
def no_token_failures() -> None:
    """Forget the unknown tokens of earlier tests, which all come from the same address."""
    bearer.failures.clear()


@pytest.fixture(autouse=True)
def storage_warnings_are_logged() -> None:
    """Undo an earlier test's `doctor` command, which silences these warnings for its whole process."""
    logging.getLogger("pgbr.storage").setLevel(logging.NOTSET)


@pytest.fixture
def long_rounds(settings: Any) -> None:
    """Let one call of the scheduler tick or the reaper finish its work, even on a slow machine.

    Both stop after a third of the heartbeat interval.
    """
    settings.HEARTBEAT_SECONDS = 3 * waiting.PATIENCE


FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Record a test failure so that fixtures can print diagnostics before they clean up."""
    report = yield
    item.stash[FAILED] = item.stash.get(FAILED, False) or report.failed
    return report


@pytest.fixture
def user(db: None) -> User:
    return User.objects.create_user("ada", password="correct horse battery", is_staff=True)


@pytest.fixture
def other_user(db: None) -> User:
    return User.objects.create_user("eve", password="correct horse battery", is_staff=True)


@pytest.fixture
def superuser(db: None) -> User:
    return User.objects.create_superuser("root", password="correct horse battery")


Enqueue = Callable[..., QueuedJob]


@pytest.fixture
def enqueue(user: User) -> Enqueue:
    """Return a function that inserts a row into job_queue.

    Example: `enqueue(queue="backup", payload={...}, **columns)`.
    """

    def put(queue: str = "backup", payload: Any = None, **columns: Any) -> QueuedJob:
        job = QueuedJob.objects.create(
            id=uuid.uuid4(), queue=queue, user=user, payload={} if payload is None else payload, **columns
        )
        record_event(job.id, TimelineEvent.ENQUEUED)
        job.refresh_from_db()
        return job

    return put


@pytest.fixture
def make_database(user: User) -> Callable[..., Database]:
    def make(url: str, name: str = "shop", **columns: Any) -> Database:
        return Database.objects.create(user=user, name=name, sealed_url=encrypt(url), **columns)

    return make


@pytest.fixture
def runs(transactional_db: None) -> Iterator[Callable[[], list[tuple[uuid.UUID, str]]]]:
    """Create the table that the no-op processor writes to, and yield a function that reads it."""
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE runs (n bigserial PRIMARY KEY, job uuid, worker text)")

    def read() -> list[tuple[uuid.UUID, str]]:
        with connection.cursor() as cursor:
            cursor.execute("SELECT job, worker FROM runs ORDER BY n")
            return list(cursor.fetchall())

    yield read
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE runs")


StartWorker = Callable[..., RunningWorker]


@pytest.fixture
def start_worker(
    transactional_db: None, tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[StartWorker]:
    """Yield a function that starts a real `manage.py runworker` process on the test database.

    Example: `start_worker(*arguments, **env)`. Pass `fork=False` to test the start, the memory use or
    another checkout.
    """
    started: list[RunningWorker] = []

    def start(*arguments: str, noop: bool = False, fork: bool = True, **environment: Any) -> RunningWorker:
        log = tmp_path / f"worker-{len(started)}.log"
        worker = RunningWorker(log, list(arguments), noop=noop, environment=environment, fork=fork)
        started.append(worker)
        return worker

    yield start
    for worker in started:
        if request.node.stash.get(FAILED, False):
            print(worker.last_words())
        worker.kill_all()


@pytest.fixture
def s3_storage(user: User) -> Storage:
    """Create a storage for the user in a new bucket on the test run's SeaweedFS server."""
    server = s3server.shared()
    return Storage.objects.create(
        user=user,
        name="bucket",
        endpoint=server.endpoint,
        bucket=server.new_bucket(),
        access_key_id=server.access_key,
        sealed_secret=encrypt(server.secret_key),
    )


@pytest.fixture(scope="session")
def servers() -> ModuleType:
    """Return the module that provides PostgreSQL servers by major version: `servers.get(17)`."""
    return test_servers
