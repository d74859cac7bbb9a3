"""A backup reuses its source connection, and shares the server's globals without ever getting stale ones."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from django.contrib.auth.models import User
from psycopg import sql

from dashboard.wiring.handlers import KindProcessor
from jobs.backup import concurrency_limit, processor
from jobs.backup import globals as server_globals
from jobs.backup.fingerprinter import Fingerprinter
from jobs.models import BackupJob
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.fingerprint import read_fingerprint
from pgbr.postgres.fingerprint.definitions import ABSENT_KINDS
from tests import servers
from tests.jobs.backup.conftest import Backups, MakeSource, Source
from tests.waiting import PATIENCE, until

SESSIONS = "SELECT sessions FROM pg_stat_database WHERE datname = %s"
CONNECTED = "SELECT pid FROM pg_stat_activity WHERE datname = %s AND backend_type = 'client backend'"
TABLE = "CREATE TABLE orders AS SELECT 1 AS n"


@pytest.fixture
def dumpalls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets the database's name whenever pg_dumpall runs."""
    runs, dump_globals = [], server_globals.dump_globals

    def counted(source: Any, *others: Any) -> tuple[bytes, str | None]:
        runs.append(source.conninfo.dbname)
        return dump_globals(source, *others)

    monkeypatch.setattr(server_globals, "dump_globals", counted)
    return runs


@pytest.fixture(scope="module")
def quiet() -> Iterator[Source]:
    """Yield a database on a server whose roles no other test changes."""
    server = servers.private(17)
    try:
        source = Source(server, "shop", server.create_database("shop"))
        with psycopg.connect(source.url, autocommit=True) as session:
            session.execute(TABLE)
        yield source
    finally:
        servers.discard(server)


def globals_of(backups: Backups, row: BackupJob) -> str:
    backups.assert_whole(row)
    return backups.read(row, f"{row.storage_key}.globals.sql").decode()


def sessions(source: Source) -> int:
    with psycopg.connect(source.server.superuser_url(), autocommit=True) as admin:
        until(lambda: not admin.execute(CONNECTED, [source.name]).fetchall(), "all sessions have ended")
        return int((admin.execute(SESSIONS, [source.name]).fetchone() or (0,))[0])


def test_a_backup_connects_once_for_itself_and_once_for_pg_dump(
    backups: Backups, quiet: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    cancelled = []
    monkeypatch.setattr(Fingerprinter, "_cancel", lambda _, session: cancelled.append(session))
    backups.take(quiet.url, {})
    before = sessions(quiet)
    row = backups.take(quiet.url, {})
    assert (row.warnings, bool((row.manifest or {})["fingerprint"])) == ([], True)
    assert sessions(quiet) - before == 2
    assert not cancelled


def test_consecutive_backups_reuse_the_concurrency_limits_lock_connection(
    backups: Backups, quiet: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    spare = "SELECT pid FROM pg_stat_activity WHERE datname = 'postgres' AND application_name = 'pgbr'"
    locks = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory'"
    with psycopg.connect(quiet.server.superuser_url(), autocommit=True) as admin:
        with monkeypatch.context() as patch:
            patch.setattr(concurrency_limit, "SPARE_SECONDS", PATIENCE)
            backups.take(quiet.url, {}, max_parallel=1)
            ((pid,),) = admin.execute(spare)
            backups.take(quiet.url, {}, max_parallel=1)
            assert admin.execute(spare).fetchall() == [(pid,)]
            assert not admin.execute(locks).fetchall()
        admin.execute("SELECT pg_terminate_backend(%s, 10000)", [pid])
        row = backups.take(quiet.url, {}, max_parallel=1)
        assert (row.status, row.warnings) == ("completed", [])
        until(lambda: not admin.execute(spare).fetchall(), "the unused connection is closed")


@pytest.mark.parametrize("major", [min(servers.MAJORS), max(servers.MAJORS)])
def test_fingerprint_skips_an_object_kind_only_if_the_database_has_none(
    make_source: MakeSource, major: int
) -> None:
    source = make_source(major, TABLE)
    function = "CREATE FUNCTION public.f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'"
    with psycopg.connect(source.server.superuser_url(source.name)) as session:
        assert len(session.execute(ABSENT_KINDS).fetchall()) == 10
        for kind, change in (
            ("view", "CREATE VIEW v AS SELECT 1"),
            ("materialized view", "CREATE MATERIALIZED VIEW v AS SELECT 1"),
            ("function", function),
            ("trigger", f"{function}; CREATE TRIGGER t AFTER INSERT ON orders EXECUTE FUNCTION f()"),
            ("rule", "CREATE RULE r AS ON INSERT TO orders DO NOTHING"),
            ("policy", "CREATE POLICY p ON orders USING (true)"),
            ("type", "CREATE TYPE t AS (n int)"),
            ("type", "CREATE TYPE t AS ENUM ()"),
            ("type", "CREATE TYPE t AS RANGE (subtype = int)"),
            ("type", "CREATE DOMAIN t AS int"),
            ("grant", "GRANT SELECT ON orders TO PUBLIC"),
            ("grant", "GRANT SELECT (n) ON orders TO PUBLIC"),
            ("grant", f"{function}; REVOKE ALL ON FUNCTION f() FROM PUBLIC"),
            ("grant", "GRANT USAGE ON SCHEMA public TO pg_monitor"),
            ("grant", "CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO PUBLIC"),
            ("privilege", "REVOKE TRUNCATE ON orders FROM app"),
            ("privilege", "CREATE DOMAIN t AS int; REVOKE USAGE ON TYPE t FROM PUBLIC"),
            ("privilege", "SELECT lo_create(7); GRANT SELECT ON LARGE OBJECT 7 TO PUBLIC"),
            ("default privilege", "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC"),
        ):
            session.execute(change)
            assert read_fingerprint(session, DumpFlags(), "counts").kinds[kind].named, change
            session.rollback()


def test_concurrent_backups_of_a_server_share_one_run_of_pg_dumpall(
    backups: Backups, quiet: Source, dumpalls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_globals, "SHARED_RUN_SECONDS", PATIENCE)
    for url in (quiet.url, quiet.server.create_database("second"), quiet.server.create_database("third")):
        backups.order(backups.register(url))
    threads = [
        threading.Thread(target=JobRun(job, KindProcessor()).run) for job in claim("backup", 5, "tests")
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert ["CREATE ROLE app" in globals_of(backups, row) for row in BackupJob.objects.all()] == [True] * 3
    assert len(dumpalls) == 1


def test_every_change_to_the_globals_is_in_the_next_backup(backups: Backups, quiet: Source) -> None:
    database = backups.register(quiet.server.superuser_url(quiet.name))
    before = globals_of(backups, backups.of(database, {}))
    for change, expected in (
        ("CREATE ROLE newcomer", "CREATE ROLE newcomer"),
        ("GRANT pg_read_all_data TO newcomer", "pg_read_all_data TO newcomer"),  # Its secrets are now saved.
        (f"ALTER ROLE newcomer PASSWORD 'md5{'a' * 32}'", "a" * 32),
        ("GRANT pg_monitor TO newcomer", "GRANT pg_monitor TO newcomer"),
        ("ALTER ROLE newcomer SET work_mem = '7MB'", "work_mem TO '7MB'"),
        ("COMMENT ON ROLE newcomer IS 'just hired'", "just hired"),
        ("GRANT SET ON PARAMETER log_statement TO newcomer", "PARAMETER log_statement"),
    ):
        assert expected not in before
        quiet.server.execute(sql.SQL(change))
        before = globals_of(backups, backups.of(database, {}))
        assert expected in before


def test_globals_are_not_shared_between_roles_or_accounts(
    backups: Backups, quiet: Source, other_user: User, dumpalls: list[str]
) -> None:
    assert "SCRAM" in globals_of(backups, backups.take(quiet.server.superuser_url(quiet.name), {}))
    assert "SCRAM" not in globals_of(backups, backups.take(quiet.url, {}))
    backups.user = other_user
    backups.take(quiet.url, {})
    assert len(dumpalls) == 3


@pytest.mark.parametrize("major", [min(servers.MAJORS), max(servers.MAJORS)])
def test_new_role_appears_in_the_next_backups_globals_for_a_non_superuser(
    backups: Backups, make_source: MakeSource, major: int
) -> None:
    source, role = make_source(major, TABLE), f"new_{uuid.uuid4().hex[:8]}"
    backups.take(source.url, {})
    source.server.execute(sql.SQL("CREATE ROLE {}").format(sql.Identifier(role)))
    try:
        assert role in globals_of(backups, backups.take(source.url, {}))
    finally:
        source.server.execute(sql.SQL("DROP ROLE {}").format(sql.Identifier(role)))


def test_backup_reconnects_if_the_server_closed_its_reused_connection(
    backups: Backups, quiet: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    def disconnect_first(*arguments: Any) -> tuple[bytes, str | None]:
        found = server_globals.current_globals(*arguments)
        with psycopg.connect(quiet.server.superuser_url(), autocommit=True) as admin:
            ((pid,),) = admin.execute(f"{CONNECTED} ORDER BY backend_start DESC LIMIT 1", [quiet.name])
            admin.execute("SELECT pg_terminate_backend(%s, 10000)", [pid])
        return found

    monkeypatch.setattr(processor, "current_globals", disconnect_first)
    row = backups.take(quiet.url, {})
    assert (row.status, row.warnings, bool((row.manifest or {})["fingerprint"])) == ("completed", [], True)
