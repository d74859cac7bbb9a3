"""Problems with the source fail the backup with advice, leave no files and do not affect later jobs."""

from __future__ import annotations

import socket
from pathlib import Path

import psycopg
import pytest
from pytest_django.fixtures import Settings

from jobs.models import Database
from tests import servers
from tests.jobs.backup.conftest import Backups, Fail, MakeSource, Source
from tests.jobs.backup.restore_tools import toolset
from tests.pgbr.postgres.fakepooler import FakePooler

pytestmark = pytest.mark.slow


def test_backup_of_a_dropped_database_fails_with_advice(backups: Backups, fails: Fail) -> None:
    database = backups.register(servers.get(17).url("gone for good"))
    fails(
        backups.order(database), 'database "gone for good" does not exist', "dropped or renamed", "127.0.0.1:"
    )


def test_queued_backup_fails_with_advice_if_its_database_was_removed_from_pgbr(
    backups: Backups, shop: Source, fails: Fail
) -> None:
    database = backups.register(shop.url, "books")
    job_id = backups.order(database)
    Database.objects.filter(id=database.id).delete()
    row = fails(job_id, "'books' was removed from pgbr", "Add it again")
    assert (row.database_name, row.database_id) == ("books", None)


def test_backup_fails_with_advice_if_the_connection_is_refused(backups: Backups, fails: Fail) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        database = backups.register(f"postgresql://app:x@127.0.0.1:{port}/shop")
        fails(
            backups.order(database),
            f"127.0.0.1:{port}",
            'database "shop"',
            "Connection refused",
            "listening on that port",
        )


def test_backup_fails_with_advice_if_the_host_name_does_not_resolve(backups: Backups, fails: Fail) -> None:
    database = backups.register("postgresql://app:x@no-such-host.invalid/shop")
    fails(backups.order(database), "no-such-host.invalid:5432", "Check the host name")


def test_backup_with_a_wrong_password_fails_without_revealing_it(
    backups: Backups, shop: Source, fails: Fail
) -> None:
    database = backups.register(shop.server.url(shop.name, password="wr0ng:s3cret"))
    row = fails(
        backups.order(database), "password authentication failed", 'as "app"', "Check the user and password"
    )
    assert "s3cret" not in f"{row.error}{row.log}"


def test_backup_fails_with_advice_if_the_server_is_newer_than_every_pg_dump(
    backups: Backups,
    make_source: MakeSource,
    fails: Fail,
    settings: Settings,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    source = make_source(18)
    settings.PGTOOLS_FOLDER = tmp_path / "pgtools"  # Other tests may have installed 18 in the shared one.
    old = [toolset(14), toolset(16)]
    monkeypatch.setattr("jobs.runtime.programs.toolsets", lambda: old)
    monkeypatch.setenv("PGBR_CONDA_MIRROR", "file:///nonexistent")
    job_id = backups.order(backups.register(source.url))
    fails(job_id, "PostgreSQL 18", "Client tools found: 14, 16", "pgtools install 18", "PGBR_PG_BIN")
    monkeypatch.undo()


def test_backup_fails_with_advice_if_no_client_tools_can_be_installed(
    backups: Backups, shop: Source, fails: Fail, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jobs.runtime.programs.toolsets", list)
    monkeypatch.setenv("PGBR_CONDA_MIRROR", "file:///nonexistent")
    fails(backups.order(backups.register(shop.url)), "Client tools found: none", "pgtools install 17")
    monkeypatch.undo()


def test_missing_client_tools_are_installed(
    backups: Backups, shop: Source, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jobs.runtime.programs.toolsets", list)
    settings.PGTOOLS_FOLDER = servers.cache()
    assert backups.take(shop.url, {}).manifest_dict["client_version"] == toolset(17).label


def test_backup_through_a_transaction_pooler_fails_with_advice(
    backups: Backups, shop: Source, fails: Fail
) -> None:
    with FakePooler(shop.url, 1, "transaction") as pooler:
        url = shop.url.replace(f":{shop.server.port}/", f":{pooler.port}/") + "?sslmode=disable"
        fails(
            backups.order(backups.register(url)), "goes through a pooler", "Use the server's direct address"
        )


def test_backup_fails_with_advice_if_the_role_cannot_read_a_table(
    backups: Backups, make_source: MakeSource, fails: Fail
) -> None:
    source = make_source(17)
    with psycopg.connect(source.server.superuser_url(source.name), autocommit=True) as session:
        session.execute("CREATE TABLE hidden (n int)")
    fails(
        backups.order(backups.register(source.url)),
        "permission denied for table hidden",
        "Grant the role USAGE and SELECT",
    )


def test_backup_fails_with_advice_if_row_level_security_hides_rows(
    backups: Backups, make_source: MakeSource, fails: Fail
) -> None:
    source = make_source(17)
    with psycopg.connect(source.server.superuser_url(source.name), autocommit=True) as session:
        session.execute("CREATE TABLE hidden (n int); GRANT ALL ON hidden TO app")
        session.execute("ALTER TABLE hidden ENABLE ROW LEVEL SECURITY")
    fails(backups.order(backups.register(source.url)), "row-level security", '"hidden"', "BYPASSRLS")


def test_backup_fails_and_names_the_locked_table_after_the_lock_wait_timeout(
    backups: Backups, make_source: MakeSource, fails: Fail
) -> None:
    source = make_source(17, "CREATE TABLE busy (n int)")
    with psycopg.connect(source.url) as session:
        session.execute("LOCK TABLE busy")
        fails(
            backups.order(backups.register(source.url), {"lock_wait_timeout": 1}),
            "public.busy",
            "Another session holds a lock",
        )


def test_backup_fails_with_advice_when_it_exceeds_its_timeout(
    backups: Backups, make_source: MakeSource, fails: Fail
) -> None:
    source = make_source(17, "CREATE TABLE busy (n int)")
    with psycopg.connect(source.url) as session:
        session.execute("LOCK TABLE busy")
        database = backups.register(source.url, max_duration=1)
        row = fails(
            backups.order(database, {"lock_wait_timeout": 0}),
            "backup timeout of 1 s",
            "Raise the timeout",
        )
    assert row.log


def test_backup_fails_cleanly_if_the_server_crashes_during_the_dump(backups: Backups, fails: Fail) -> None:
    server = servers.private(16)
    try:
        url = server.create_database("frail")
        with psycopg.connect(url) as session:
            session.execute("CREATE TABLE busy (n int)")
        holder = psycopg.connect(url)
        holder.execute("LOCK TABLE busy")
        job_id = backups.order(backups.register(url), {"lock_wait_timeout": 0})
        thread = backups.start()
        backups.until_dumping(job_id)
        server.stop("immediate")
        thread.join(60)
        fails(job_id, "server closed the connection")
    finally:
        servers.discard(server)


def test_backup_fails_with_advice_if_a_table_pattern_matches_nothing(
    backups: Backups, shop: Source, fails: Fail
) -> None:
    flags = {"tables": ["orders", "public.Odrers"]}
    fails(
        backups.order(backups.register(shop.url), flags),
        "nothing matches tables 'public.Odrers'",
        "double quotes",
    )


def test_an_exclusion_that_matches_nothing_is_a_warning(backups: Backups, shop: Source) -> None:
    row = backups.take(shop.url, {"exclude_tables": ["odrers"]})
    assert "exclude_tables 'odrers' matches nothing, so nothing was excluded." in row.warnings


@pytest.mark.parametrize(
    ("major", "flags", "used", "extension"),
    [
        (14, {"compress": "zstd:3"}, "gzip:1", ".dump"),
        (16, {"compress": "zstd:9", "format": "plain"}, "gzip:1", ".sql.gz"),
        (16, {"compress": "lz4", "format": "directory"}, "gzip:1", ".tar"),
    ],
)
def test_backup_falls_back_to_gzip_with_a_warning_if_pg_dump_lacks_the_codec(
    backups: Backups, make_source: MakeSource, major: int, flags: dict[str, str], used: str, extension: str
) -> None:
    row = backups.take(make_source(major).url, flags)
    assert (row.status, row.flags, row.manifest_dict["compression"]) == ("completed", flags, used)
    assert f"with {used} instead of {flags['compress']}, which pg_dump {major}." in str(row.warnings)
    assert row.storage_key.endswith(extension)
