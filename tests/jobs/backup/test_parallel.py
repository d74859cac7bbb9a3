"""Parallel backups: the choice of `--jobs auto`, and packing while pg_dump runs."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from django.test import Client
from psycopg import sql

from dashboard.pages.backups.forms import DumpForm
from jobs.backup import packing, parallelism
from jobs.migrate.dump_options import migration_dump_flags
from jobs.models import BackupJob
from pgbr.crypto import age
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dumpfiles.archive.contents import inspect_dump
from tests.jobs.backup.conftest import Backups, MakeSource, Source
from tests.jobs.backup.restore_tools import members, restore
from tests.waiting import until

GB = 10**9
AUTO = {"format": "directory", "jobs": "auto"}
# With row security enabled, pg_dump waits in the middle of `slow` while the test holds advisory lock 1.
TABLES = """
    CREATE TABLE quick AS SELECT n, md5(n::text) FROM generate_series(1, 5000) n;
    CREATE TABLE slow AS SELECT n, md5(n::text) FROM generate_series(1, 5000) n;
    CREATE FUNCTION gate(n int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
        IF n = 4000 AND current_query() LIKE 'COPY%' THEN PERFORM pg_advisory_xact_lock_shared(1); END IF;
        RETURN true;
    END $$;
    CREATE POLICY gate ON slow USING (gate(n));
    ALTER TABLE slow ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY
"""
BLOCKED = {"format": "directory", "compress": "none", "enable_row_security": True}
CANCEL_BLOCKED = (
    "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))"
)


@pytest.fixture(scope="module")
def gated(make_source: MakeSource) -> Source:
    return make_source(17, TABLES)


@pytest.fixture
def gate(gated: Source, monkeypatch: pytest.MonkeyPatch) -> Iterator[psycopg.Connection[Any]]:
    monkeypatch.setattr(packing, "START_DELAY_SECONDS", 0)
    with psycopg.connect(gated.url, autocommit=True) as session:
        session.execute("SELECT pg_advisory_lock(1)")
        yield session


def until_only_slow_is_staged(backups: Backups) -> None:
    def is_stored() -> bool:
        stored = sum(path.stat().st_size for path in backups.root.glob("backups/**/.*.tar*"))
        return stored > 100_000 and len(list(backups.root.glob("scratch/*/dump/*"))) == 1

    until(is_stored, "the finished table and toc.dat are stored and deleted")


@pytest.mark.parametrize(("jobs", "encrypted"), [(1, False), (2, True)])
def test_finished_tables_are_stored_while_the_dump_runs(
    backups: Backups, gated: Source, gate: psycopg.Connection[Any], folder: Any, jobs: int, encrypted: bool
) -> None:
    key = age.generate_key()
    if encrypted:
        folder.seal_to = age.public_key(key)
        folder.save()
    job_id = backups.order(backups.register(gated.url), BLOCKED | {"jobs": jobs})
    thread = backups.start()
    until_only_slow_is_staged(backups)
    gate.close()
    thread.join(120)
    row = BackupJob.objects.get(id=job_id)
    backups.assert_whole(row)
    stored = backups.artifact(row)
    tar = b"".join(age.decrypt_stream([stored], [key])) if encrypted else stored
    assert members(tar).index("toc.dat") == 1
    for seekable in (True, False):
        assert inspect_dump(lambda at: iter([tar[at:]]), len(tar), seekable=seekable).format == "directory"
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        assert len({member.size for member in archive if member.name != "toc.dat"}) == 1
    try:
        restore(gated.server, tar, "x.tar", f"{gated.name} copy", backups.root / "restore")
    finally:
        gated.server.drop_database(f"{gated.name} copy")


@pytest.mark.parametrize("encrypted", [False, True])
def test_a_dump_that_fails_after_a_table_was_stored_leaves_nothing(
    backups: Backups, gated: Source, gate: psycopg.Connection[Any], folder: Any, encrypted: bool
) -> None:
    if encrypted:
        folder.seal_to = age.public_key(age.generate_key())
        folder.save()
    job_id = backups.order(backups.register(gated.url), BLOCKED | {"jobs": 2})
    thread = backups.start()
    until_only_slow_is_staged(backups)
    until(lambda: gate.execute(CANCEL_BLOCKED).fetchall(), "the blocked query is cancelled")
    thread.join(120)
    row = BackupJob.objects.get(id=job_id)
    assert row.status == "failed"
    assert "canceling statement" in row.error
    assert (backups.files(), backups.scratch()) == (set(), [])


def test_directory_dump_file_counts_as_finished_only_once_it_is_closed(tmp_path: Path) -> None:
    path = tmp_path / "1.dat"
    with path.open("wb", buffering=0) as file:
        file.write(b"row")
        assert not packing.is_finished(path)
    assert packing.is_finished(path)


@pytest.mark.parametrize(
    ("sizes", "jobs"),
    [([], 1), ([1000] * 9, 1), ([9 * GB, GB], 1), ([6 * GB, 4 * GB], 2), ([GB] * 4, 4), ([GB] * 99, 8)],
)
def test_largest_table_limits_the_number_of_useful_parallel_dump_jobs(sizes: list[int], jobs: int) -> None:
    assert parallelism.useful_jobs(sizes) == jobs


@pytest.mark.parametrize(("major", "limit", "cores", "jobs"), [(17, -1, 3, 3), (14, 9, 8, 2), (17, 4, 8, 1)])
def test_jobs_auto_is_limited_by_cpu_cores_and_free_connections(
    backups: Backups,
    make_source: MakeSource,
    monkeypatch: pytest.MonkeyPatch,
    client: Client,
    major: int,
    limit: int,
    cores: int,
    jobs: int,
) -> None:
    source = make_source(major, ";".join(f"CREATE TABLE t{n} AS SELECT 1 AS n" for n in range(5)))
    source.server.execute(
        sql.SQL("ALTER DATABASE {} CONNECTION LIMIT {}").format(sql.Identifier(source.name), limit)
    )
    monkeypatch.setattr(parallelism, "MIN_PARALLEL_BYTES", 1)
    monkeypatch.setattr(parallelism, "worker_cores", lambda: cores)
    row = backups.take(source.url, {"jobs": "auto"})
    backups.assert_whole(row)
    assert row.flags == AUTO
    assert row.manifest["flags"].get("jobs", 1) == jobs
    client.force_login(backups.user)
    page = client.get(f"/admin/jobs/backupjob/{row.pk}/change/").content.decode()
    assert "parallel jobs: auto" in page
    assert (f"--jobs={jobs}" in page) == (jobs > 1)


def test_jobs_auto_implies_the_directory_format_and_rejects_other_formats() -> None:
    assert DumpFlags.from_dict({"jobs": "auto"}).to_dict() == AUTO
    with pytest.raises(InvalidFlags, match="auto cannot be used with custom"):
        DumpFlags.from_dict({"jobs": "auto", "format": "custom"})
    form = DumpForm({"format": "custom", "jobs": "auto"})
    assert form.is_valid()
    assert form.cleaned_data["given"] == AUTO
    assert "jobs" in DumpForm({"format": "plain", "jobs": "auto"}).errors


@pytest.mark.parametrize("staged", [False, True])
def test_jobs_auto_is_the_default_for_a_migrations_dump(staged: bool) -> None:
    assert migration_dump_flags({"jobs": "auto"}, staged=staged) == migration_dump_flags({}, staged=staged)


def test_parallel_jobs_are_suggested_for_several_large_tables(
    backups: Backups, shop: Source, client: Client
) -> None:
    row = backups.take(shop.url, {})
    client.force_login(backups.user)
    for sizes, suggested in (([GB, GB], True), ([9 * GB, GB], False), ([GB // 9] * 2, False)):
        row.manifest["database"]["table_bytes"] = dict(zip("ab", sizes, strict=True))
        row.save()
        page = client.get(f"/admin/jobs/backupjob/{row.pk}/change/").content.decode()
        assert ("several large tables" in page) == suggested
