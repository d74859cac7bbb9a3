"""The metadata database fails over to a real standby while the old primary stays reachable."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest
from django.contrib.auth.models import User
from django.db import connection

from dashboard.wiring.handlers import KindProcessor
from jobs import services
from jobs.metadata import connections
from jobs.metadata.sql import fetch_rows
from jobs.models import BackupJob, Database, TimelineLine
from jobs.worker.queue_process import QueueProcess
from jobs.worker.registry import ProcessIdentity, new_process_name
from pgbr.database import base
from pgbr.postgres.servers.os_user import chown_tree
from tests import servers
from tests.conftest import StartWorker
from tests.jobs.worker.conftest import StartBackup
from tests.listeners import Listeners
from tests.proxy import Proxy
from tests.waiting import until
from tests.website import Website, credentials
from tests.workers import CHECKOUT, process_environment

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

NAME = "metadata"
# Test servers of one major version share a system identifier, so the source (17) would look like a replica.
MAJOR = 16
FAILOVER_SECONDS = 15  # The documented limit. CONN_MAX_AGE alone would take ten minutes.
READ_ONLY_STATEMENTS = {
    "server": "ALTER SYSTEM SET default_transaction_read_only = on",
    "database": f"ALTER DATABASE {NAME} SET default_transaction_read_only = on",
    "role": "ALTER ROLE app SET default_transaction_read_only = on",
}


def query(server: servers.TestServer, statement: str) -> Any:
    with psycopg.connect(server.superuser_url(), autocommit=True) as session:
        cursor = session.execute(statement.encode())
        return cursor.fetchall()[0][0] if cursor.description else None


@dataclass
class Pair:
    """A primary, its streaming standby, and the proxy through which pgbr connects."""

    primary: servers.TestServer
    standby: servers.TestServer
    proxy: Proxy

    @property
    def url(self) -> str:
        return self.primary.url(NAME).replace(f":{self.primary.port}/", f":{self.proxy.port}/")

    def make_read_only(self, level: str = "server") -> None:
        query(self.primary, READ_ONLY_STATEMENTS[level])
        query(self.primary, "SELECT pg_reload_conf()")

    def promote(self) -> None:
        position = query(self.primary, "SELECT pg_current_wal_lsn()::text")
        replayed = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
        until(lambda: query(self.standby, replayed), "the standby has caught up")
        assert query(self.standby, "SELECT pg_promote()")
        for target in (f"DATABASE {NAME}", "ROLE app"):  # These settings are replicated.
            query(self.standby, f"ALTER {target} RESET default_transaction_read_only")
        self.proxy.redirect(("127.0.0.1", self.standby.port))
        connection.close()

    def sessions_on_old_primary(self) -> int:
        return int(query(self.primary, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'"))


@pytest.fixture(scope="module")
def migrated() -> Iterator[Path]:
    """The data directory of a stopped server that has an empty metadata database."""
    server = servers.private(MAJOR)
    try:
        environment = process_environment(DATABASE_URL=server.create_database(NAME))
        command = [sys.executable, "manage.py", "migrate", "--verbosity=0"]
        subprocess.run(command, cwd=CHECKOUT, env=environment, check=True)
        query(server, "ALTER SYSTEM SET synchronous_commit = on")
        server.stop("fast")
        yield server.cluster.data
    finally:
        servers.discard(server)


@pytest.fixture
def pair(migrated: Path, transactional_db: None) -> Iterator[Pair]:
    """Point Django at a new replicated database. Request this before fixtures that create rows."""
    with ExitStack() as stack:
        primary = stack.enter_context(copy_of(migrated))
        standby = stack.enter_context(copy_of(migrated, standby_of=primary))
        proxy = stack.enter_context(Proxy(("127.0.0.1", primary.port)))
        stack.callback(use_database, dict(connection.settings_dict))
        login = {"USER": servers.APP, "PASSWORD": servers.PASSWORDS[servers.APP]}
        use_database({"HOST": "127.0.0.1", "PORT": str(proxy.port), "NAME": NAME, **login})
        yield Pair(primary, standby, proxy)


@contextmanager
def copy_of(data: Path, standby_of: servers.TestServer | None = None) -> Iterator[servers.TestServer]:
    server = servers.private(MAJOR)
    try:
        server.stop()
        copy = server.cluster.data
        shutil.rmtree(copy)
        shutil.copytree(data, copy)
        if standby_of is not None:
            (copy / "standby.signal").touch()
            with (copy / "postgresql.conf").open("a") as conf:
                conf.write(f"primary_conninfo = '{standby_of.superuser_url()}'\n")
        if server.cluster.account is not None:
            chown_tree(copy, server.cluster.account)
        server.start()
        yield server
    finally:
        servers.discard(server)


def use_database(parameters: dict[str, Any]) -> None:
    connections.close_shared_connection()
    connection.close()
    connection.settings_dict.update(parameters)


def finished(job_id: uuid.UUID) -> BackupJob:
    row = until(BackupJob.objects.filter(id=job_id, completed_at__isnull=False).first, "the backup ends")
    assert row is not None
    return row


@pytest.mark.parametrize("level", ["server", "database"])
def test_metadata_failover_moves_all_connections_to_the_new_primary_and_fails_no_job(
    pair: Pair, level: str, start_worker: StartWorker, slow_backup: StartBackup, user: User, tmp_path: Path
) -> None:
    defaults = {"HEARTBEAT_SECONDS": 15, "STALE_SECONDS": 90, "POLL_SECONDS": 5}
    worker = start_worker(DATABASE_URL=pair.url, **defaults)
    website = Website(tmp_path / "web.log", DATABASE_URL=pair.url)
    try:
        with Listeners() as pages:
            page = pages.add(website.port, credentials(user))
            pages.until_all_listen()
            until(lambda: "worker ready" in worker.text(), "the worker is ready")
            assert website.request(user, "GET", "/api/status").status == 200
            running = slow_backup(8)
            running.wait_until_dumping()

            pair.make_read_only(level)
            pair.promote()
            new = slow_backup(0.1)  # Its database is registered only on the new primary.

            until(
                lambda: pair.sessions_on_old_primary() == 0,
                "all connections have left the old primary",
                seconds=FAILOVER_SECONDS,
            )
            for backup in (running, new):
                row = finished(backup.id)
                assert (row.status, row.error) == ("completed", None)
                assert TimelineLine.objects.filter(job_id=backup.id, event="claimed").count() == 1
            last = str(slow_backup(0.1).id)
            pages.until(
                lambda: any(
                    (e.data.get("id"), e.data.get("event")) == (last, "completed") for e in page.events
                ),
                "the stream that was opened before the failover reports a job",
            )
        assert json.loads(website.request(user, "GET", "/api/status").read())["problems"] == []
    finally:
        website.stop()


def test_a_job_claimed_on_the_new_primary_never_reads_from_the_old_one(
    pair: Pair, make_database: Callable[..., Database], slow_source: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The shared connection may have passed its last check just before the failover."""
    monkeypatch.setattr(base, "RECHECK_SECONDS", 3600.0)
    monkeypatch.setattr(connections, "PROBE_AFTER_SECONDS", 3600.0)
    process = QueueProcess(
        ProcessIdentity(new_process_name("backup"), "backup", concurrency=1), KindProcessor()
    )
    process.run_once()
    with connections.shared_connection():
        assert not Database.objects.exists()
    pair.make_read_only()
    pair.promote()
    database = make_database(slow_source)
    job_id = services.enqueue_backup(database, {}, by=database.user)
    try:
        process.run_once()
        assert finished(job_id).error is None
    finally:
        process._listener.close()


@pytest.mark.parametrize("level", READ_ONLY_STATEMENTS)
def test_busy_metadata_connection_switches_to_the_new_primary_after_failover(pair: Pair, level: str) -> None:
    def port() -> int:
        with connections.shared_connection():
            return int(fetch_rows("SELECT inet_server_port() AS port", {})[0]["port"])

    assert port() == pair.primary.port
    pair.make_read_only(level)
    pair.promote()
    until(lambda: port() == pair.standby.port, "it reads from the new primary", seconds=FAILOVER_SECONDS)


def test_backup_waits_while_the_metadata_db_is_read_only_and_completes_after_failover(
    pair: Pair, start_worker: StartWorker, slow_backup: StartBackup
) -> None:
    worker = start_worker("--queue", "backup", DATABASE_URL=pair.url)
    backup = slow_backup(3)
    backup.wait_until_dumping()
    pair.make_read_only()
    until(lambda: "a job is waiting to save its state" in worker.text(), "the dump has ended")
    pair.promote()
    assert finished(backup.id).error is None
    backup.assert_whole()
    assert backup.queued.stalls == 0


def test_connection_that_overrides_its_roles_read_only_default_counts_as_writable(pair: Pair) -> None:
    options = "-c default_transaction_read_only=off"
    with psycopg.connect(pair.url, autocommit=True) as plain:
        assert not base.is_read_only(plain)
        pair.make_read_only("role")
        assert base.is_read_only(plain)
    with psycopg.connect(pair.url, autocommit=True, options=options) as overriding:
        assert not base.is_read_only(overriding)
