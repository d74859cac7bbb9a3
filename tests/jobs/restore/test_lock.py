"""Only one job writes to a target at a time, with any role. Waiting jobs do not occupy a worker slot."""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest
from django.db.models.functions import Now
from django.db.utils import OperationalError
from psycopg import sql

from dashboard.wiring.handlers import KindProcessor
from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import BackupJob, QueuedJob, TimelineLine
from jobs.models.history import HISTORY
from jobs.queue.claim import claim
from jobs.target import lock, maintenance, sessions
from jobs.worker.runner import JobRun
from pgbr.postgres.client.connection.conninfo import Conninfo
from tests import servers
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Restores, number
from tests.proxy import Proxy
from tests.waiting import PATIENCE, until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDERS = "CREATE TABLE orders (n int)"
ADD = {"data_only": True}
WAITING = """
SELECT application_name FROM pg_stat_activity WHERE datname = %s AND wait_event_type = 'Lock'
AND application_name LIKE 'pgbr/%%'
"""


@pytest.fixture
def backup(restores: Restores, shop: Source) -> BackupJob:
    return restores.backups.take(shop.url, {}, name="shop")


@contextmanager
def gate(server: servers.TestServer, name: str) -> Iterator[None]:
    """Lock `orders`, so that any job that writes to it blocks."""
    with psycopg.connect(server.superuser_url(name)) as holder:
        holder.execute("LOCK TABLE orders IN ACCESS EXCLUSIVE MODE")
        yield


def start(*queues: str) -> list[threading.Thread]:
    """Start every due job concurrently."""
    runs = [JobRun(job, KindProcessor()) for queue in queues for job in claim(queue, 50, "tests")]
    threads = [threading.Thread(target=run.run) for run in runs]
    for thread in threads:
        thread.start()
    return threads


def writer(server: servers.TestServer, name: str) -> uuid.UUID:
    """Return the ID of the job that is blocked by `gate`."""

    def found() -> str | None:
        with psycopg.connect(server.superuser_url()) as session:
            row = session.execute(WAITING, [name]).fetchone()
        return row[0] if row else None

    return uuid.UUID(until(found, "a job comes to the gate").removeprefix("pgbr/"))


def assert_waits(job: uuid.UUID, for_job: uuid.UUID) -> None:
    """Assert that the job is requeued with a reason and a delay, and has not used up an attempt."""
    until(lambda: QueuedJob.objects.filter(id=job, status="pending").exists(), "it is handed back")
    queued = QueuedJob.objects.get(id=job)
    assert (queued.attempts, queued.stalls, queued.locked_by) == (0, 0, None)
    assert f"job {for_job}, which is using" in (queued.last_error or "")
    handed_back = TimelineLine.objects.filter(job_id=job, event="handed_back").latest("id").at
    assert timedelta(seconds=2) < queued.run_at - handed_back < timedelta(seconds=60)
    assert HISTORY[queued.queue].objects.get(id=job).status == "pending"


def finish(*jobs: uuid.UUID) -> None:
    for job in jobs:
        QueuedJob.objects.filter(id=job).update(run_at=Now())
        for thread in start("restore", "migration"):
            thread.join(PATIENCE)
        queued = QueuedJob.objects.get(id=job)
        assert (queued.status, queued.last_error, queued.attempts) == ("completed", None, 1)


def hide_from_the_queue(*jobs: uuid.UUID) -> None:
    """Leave it to the lock on the target to keep these jobs apart, as for jobs of different accounts."""
    QueuedJob.objects.filter(id__in=jobs).update(needs=None, waits_for="")


def test_jobs_for_a_busy_target_are_not_claimed(restores: Restores, shop: Source, backup: BackupJob) -> None:
    server = servers.get(17)
    name = restores.target(server, ORDERS)
    at = restores.at(server, name)
    first, second = (restores.order(at, backup, "existing", name, ADD) for _ in range(2))
    migration = enqueue_migration(MigrationOrder(shop.url, at, "replace", name), by=restores.backups.user)
    (job,) = claim("restore", 5, "tests")
    assert (job.id, claim("migration", 5, "tests")) == (first, [])
    for waiting in QueuedJob.objects.filter(id__in=[second, migration]):
        assert f'another job, which is using "{name}"' in (waiting.last_error or "")
    JobRun(job, KindProcessor()).run()
    assert [job.id for job in claim("migration", 5, "tests")] == [migration]
    assert claim("restore", 5, "tests") == []


def test_jobs_for_one_target_are_serialized_and_do_not_delay_other_targets(
    restores: Restores, shop: Source, backup: BackupJob
) -> None:
    server = servers.get(17)
    name, other = restores.target(server, ORDERS), restores.target(server, ORDERS)
    at = restores.at(server, name)
    together = {restores.order(at, backup, "existing", name, ADD) for _ in range(2)}
    hide_from_the_queue(*together)
    with gate(server, name):
        threads = start("restore")
        first = writer(server, name)
        (second,) = together - {first}
        assert_waits(second, first)
        elsewhere = restores.order(restores.at(server, other), backup, "existing", other, ADD)
        migration = enqueue_migration(MigrationOrder(shop.url, at, "replace", name), by=restores.backups.user)
        threads += start("restore", "migration")
        assert_waits(migration, first)
        until(lambda: QueuedJob.objects.get(id=elsewhere).status == "completed", "the other one is done")
        assert QueuedJob.objects.get(id=first).status == "active"
    for thread in threads:
        thread.join(PATIENCE)
    finish(first, second)
    assert number(server, name, "SELECT count(*) FROM orders") == 100
    finish(migration)
    assert number(server, name, "SELECT count(*) FROM orders") == 50


@pytest.fixture(scope="module")
def own_server() -> Iterator[servers.TestServer]:
    """On a shared server, other tests' restores would warn about a member of `app` that has been dropped."""
    server = servers.private(17)
    yield server
    servers.discard(server)


@pytest.fixture
def confined(own_server: servers.TestServer) -> Iterator[str]:
    """A role that cannot connect to any maintenance database."""
    server, role = own_server, f"confined {uuid.uuid4().hex[:8]}"
    name = sql.Identifier(role)
    server.execute(sql.SQL("CREATE ROLE {} LOGIN PASSWORD 'secret' IN ROLE app").format(name))
    for place in ("postgres", "template1"):
        # This imitates a missing CONNECT privilege, which could only be revoked from PUBLIC.
        bars = sql.SQL("ALTER ROLE {} IN DATABASE {} SET session_preload_libraries = 'bars'")
        server.execute(bars.format(name, sql.Identifier(place)))
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(server.url(place, role, "secret"))
    yield role
    server.execute(sql.SQL("DROP ROLE {}").format(name))


@pytest.mark.parametrize("confined_first", [True, False])
def test_restores_by_roles_without_a_common_maintenance_database_are_serialized(
    restores: Restores, backup: BackupJob, own_server: servers.TestServer, confined: str, confined_first: bool
) -> None:
    server = own_server
    name = restores.target(server, ORDERS)
    logins = [
        restores.backups.register(server.url(name, confined, "secret")),
        restores.at(server, name),
    ]
    if not confined_first:
        logins.reverse()
    with gate(server, name):
        first = restores.order(logins[0], backup, "existing", name, ADD)
        threads = start("restore")
        assert writer(server, name) == first
        second = restores.order(logins[1], backup, "existing", name, ADD)
        hide_from_the_queue(second)
        threads += start("restore")
        until(lambda: QueuedJob.objects.filter(id=second, status="pending").exists(), "it is handed back")
        assert "which is using" in (QueuedJob.objects.get(id=second).last_error or "")
    for thread in threads:
        thread.join(PATIENCE)
    finish(first, second)
    assert number(server, name, "SELECT count(*) FROM orders") == 100


def test_idle_target_lock_session_of_a_vanished_worker_is_terminated(
    restores: Restores, backup: BackupJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock, "MAX_IDLE_SECONDS", 0.3)
    server, gone = servers.get(17), uuid.uuid4()
    name = restores.target(server, ORDERS)
    url = server.url("postgres", servers.RESTORER)
    with psycopg.connect(url, autocommit=True, application_name=f"pgbr/{gone}") as holder:
        holder.execute("SELECT pg_advisory_lock(%s)", [lock.lock_key(name)])
        job = restores.order(restores.at(server, name), backup, "existing", name, ADD)
        time.sleep(0.5)
        for thread in start("restore"):
            thread.join(PATIENCE)
        assert_waits(job, gone)
        finish(job)
        with pytest.raises(psycopg.OperationalError):
            holder.execute("SELECT 1")


def test_restore_terminates_sessions_of_finished_migrations_but_not_of_running_ones(
    restores: Restores, shop: Source, backup: BackupJob
) -> None:
    server = servers.get(17)
    name = restores.target(server, ORDERS)
    at, url = restores.at(server, name), server.url(name, servers.RESTORER)
    migration = enqueue_migration(MigrationOrder(at, shop.url, "replace", name), by=restores.backups.user)
    hide_from_the_queue(migration)
    queued = QueuedJob.objects.filter(id=migration)
    with psycopg.connect(url, autocommit=True, application_name=f"pgbr/{migration}") as reader:
        queued.update(status="active", claim_id=uuid.uuid4(), locked_by="another", heartbeat_at=Now())
        finish(restores.order(at, backup, "existing", name, ADD))
        assert reader.execute("SELECT count(*) FROM orders").fetchone() == (50,)
        queued.update(status="failed", completed_at=Now())
        finish(restores.order(at, backup, "existing", name, ADD))
        with pytest.raises(psycopg.OperationalError):
            reader.execute("SELECT 1")


def test_locking_the_target_retries_through_a_metadata_database_outage(
    restores: Restores, backup: BackupJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = servers.get(17)
    name = restores.target(server, ORDERS)
    ask, failures = sessions._is_orphaned_writer, [OperationalError("the server is away")] * 2

    def away_at_first(application: str) -> bool:
        if failures:
            raise failures.pop()
        return ask(application)

    monkeypatch.setattr(sessions, "_is_orphaned_writer", away_at_first)
    url = server.url(name, servers.RESTORER)
    with psycopg.connect(url, autocommit=True, application_name=f"pgbr/{uuid.uuid4()}") as stranger:
        finish(restores.order(restores.at(server, name), backup, "existing", name, ADD))
        assert not failures
        stranger.execute("SELECT 1")


def test_maintenance_connection_retries_the_postgres_database_after_a_brief_outage(tmp_path: Path) -> None:
    """The fallback is the database in the URL, where other jobs would not see the lock."""
    server = servers.get(17)
    name = f"entered {uuid.uuid4().hex[:8]}"
    server.create_database(name)
    with Proxy(("127.0.0.1", server.port)) as line:
        line.cut_after(1)
        url = server.url(name, servers.RESTORER).replace(f":{server.port}/", f":{line.port}/")
        session = maintenance.connect_maintenance(
            Conninfo.parse(url), "another", tmp_path, "pgbr/test", lambda _: None
        )
        assert line.bites["cut_after"] == 1
        assert session is not None
        with session:
            assert session.info.dbname == "postgres"
    server.drop_database(name)
