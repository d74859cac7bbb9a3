"""PostgreSQL 12 and 13 are sources but not targets, and an unknown newer version uses installed tools."""

from __future__ import annotations

import shlex
from dataclasses import replace
from pathlib import Path

import pytest
from django.core.management import call_command
from pytest_django.fixtures import Settings

from dashboard.resources.databases import DATABASES
from jobs.migrate.enqueue import MigrationOrder
from jobs.restore.preflight import target_state
from pgbr.postgres import versions
from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs.install import install_toolset
from pgbr.postgres.client.programs.toolset import TOOLS
from pgbr.postgres.introspect import server as introspection
from pgbr.postgres.servers.server_tools import ClusterError, ensure_server_tools
from tests import sample, servers
from tests.jobs.backup.conftest import Backups, MakeSource, Source
from tests.jobs.backup.restore_tools import toolset
from tests.jobs.drill.conftest import Drills
from tests.jobs.repair import backups as repairs
from tests.jobs.restore.conftest import Failing, Restores, completed, number
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import make_live as make_live

pytestmark = pytest.mark.django_db(transaction=True)

DDL = """
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE TABLE orders (id serial PRIMARY KEY, mood mood, price float8, at timestamptz, data jsonb,
    twice int GENERATED ALWAYS AS (id * 2) STORED);
INSERT INTO orders (mood, price, at, data)
    SELECT 'ok', n / 7.0, now(), '{"a": 1}' FROM generate_series(1, 50) n;
CREATE TABLE events (id int REFERENCES orders, day date) PARTITION BY RANGE (day);
CREATE TABLE events_rest PARTITION OF events DEFAULT;
CREATE INDEX ON events (day);
CREATE FUNCTION noop() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER noop AFTER INSERT ON events FOR EACH ROW EXECUTE FUNCTION noop();
INSERT INTO events VALUES (1, '2024-04-03');
CREATE MATERIALIZED VIEW totals AS SELECT sum(price) FROM orders;
CREATE TYPE span AS RANGE (subtype = float8);
GRANT SELECT ON orders TO PUBLIC;
SELECT lo_from_bytea(0, 'abc');
"""


@pytest.fixture(scope="module", params=servers.OLD_MAJORS)
def old(request: pytest.FixtureRequest, make_source: MakeSource) -> Source:
    return make_source(request.param, DDL)


def test_postgresql_12_and_13_sources_can_be_backed_up_drilled_restored_and_migrated(
    drills: Drills, old: Source
) -> None:
    restores, newest = drills.restores, servers.get(18)
    backup = restores.backups.take(old.url, {}, max_parallel=1)
    assert (backup.status, backup.error, backup.warnings) == ("completed", None, [])
    completed(drills.take(backup))
    backup.refresh_from_db()
    assert backup.proof == "proven"
    restored, migrated = restores.name(), restores.name()
    completed(restores.take(restores.at(newest, restored), backup, "new", restored))
    completed(
        restores.migrate(MigrationOrder(old.url, restores.at(newest, migrated), "new", migrated, {}, {}))
    )
    assert sample.rows(newest, restored) == sample.rows(newest, migrated) == sample.rows(old.server, old.name)


def test_postgresql_12_and_13_sources_can_be_migrated_in_parallel(restores: Restores, old: Source) -> None:
    newest, name = servers.get(18), restores.name()
    row = restores.migrate(MigrationOrder(old.url, restores.at(newest, name), "new", name, {}, {"jobs": 2}))
    assert completed(row).log.startswith("pgbr: method: parallel")
    assert sample.rows(newest, name) == sample.rows(old.server, old.name)


@pytest.mark.parametrize("mode", ["new", "replace", "existing"])
def test_postgresql_12_and_13_are_refused_as_restore_targets(
    restores: Restores, old: Source, mode: str
) -> None:
    backup = restores.backups.take(old.url, {})
    row = Failing(restores, old.server).take(
        backup, mode, {}, f"runs PostgreSQL {old.server.major}", "14 or newer"
    )
    assert "--" not in row.error


def test_adding_a_postgresql_12_or_13_database_notes_that_restores_need_14(
    backups: Backups, old: Source, capsys: pytest.CaptureFixture[str]
) -> None:
    call_command("add_database", "old", "--url", old.url, "--user", backups.user.username)
    assert "restores need a server with PostgreSQL 14 or newer" in capsys.readouterr().out


@pytest.fixture
def future(make_source: MakeSource, monkeypatch: pytest.MonkeyPatch) -> Source:
    """Return a database on PostgreSQL 18 that pgbr takes for version 99."""
    inspect = introspection.inspect_server
    monkeypatch.setattr(
        introspection, "inspect_server", lambda session: replace(inspect(session), version_num=990001)
    )
    return make_source(18, "CREATE TABLE orders AS SELECT 1 AS n")


def install_future_tools(folder: Path, settings: Settings, *, pipe: str = "") -> None:
    """Configure the tools of version 18 under the version number 99. `pipe` filters pg_dump's output."""
    folder.mkdir()
    for name in TOOLS:
        real = shlex.quote(str(toolset(18).tool(name)))
        version = f'[ "$1" = --version ] && echo "{name} (PostgreSQL) 99.1" && exit'
        (folder / name).write_text(f'#!/bin/sh\n{version}\n{real} "$@" {pipe if name == "pg_dump" else ""}\n')
        (folder / name).chmod(0o755)
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(folder)]


def test_a_newer_server_needs_and_uses_installed_tools(
    restores: Restores, future: Source, settings: Settings, tmp_path: Path
) -> None:
    failed = restores.backups.take(future.url, {})
    assert "Install postgresql-client-99" in failed.error
    assert "pgtools install" not in failed.error
    install_future_tools(tmp_path / "bin", settings)
    backup, name = restores.backups.take(future.url, {}), restores.name()
    assert (backup.status, backup.warnings) == ("completed", [])
    completed(restores.take(restores.at(future.server, name), backup, "new", name))
    assert number(future.server, name, "SELECT count(*) FROM orders") == 1


def test_an_untested_version_gets_one_warning_in_the_connection_test_and_in_each_check(
    make_live, call, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (versions, target_state):
        monkeypatch.setattr(module, "NEWEST_MAJOR", 16)
    live, warning = make_live(), "PostgreSQL 17 is newer than 16, the newest version"
    assert live.backup.warnings == []
    url = live.server.url(live.name)
    assert live.command("add_database", "second", "--url", url).out.count(warning) == 1
    assert warning in DATABASES.test(live.database, by=live.database.user)["facts"]["version_note"]
    live.run("DELETE FROM items")
    assert live.check("--table=items").count(warning) == 1
    migration = ("enqueue_migration", "--from=second", "--to=second", "--as=copy", "--mode=new", "--check")
    assert live.command(*migration).out.count(warning) == 1
    assert "nope" in repairs.refusal(live, "--table=nope")  # The warning suppresses no other check.
    said = repairs.enqueue(live, "--table=items")
    assert said.err.count(warning) == 1
    completed(live.restores.finish(said.objects[0]["id"]))
    assert live.ask("SELECT count(*) FROM items") == [2]


@pytest.mark.parametrize("archive", ["custom", "tar"])
def test_a_backup_in_an_unknown_archive_format_gets_a_warning(
    backups: Backups, future: Source, settings: Settings, tmp_path: Path, archive: str
) -> None:
    install_future_tools(tmp_path / "bin", settings, pipe=r"| sed 's/PGDMP\x01\x10/PGDMP\x01\x11/'")
    backup = backups.take(future.url, {"format": archive})
    assert backup.status == "completed"
    assert "cannot restore archive format 1.17" in backup.warnings[0]


def test_errors_for_an_unknown_major_version_advise_system_packages_not_a_download(tmp_path: Path) -> None:
    with pytest.raises(NoClientTools, match="postgresql-client-99"):
        install_toolset(99, tmp_path)
    with pytest.raises(ClusterError, match="postgresql-99") as caught:
        ensure_server_tools(99, tmp_path)
    assert "pgtools install" not in str(caught.value)
