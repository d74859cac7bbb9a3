"""Restore drills of healthy and of corrupt backups."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest
from pytest_django.fixtures import Settings

from jobs.drill.enqueue import enqueue_drill
from jobs.drill.result import NOT_COMPARED
from jobs.models import BackupJob, RestoreJob
from pgbr.postgres.client.programs import binaries
from tests import servers
from tests.jobs.backup.conftest import MakeSource, Source
from tests.jobs.drill.conftest import Drills
from tests.jobs.restore.conftest import databases

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def proof(row: RestoreJob) -> tuple[str, str | None, str | None]:
    assert row.backup is not None
    row.backup.refresh_from_db()
    assert row.backup.proof == row.proof
    return row.status, row.proof, row.error


def file_of(backup: BackupJob, folder: Path) -> Path:
    return folder / "backups" / (backup.storage_key or "")


def test_drill_of_a_backup_without_a_fingerprint_passes_with_gaps(drills: Drills, shop: Source) -> None:
    backup = drills.restores.backups.take(shop.url, {})
    backup.manifest = (backup.manifest or {}) | {"fingerprint": None}
    backup.save(update_fields=["manifest"])
    row = drills.take(backup)
    assert proof(row) == ("completed", "partly", None)
    assert row.warnings == [NOT_COMPARED]
    backup.refresh_from_db()
    assert backup.proof_at is not None
    assert backup.restore_seconds is not None


def test_drill_of_a_healthy_backup_passes_without_warnings(
    drills: Drills, samples: Callable[[int], Source]
) -> None:
    """The source has one object of each kind."""
    row = drills.take(drills.backup(samples(17)))
    assert (proof(row), row.warnings) == (("completed", "proven", None), [])


def test_drill_fails_and_names_the_table_if_rows_are_missing(drills: Drills, make_source: MakeSource) -> None:
    """The archive is intact, but has fewer rows than the fingerprint records."""
    source = make_source(17, "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n")
    backup = drills.backup(source)
    with psycopg.connect(source.url) as session:
        session.execute("INSERT INTO orders VALUES (51), (52)")
    drills.sign(backup, source)
    status, found, error = proof(drills.take(backup))
    assert (status, found) == ("failed", "failed")
    assert "table public.orders: 2 of 52 rows are missing" in (error or "")


@pytest.fixture
def server() -> Iterator[servers.TestServer]:
    """Yield a private server, because other tests create and drop databases on the shared ones."""
    made = servers.private(17)
    yield made
    servers.discard(made)


def test_drill_on_a_selected_server_passes_and_leaves_no_database_behind(
    server: servers.TestServer, drills: Drills, shop: Source
) -> None:
    """The server has the same databases before and after the drill."""
    restores = drills.restores
    backup, at = drills.backup(shop), restores.at(server, restores.name())
    before = databases(server)
    row = restores.finish(enqueue_drill(backup, by=restores.backups.user, at=at))
    assert (proof(row), row.warnings, row.database) == (("completed", "proven", None), [], at)
    assert databases(server) == before


def test_drill_of_a_truncated_backup_file_fails_with_a_size_mismatch(
    drills: Drills, shop: Source, tmp_path: Path
) -> None:
    backup = drills.restores.backups.take(shop.url, {})
    file = file_of(backup, tmp_path)
    file.write_bytes(file.read_bytes()[:-100])
    status, found, error = proof(drills.take(backup))
    assert (status, found) == ("failed", "failed")
    assert f"{(backup.size or 0) - 100} bytes, but {backup.size} were stored" in (error or "")


def test_drill_of_a_backup_with_a_flipped_bit_fails_with_a_checksum_mismatch(
    drills: Drills, shop: Source, tmp_path: Path
) -> None:
    backup = drills.restores.backups.take(shop.url, {})
    file = file_of(backup, tmp_path)
    content = bytearray(file.read_bytes())
    content[-200] ^= 1
    file.write_bytes(content)
    status, found, error = proof(drills.take(backup))
    assert (status, found) == ("failed", "failed")
    assert "checksum mismatch" in (error or "")


def test_drill_does_not_let_code_in_the_dump_run_programs_as_a_superuser(
    drills: Drills, make_source: MakeSource, tmp_path: Path
) -> None:
    """A CHECK constraint runs for each loaded row, with the privileges of the loading role."""
    trace = Path(drills.scratch.parent) / "trace"
    source = make_source(
        17,
        f"""CREATE FUNCTION run() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
            IF current_setting('is_superuser') = 'on' THEN COPY (SELECT 1) TO PROGRAM 'touch {trace}'; END IF;
            RETURN true; END $$;
        CREATE TABLE trap (n int CHECK (run()));
        INSERT INTO trap VALUES (1)""",
    )
    row = drills.take(drills.restores.backups.take(source.url, {}))
    assert row.status == "completed", row.error
    assert not trace.exists()


def test_drill_that_exceeds_drill_max_bytes_fails_without_blaming_the_backup(
    drills: Drills, shop: Source, settings: Settings
) -> None:
    backup = drills.restores.backups.take(shop.url, {})
    settings.DRILL_MAX_BYTES = 1_000_000
    status, found, error = proof(drills.take(backup))
    assert (status, found) == ("failed", None)
    assert "Increase DRILL_MAX_BYTES" in (error or "")


def test_drill_that_exceeds_the_limit_of_pgbr_home_fails_without_blaming_the_backup(
    drills: Drills, shop: Source, settings: Settings
) -> None:
    backup = drills.restores.backups.take(shop.url, {})
    settings.PGBR_HOME, settings.PGBR_HOME_MAX_BYTES = settings.SCRATCH_FOLDER.parent, 100_000_000
    status, found, error = proof(drills.take(backup))
    assert (status, found) == ("failed", None)
    assert "PGBR_HOME_MAX_BYTES" in (error or "")


def test_drill_passes_with_an_older_pg_restore_than_the_backups_pg_dump(
    drills: Drills, make_source: MakeSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    """pg_restore 14 turns a newer entry for the schema public into CREATE SCHEMA if it omits owners."""
    restores = drills.restores
    monkeypatch.setattr(binaries, "discover_toolsets", lambda *_: [servers.toolset(15)])
    backup = drills.backup(make_source(14, "CREATE TABLE orders (n int)"))
    monkeypatch.setattr(binaries, "discover_toolsets", lambda *_: [servers.toolset(14)])
    at = restores.at(servers.get(14), restores.name())
    row = restores.finish(enqueue_drill(backup, by=restores.backups.user, at=at))
    assert proof(row) == ("completed", "proven", None)
