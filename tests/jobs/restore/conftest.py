"""Target databases, and fixtures that run restores and migrations in this process."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import psycopg
import pytest

from dashboard.wiring.handlers import KindProcessor
from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import BackupJob, Database, MigrationJob, QueuedJob, RestoreJob, Upload
from jobs.queue.claim import claim
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.worker.runner import JobRun
from tests import sample, servers
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.backup.conftest import backups as backups
from tests.jobs.backup.conftest import folder as folder
from tests.jobs.backup.conftest import in_a_thread as in_a_thread
from tests.jobs.backup.conftest import make_source as make_source
from tests.jobs.backup.conftest import samples as samples
from tests.jobs.backup.conftest import seaweed_server as seaweed_server
from tests.jobs.backup.conftest import shop as shop
from tests.jobs.backup.conftest import tool_folders as tool_folders


@dataclass
class Restores:
    """Enqueues restores, runs them as a worker does, and inspects the results."""

    backups: Backups
    made: list[tuple[servers.TestServer, str]] = field(default_factory=list)

    def name(self, word: str = "copy") -> str:
        return f"{word} {uuid.uuid4().hex[:8]}"

    def at(
        self, server: servers.TestServer, name: str, user: str = servers.RESTORER, **columns: Any
    ) -> Database:
        """Register a database that need not exist, by default with a role that has CREATEDB."""
        self.made.append((server, name))
        return self.backups.register(server.url(name, user), name=f"at-{uuid.uuid4().hex[:8]}", **columns)

    def target(self, server: servers.TestServer, statements: str = "", name: str = "") -> str:
        """Create a database and return its name."""
        name = name or self.name("target")
        url = server.create_database(name)
        self.made.append((server, name))
        if statements:
            with psycopg.connect(url, autocommit=True) as session:
                session.execute(statements.encode())
        return name

    def order(
        self,
        database: Database,
        source: BackupJob | Upload,
        mode: str,
        name: str,
        flags: Mapping[str, Any] | None = None,
        accept: tuple[str, ...] = (),
    ) -> uuid.UUID:
        order = RestoreOrder(
            database,
            mode,
            name,
            flags or {},
            backup=source if isinstance(source, BackupJob) else None,
            upload=source if isinstance(source, Upload) else None,
            accept=accept,
        )
        return enqueue_restore(order, by=self.backups.user)

    def take(self, *arguments: Any, **keywords: Any) -> RestoreJob:
        """Enqueue and run a restore, and return its finished row."""
        return self.finish(self.order(*arguments, **keywords))

    def finish(self, job_id: uuid.UUID) -> RestoreJob:
        self.run("restore").join(120)
        row = RestoreJob.objects.get(id=job_id)
        queued = QueuedJob.objects.get(id=job_id)
        assert (queued.status, queued.last_error) == (row.status, row.error)
        assert row.completed_at is not None, (row.status, queued.last_error)
        return row

    def migrate(self, order: MigrationOrder) -> MigrationJob:
        job_id = enqueue_migration(order, by=self.backups.user)
        self.run("migration").join(120)
        row = MigrationJob.objects.get(id=job_id)
        assert row.completed_at is not None, (row.status, QueuedJob.objects.get(id=job_id).last_error)
        return row

    def run(self, queue: str) -> threading.Thread:
        """Claim the queue's due jobs and run them in a new thread."""
        runs = [JobRun(job, KindProcessor()) for job in claim(queue, 50, "tests")]

        def work() -> None:
            for run in runs:
                run.run()

        thread = threading.Thread(target=work)
        thread.start()
        return thread

    def upload(self, content: bytes, name: str = "dump") -> Upload:
        from jobs.catalog.uploads.store import receive_upload

        return receive_upload(self.backups.user, name, iter([content]), len(content))


def completed[Row: (RestoreJob, MigrationJob)](row: Row) -> Row:
    assert (row.status, row.error) == ("completed", None), row.error
    return row


def databases(server: servers.TestServer) -> set[str]:
    with psycopg.connect(server.superuser_url(), autocommit=True) as session:
        return {name for (name,) in session.execute("SELECT datname FROM pg_database").fetchall()}


def stray(server: servers.TestServer) -> set[str]:
    """Return the temporary databases that this test's jobs currently have on the server."""
    ours = {job_id.hex for job_id in QueuedJob.objects.values_list("id", flat=True)}
    return {name for name in databases(server) if name.startswith("pgbr_") and name[5:37] in ours}


def number(server: servers.TestServer, name: str, query: str) -> Any:
    with psycopg.connect(server.superuser_url(name), autocommit=True) as session:
        row = session.execute(query.encode()).fetchone()
    return row[0] if row else None


def database_facts(server: servers.TestServer, name: str) -> tuple[object, ...]:
    """Return the database's owner, encoding, locale and settings."""
    with psycopg.connect(server.superuser_url(), autocommit=True) as session:
        return (
            session.execute(
                """SELECT pg_get_userbyid(datdba), pg_encoding_to_char(encoding), datcollate, datctype,
            (SELECT setconfig FROM pg_db_role_setting WHERE setdatabase = d.oid AND setrole = 0)
            FROM pg_database d WHERE datname = %s""",
                [name],
            ).fetchone()
            or ()
        )


@dataclass
class Failing:
    """Runs restores that must fail cleanly.

    The target must be unchanged, with no temporary database or scratch file left behind.
    """

    restores: Restores
    server: servers.TestServer
    before: str = "CREATE TABLE precious AS SELECT n FROM generate_series(1, 9) AS n"

    def target(self, mode: str) -> str:
        if mode == "new":
            return self.restores.name()
        return self.restores.target(self.server, "" if mode == "empty" else self.before)

    def take(
        self,
        source: BackupJob | Upload,
        mode: str,
        flags: Mapping[str, Any],
        *words: str,
        name: str = "",
        user: str = servers.RESTORER,
    ) -> RestoreJob:
        """Run a restore, assert that it fails with all of `words` in its error, and return its row."""
        name = name or self.target(mode)
        at = self.restores.at(self.server, name, user)
        state = self._state(name)
        row = self.restores.take(at, source, mode, name, flags)
        self.require(row, *words)
        assert self._state(name) == state
        return row

    def require(self, row: RestoreJob | MigrationJob, *words: str) -> None:
        assert row.status == "failed", row.warnings
        assert [word for word in words if word not in (row.error or "")] == [], row.error
        assert "Internal error" not in (row.error or "")
        assert stray(self.server) == set()
        assert self.restores.backups.scratch() == []

    def _state(self, name: str) -> object:
        if name not in databases(self.server):
            return None
        oid = number(self.server, "postgres", f"SELECT oid FROM pg_database WHERE datname = '{name}'")
        return oid, sample.rows(self.server, name)


@pytest.fixture
def failing(restores: Restores) -> Failing:
    return Failing(restores, servers.get(17))


@pytest.fixture
def restores(backups: Backups) -> Iterator[Restores]:
    made = Restores(backups)
    yield made
    for server, name in set(made.made):
        _drop(server, name)


@pytest.fixture
def postgresql_19(backups: Backups, settings) -> servers.TestServer:
    """Return the shared server of version 19, and let jobs use its programs. It is not available in CI."""
    server = servers.get(19)
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(server.cluster.tools.bin)]
    return server


def _drop(server: servers.TestServer, name: str) -> None:
    for found in databases(server):
        if found == name or found.startswith((f"{name}_before_", f"{name}_undone_")):
            server.drop_database(found)


def same(server: servers.TestServer, source: Source, name: str) -> None:
    """Assert that the database `name` has the same rows and definitions as the source."""
    assert sample.rows(server, name) == sample.rows(source.server, source.name)
    assert sample.definitions(server, name) == sample.definitions(source.server, source.name)
