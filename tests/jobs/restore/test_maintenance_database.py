"""Jobs lock and swap through any database that their role can reach, and "postgres" can be replaced."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest
from django.db.models.functions import Now
from psycopg import sql

from jobs.databases.discovery import PREVIOUS_DATABASE_REASON, discover
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupJob, QueuedJob
from jobs.restore.check import check_restore
from jobs.restore.enqueue import RestoreOrder
from jobs.runtime.control import JobControl
from jobs.runtime.interface import HandBack
from jobs.target.lock import TargetLock, lock_target
from jobs.undo.operations import drop_previous, redo, undo
from pgbr.postgres.client.connection.conninfo import Conninfo
from tests import servers
from tests.jobs.restore.conftest import Restores, completed, databases, number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

# An imitation of Aiven and DigitalOcean for "doadmin". "single" reaches only its own database.
RULES = """
host postgres,template1 doadmin all reject
host own single all scram-sha-256
host all single all reject
"""
VALUE = "SELECT n FROM t"


@pytest.fixture
def server() -> Iterator[servers.TestServer]:
    server = servers.private(17)
    rules = server.cluster.data / "pg_hba.conf"
    rules.write_text(RULES + rules.read_text())
    server.stop("fast")
    server.start()
    for role in ("doadmin", "single"):
        server.execute(sql.SQL("CREATE ROLE {} LOGIN CREATEDB PASSWORD 'pw'").format(sql.Identifier(role)))
    yield server
    servers.discard(server)


def changed_after_backup(restores: Restores, url: str) -> BackupJob:
    """Back up a table that holds 1, then change that to 2."""
    with psycopg.connect(url, autocommit=True) as session:
        session.execute("CREATE TABLE t AS SELECT 1 AS n")
        backup = restores.backups.take(url, {}, max_parallel=1)
        session.execute("UPDATE t SET n = 2")
    return backup


@contextmanager
def locked(url: str, name: str, folder: Path, job_id: uuid.UUID | None = None) -> Iterator[TargetLock]:
    conninfo, now = Conninfo.parse(url), datetime.now(UTC)
    with lock_target(conninfo, name, folder, job_id or uuid.uuid4(), now, JobControl()) as lock:
        yield lock


@pytest.mark.parametrize(
    ("name", "role", "other"),
    [("postgres", "postgres", ""), ("doapp", "doadmin", "defaultdb"), ("doapp", "doadmin", "reports")],
)
def test_replace_undo_and_redo_work_with_a_maintenance_database_other_than_postgres(
    restores: Restores, server: servers.TestServer, name: str, role: str, other: str
) -> None:
    for one in {name, other} - {"postgres", ""}:
        server.create_database(one, role)
    backup = changed_after_backup(restores, server.url(name, role, None if role == "postgres" else "pw"))
    database, user = backup.database, backup.user
    assert database is not None
    assert not check_restore(RestoreOrder(database, "replace", name, backup=backup), by=user).stops
    row = completed(restores.take(database, backup, "replace", name))
    assert number(server, name, VALUE) == 1
    reasons = {found.name: found.reason for found in discover(database, by=user)}
    assert reasons[row.kept_name or ""] == PREVIOUS_DATABASE_REASON
    assert restores.backups.of(database, {}).status == "completed"
    for action, value in ((undo, 2), (redo, 1)):
        action(row, by=user)
        row.refresh_from_db()
        assert number(server, name, VALUE) == value
    drop_previous(row, by=user)
    assert databases(server) == {"postgres", "template0", "template1", name, other} - {""}


def test_migration_can_replace_the_database_named_postgres(
    restores: Restores, server: servers.TestServer
) -> None:
    source = server.create_database("source")
    server.execute(sql.SQL("CREATE TABLE t AS SELECT 1 AS n; GRANT SELECT ON t TO app"), "source")
    server.execute(sql.SQL("CREATE TABLE t AS SELECT 2 AS n; GRANT SELECT ON t TO app"))
    completed(restores.migrate(MigrationOrder(source, server.superuser_url(), "replace", "postgres")))
    assert number(server, "postgres", VALUE) == 1


def test_role_without_a_maintenance_database_is_advised_to_restore_with_clean(
    restores: Restores, server: servers.TestServer
) -> None:
    server.create_database("own", "single")
    backup = changed_after_backup(restores, server.url("own", "single", "pw"))
    assert backup.database is not None
    for mode in ("", "empty"):
        result = check_restore(RestoreOrder(backup.database, mode, "own", backup=backup), by=backup.user)
        assert "use `--mode existing --clean`" in result.refusal
    completed(restores.take(backup.database, backup, "existing", "own", {"clean": True}))
    assert number(server, "own", VALUE) == 1


def test_jobs_in_different_maintenance_databases_exclude_each_other(
    server: servers.TestServer, tmp_path: Path
) -> None:
    server.create_database("defaultdb", "doadmin")
    with locked(server.url("absent", "doadmin", "pw"), "absent", tmp_path) as first:
        assert first.maintenance_session.info.dbname == "defaultdb"
        with (
            pytest.raises(HandBack, match="is using"),
            locked(server.superuser_url(), "absent", tmp_path),
        ):
            pass
    with locked(server.superuser_url(), "absent", tmp_path):
        pass


def test_replacing_the_postgres_database_waits_for_its_locks_and_diverts_new_ones(
    restores: Restores, server: servers.TestServer, tmp_path: Path
) -> None:
    url = server.superuser_url()
    backup = changed_after_backup(restores, url)
    assert backup.database is not None
    earlier = completed(restores.take(backup.database, backup, "new", "copy"))
    with locked(url, "copy", tmp_path, earlier.id) as other:
        job = restores.order(backup.database, backup, "replace", "postgres")
        restores.run("restore").join(60)
        assert f"job {earlier.id}, which holds its lock in" in (
            QueuedJob.objects.get(id=job).last_error or ""
        )
        other.confirm()
    QueuedJob.objects.filter(id=job).update(run_at=Now())
    completed(restores.finish(job))
    assert number(server, "postgres", VALUE) == 1
    with locked(url, "postgres", tmp_path) as replacing:
        replacing.reserve_for_swap()
        with locked(url, "new", tmp_path) as later:
            assert later.maintenance_session.info.dbname == "copy"
            server.execute(sql.SQL("CREATE DATABASE unblocked TEMPLATE template1"))
