"""A restore uses what its target can afford, leaves no setting behind, and streams if the disk is full."""

from __future__ import annotations

import errno
import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from psycopg import sql

from jobs.catalog.artifact import VerifyingReader
from jobs.models import BackupJob, RestoreJob
from jobs.restore import prepare, staging
from jobs.restore.tuning import MIB, tune_for
from pgbr.postgres.introspect.target import inspect_target
from pgbr.storage.base import Store
from tests import servers
from tests.deploy.pooler import run_pgbouncer
from tests.jobs.backup.conftest import Source
from tests.jobs.catalog.copier.conftest import file_of
from tests.jobs.restore.conftest import Failing, Restores, completed, number
from tests.jobs.restore.helpers import EMPTY, pooled_url, route
from tests.waiting import until

GIB = 1024 * MIB
# Refreshing the view records the settings of the session that restores it.
SEEN = """
CREATE TABLE orders AS SELECT generate_series(1, 50) AS n;
CREATE MATERIALIZED VIEW seen AS
    SELECT current_setting('maintenance_work_mem') || ' ' || current_setting('synchronous_commit') AS settings
"""
DEFAULTS = """
SELECT count(*) FROM pg_db_role_setting
WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND setconfig::text ~ 'maintenance_work_mem|synchronous_commit'
"""
COUNT = "SELECT count(*) FROM orders"


@pytest.mark.parametrize(
    ("facts", "jobs", "memory"),
    [
        ({}, 4, None),
        ({"shared_buffers_bytes": 180 * MIB, "effective_cache_bytes": 360 * MIB}, 4, None),
        ({"shared_buffers_bytes": 2 * GIB}, 4, "512MB"),
        ({"shared_buffers_bytes": 2 * GIB, "effective_cache_bytes": GIB}, 4, "128MB"),
        ({"shared_buffers_bytes": 2 * GIB, "maintenance_bytes": 2 * GIB}, 2, None),
        ({"maintenance_bytes": 256 * MIB}, 2, None),
        ({"parallel_workers": 0}, 2, None),
        ({"parallel_workers": 64, "shared_buffers_bytes": 64 * GIB, "effective_cache_bytes": 99 * GIB},
         8, "1024MB"),
        ({"parallel_workers": 64, "shared_buffers_bytes": 2 * GIB, "pooled": True}, 4, "512MB"),
        ({"free_connections": 5}, 2, None),
        ({"free_connections": 0}, 1, "128MB"),
        ({"database_free_connections": 0}, 4, None),
    ],
)  # fmt: skip
def test_restore_jobs_and_maintenance_work_mem_are_sized_to_the_target_server(
    facts: dict[str, Any], jobs: int, memory: str | None
) -> None:
    tuning = tune_for(replace(EMPTY, **facts), via_swap=True)
    assert (tuning.jobs, tuning.settings(jobs, via_swap=True).get("maintenance_work_mem")) == (jobs, memory)


@pytest.mark.parametrize(
    ("facts", "jobs", "workers"),
    [
        ({}, 4, "0"),
        ({}, 2, None),
        ({"shared_buffers_bytes": 2 * GIB}, 4, None),
        ({"maintenance_bytes": 256 * MIB}, 4, None),
        ({"client_settings": frozenset({"max_parallel_maintenance_workers"})}, 4, None),
    ],
)
def test_parallel_index_builds_are_disabled_only_for_many_jobs_on_a_small_server(
    facts, jobs, workers
) -> None:
    settings = tune_for(replace(EMPTY, **facts), via_swap=True).settings(jobs, via_swap=True)
    assert settings.get("max_parallel_maintenance_workers") == workers


def test_direct_restore_respects_the_databases_connection_limit_and_memory_setting() -> None:
    facts = replace(EMPTY, database_free_connections=3, database_maintenance_bytes=GIB)
    tuning = tune_for(facts, via_swap=False)
    assert (tuning.jobs, tuning.settings(1, via_swap=False)) == (1, {})


@pytest.fixture(scope="module")
def large_memory_server() -> Iterator[servers.TestServer]:
    server = servers.private(17)
    for setting in ("shared_buffers = '512MB'", "synchronous_commit = on", "wal_writer_delay = '10s'"):
        server.execute(sql.SQL("ALTER SYSTEM SET {}").format(sql.SQL(setting)))
    server.stop("fast")
    server.start()
    yield server
    servers.discard(server)


@pytest.fixture(scope="module")
def source(make_source: Callable[..., Source]) -> Source:
    return make_source(17, SEEN)


def test_target_inspection_reads_role_and_database_connection_limits(
    large_memory_server: servers.TestServer,
) -> None:
    large_memory_server.execute(sql.SQL("CREATE ROLE few LOGIN PASSWORD 'x' CONNECTION LIMIT 6"))
    large_memory_server.execute(sql.SQL("CREATE DATABASE few CONNECTION LIMIT 3"))
    with psycopg.connect(large_memory_server.url("few", "few", "x"), autocommit=True) as session:
        facts = inspect_target(session, session, "few")
    assert (facts.free_connections, facts.database_free_connections, facts.pooled) == (5, 2, False)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("format_", "mode", "options", "seen"),
    [
        ("custom", "new", "", "128MB off"),
        ("plain", "new", "", "512MB off"),
        ("custom", "empty", "", "512MB on"),
        ("custom", "empty", "-c synchronous_commit%3Dlocal", "512MB local"),
        ("custom", "new", "-c maintenance_work_mem%3D2MB", "2MB off"),
        ("plain", "new", "-c synchronous_commit%3Dlocal", "512MB local"),
    ],
)
def test_tuned_settings_apply_during_the_restore_and_are_not_left_on_the_database(
    restores: Restores, source: Source, large_memory_server: servers.TestServer,
    format_: str, mode: str, options: str, seen: str,
) -> None:  # fmt: skip
    backup = restores.backups.take(source.url, {"format": format_})
    name = restores.target(large_memory_server) if mode == "empty" else restores.name()
    url = large_memory_server.url(name, servers.RESTORER)
    url += f"{'&' if '?' in url else '?'}options={options.replace(' ', '%20')}" if options else ""
    completed(restores.take(restores.backups.register(url), backup, mode, name))
    assert (number(large_memory_server, name, "TABLE seen"), number(large_memory_server, name, DEFAULTS)) == (
        seen,
        0,
    )


@pytest.mark.django_db(transaction=True)
def test_tuned_restore_settings_apply_through_pgbouncer_and_are_not_left_behind(
    restores: Restores, source: Source, large_memory_server: servers.TestServer
) -> None:
    backup = restores.backups.take(source.url, {})
    routes = route("*").replace(f"port={source.server.port} ", f"port={large_memory_server.port} ")
    with run_pgbouncer(routes, "session") as port:
        completed(
            restores.take(restores.backups.register(pooled_url(port, "pooled")), backup, "new", "pooled")
        )
        with psycopg.connect(pooled_url(port, "pooled")) as session:
            assert session.execute("SHOW synchronous_commit").fetchone() == ("on",)
    assert (
        number(large_memory_server, "pooled", "TABLE seen"),
        number(large_memory_server, "pooled", DEFAULTS),
    ) == ("128MB off", 0)


@pytest.mark.django_db(transaction=True)
def test_restore_with_synchronous_commit_off_survives_a_server_crash_after_it_ends(
    restores: Restores, source: Source, large_memory_server: servers.TestServer
) -> None:
    """The WAL writer is slow here, so commits that nothing has waited for are lost."""
    backup, name = restores.backups.take(source.url, {}), restores.name()
    completed(restores.take(restores.at(large_memory_server, name), backup, "new", name))
    large_memory_server.stop("immediate")
    large_memory_server.start()
    assert (number(large_memory_server, name, COUNT), number(large_memory_server, name, "TABLE seen")) == (
        50,
        "128MB off",
    )


def restore(restores: Restores, backup: BackupJob, flags: dict[str, Any]) -> RestoreJob:
    name = restores.name()
    return completed(restores.take(restores.at(servers.get(17), name), backup, "new", name, flags))


@pytest.mark.django_db(transaction=True)
def test_restore_with_a_large_table_analyzes_every_table_in_several_sessions(
    restores: Restores, make_source: Callable[..., Source], monkeypatch: pytest.MonkeyPatch
) -> None:
    tables = """
        CREATE TABLE "Big %s" AS SELECT generate_series(1, 40000) AS n; CREATE TABLE small AS SELECT 1 AS n;
        CREATE TABLE root (n int) PARTITION BY LIST (n); CREATE TABLE leaf PARTITION OF root DEFAULT;
        INSERT INTO root VALUES (1); CREATE MATERIALIZED VIEW view AS TABLE small"""
    backup = restores.backups.take(make_source(17, tables).url, {})
    execute, plain = psycopg.Connection.execute, []
    backend_pids: set[int] = set()

    def spy(session: Any, query: Any, *arguments: Any, **keywords: Any) -> Any:
        plain.append(query == "ANALYZE")
        if isinstance(query, sql.Composed) and query.as_string(session).startswith("ANALYZE "):
            backend_pids.add(session.info.backend_pid)
            # Otherwise one session could finish every table before the other one starts.
            until(lambda: len(backend_pids) > 1, "a second session runs ANALYZE")
        return execute(session, query, *arguments, **keywords)

    monkeypatch.setattr(psycopg.Connection, "execute", spy)
    row = restore(restores, backup, {})
    analyzed = (
        "SELECT array_agg(tablename::text ORDER BY tablename) FROM pg_stats WHERE schemaname = 'public'"
    )
    assert number(servers.get(17), row.target_name, analyzed) == ["Big %s", "leaf", "root", "small", "view"]
    assert (row.warnings, any(plain)) == ([], False)
    assert len(backend_pids) > 1


@pytest.mark.django_db(transaction=True)
def test_restore_analyzes_only_the_catalogs_that_have_grown(restores, make_source):
    tables = "".join(f"CREATE TABLE t{each} (id int PRIMARY KEY);" for each in range(100))
    row = restore(restores, restores.backups.take(make_source(17, tables).url, {}), {})

    count = "SELECT pg_stat_get_analyze_count('{}'::regclass)"
    names = ("t99", "pg_operator")
    assert [number(servers.get(17), row.target_name, count.format(name)) for name in names] == [1, 0]
    # If autovacuum gets to the grown catalog first, the restore has no reason to analyze it again.
    either = "SELECT analyze_count + autoanalyze_count FROM pg_stat_sys_tables WHERE relname = 'pg_attribute'"
    assert number(servers.get(17), row.target_name, either) > 0


@pytest.mark.django_db(transaction=True)
def test_checksum_mismatch_found_after_the_load_fails_the_restore_before_the_swap(
    failing: Failing, shop: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = failing.restores.backups.take(shop.url, {"compress": "none"})
    path = file_of(backup.copies.get())
    path.chmod(0o600)
    path.write_bytes(path.read_bytes().replace(b"\x0049\n", b"\x0048\n"))
    read_file, load_staged, loaded = VerifyingReader.read_file, staging.ArchiveLoader.load_staged, []

    def late(reader: VerifyingReader, path: Path) -> None:
        until(lambda: loaded, "the load has ended")
        read_file(reader, path)

    monkeypatch.setattr(VerifyingReader, "read_file", late)
    monkeypatch.setattr(
        staging.ArchiveLoader, "load_staged", lambda *given: loaded.append(load_staged(*given))
    )
    failing.take(backup, "replace", {}, "checksum mismatch", "is unchanged")
    assert backup.copies.get().state != "good"


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("noticed", "flags"),
    [("before", {"jobs": 2}), ("before", {"tables": ["orders"]}), ("by the guard", {}), ("by a write", {})],
)
def test_restore_streams_the_dump_with_one_job_when_temporary_disk_space_runs_out(
    restores: Restores, shop: Source, monkeypatch: pytest.MonkeyPatch, noticed: str, flags: dict[str, Any]
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    backup = restores.backups.take(shop.url, {})
    for store in Store.__subclasses__():  # as if the storage were on another file system
        monkeypatch.setattr(store, "link", lambda *_: False)
    if noticed == "before":
        monkeypatch.setattr(prepare, "_staging_bytes", lambda _: 2**60)
    elif noticed == "by the guard":
        monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    else:
        monkeypatch.setattr(staging.DiskSpaceGuard, "reserve", full)
    row = restore(restores, backup, flags)
    assert number(shop.server, row.target_name, COUNT) == 50
    assert ["streamed with one job" in warning for warning in row.warnings] == [True]
