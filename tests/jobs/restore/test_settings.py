"""A restored database gets the source's settings and grants in every mode, and the target's own win."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from django.db.models.functions import Now

from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupJob, Database, QueuedJob, RestoreJob, Upload
from jobs.restore.check import check_restore
from jobs.restore.enqueue import RestoreOrder
from tests import servers
from tests.jobs.restore.conftest import Restores, completed, number
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SOURCE = r"""
CREATE SCHEMA "My app"; CREATE TABLE "My app".orders AS SELECT 1 AS n;
GRANT USAGE ON SCHEMA "My app" TO web; GRANT SELECT ON "My app".orders TO web;
ALTER DATABASE shop SET search_path = 'My app', "$user", public;
ALTER DATABASE shop SET app.tenant = 'it''s 100% \ café';
ALTER DATABASE shop SET DateStyle = 'ISO, DMY';
ALTER ROLE web IN DATABASE shop SET work_mem = '8MB';
GRANT CREATE ON DATABASE shop TO web WITH GRANT OPTION;
"""
APPLICATION = """
SELECT n, current_setting('app.tenant', true), current_setting('DateStyle'), current_setting('work_mem'),
    has_database_privilege(current_database(), 'CREATE WITH GRANT OPTION')
FROM orders
"""
AS_IN_SOURCE = (1, "it's 100% \\ café", "ISO, DMY", "8MB", True)
FILLED = "CREATE TABLE other AS SELECT 1 AS n"
SETTINGS = """
SELECT count(*) FROM pg_db_role_setting s JOIN pg_database d ON d.oid = setdatabase
WHERE datname = current_database()
"""
PUBLIC_CONNECTS = "SELECT has_database_privilege('public', current_database(), 'CONNECT')"


def run(server: servers.TestServer, name: str, statements: str) -> None:
    with psycopg.connect(server.superuser_url(name), autocommit=True) as session:
        session.execute(statements.replace("THIS", f'"{name}"').encode())


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    server = servers.private(17)
    run(server, "postgres", "CREATE ROLE web LOGIN PASSWORD 'web'")
    server.create_database("shop")
    run(server, "shop", f"SET ROLE app; {SOURCE}".replace("ALTER DATABASE", "RESET ROLE; ALTER DATABASE"))
    yield server
    servers.discard(server)


def as_application(server: servers.TestServer, name: str) -> Any:
    with psycopg.connect(server.url(name, "web", "web")) as session:
        return session.execute(APPLICATION).fetchone()


def back_up(restores: Restores, server: servers.TestServer, name: str = "shop", **flags: Any) -> BackupJob:
    return restores.backups.take(server.superuser_url(name), flags)


def create(restores: Restores, server: servers.TestServer, statements: str = "") -> str:
    name = restores.target(server)
    run(server, name, statements)
    return name


def restore(
    restores: Restores,
    server: servers.TestServer,
    source: BackupJob | Upload,
    mode: str,
    name: str,
    accept: tuple[str, ...] = (),
    **flags: Any,
) -> RestoreJob:
    at = restores.at(server, name, servers.SUPERUSER)
    return completed(restores.take(at, source, mode, name, flags, accept))


def checked(at: Database, backup: BackupJob, mode: str, name: str) -> str:
    return " ".join(check_restore(RestoreOrder(at, mode, name, backup=backup), by=backup.user).warnings)


def follow(server: servers.TestServer, name: str, warnings: list[str]) -> None:
    """Run the advised statements. They hide the value of a custom setting, which the user has to fill in."""
    for warning in warnings:
        statements = warning.partition(" run: ")[2]
        run(server, name, statements.replace('"tenant" TO <its value>', f'"tenant" TO $${AS_IN_SOURCE[1]}$$'))


def pg_dump(server: servers.TestServer, *options: str, name: str = "shop") -> bytes:
    tools = servers.toolset(server.major)
    argv = [str(tools.tool("pg_dump")), *options, server.superuser_url(name)]
    return subprocess.run(argv, env=tools.environment(), capture_output=True, check=True).stdout


@pytest.mark.parametrize(
    ("format_", "mode", "flags"),
    [
        ("custom", "empty", {}),
        ("custom", "empty", {"jobs": 2}),
        ("custom", "empty", {"schemas": ['"My app"']}),
        ("custom", "existing", {"clean": True}),
        ("custom", "replace", {"accept": ("access-gained",)}),
        ("plain", "new", {}),
        ("plain", "empty", {}),
    ],
)
def test_database_settings_and_grants_are_restored_in_every_mode(
    restores: Restores, server: servers.TestServer, format_: str, mode: str, flags: dict[str, Any]
) -> None:
    name = restores.name() if mode == "new" else create(restores, server, "" if mode == "empty" else FILLED)
    row = restore(restores, server, back_up(restores, server, format=format_), mode, name, **flags)
    assert as_application(server, name) == AS_IN_SOURCE
    assert [warning for warning in row.warnings if " run: " in warning] == []


def test_migration_into_an_empty_database_copies_database_settings_and_grants(
    restores: Restores, server: servers.TestServer
) -> None:
    name = create(restores, server)
    order = MigrationOrder(server.superuser_url("shop"), server.superuser_url(name), "empty", name)
    assert completed(restores.migrate(order)).warnings == []
    assert as_application(server, name) == AS_IN_SOURCE


@pytest.mark.parametrize(
    ("source", "mode", "flags"),
    [
        ("archive", "empty", {}),
        ("archive", "empty", {"jobs": 2}),
        ("archive", "replace", {"accept": ("access-gained",)}),
        ("script", "empty", {}),
    ],
)
def test_the_targets_own_settings_win_and_the_difference_is_listed(
    restores: Restores, server: servers.TestServer, source: str, mode: str, flags: dict[str, Any]
) -> None:
    upload = restores.upload(pg_dump(server, "--format=custom" if source == "archive" else "--create"))
    own = "ALTER DATABASE THIS SET app.tenant = 'staging'; ALTER ROLE web IN DATABASE THIS SET jit = off;"
    name = create(restores, server, own + (FILLED if mode == "replace" else ""))
    row = restore(restores, server, upload, mode, name, **flags)
    assert as_application(server, name) == (1, "staging", *AS_IN_SOURCE[2:])
    with psycopg.connect(server.url(name, "web", "web")) as session:
        assert session.execute("SHOW jit").fetchone() == ("off",)
    assert any('own jit for "web"' in one for one in row.warnings) is (source == "archive")
    follow(server, name, [one for one in row.warnings if "keeps its own" in one])
    assert as_application(server, name) == AS_IN_SOURCE


def test_a_replaced_database_keeps_its_own_grants(restores: Restores, server: servers.TestServer) -> None:
    name = create(restores, server, f"{FILLED}; REVOKE CONNECT ON DATABASE THIS FROM PUBLIC")
    backup = back_up(restores, server)
    assert "keeps its own grants" in checked(
        restores.at(server, name, servers.SUPERUSER), backup, "replace", name
    )
    row = restore(restores, server, backup, "replace", name)
    with pytest.raises(psycopg.OperationalError, match="permission denied"):
        as_application(server, name)
    follow(server, name, [one for one in row.warnings if "keeps its own grants" in one])
    assert as_application(server, name) == AS_IN_SOURCE


def test_settings_the_role_may_not_apply_are_listed_in_preflight_and_in_job_warnings(
    restores: Restores, server: servers.TestServer
) -> None:
    backup, name = back_up(restores, server), create(restores, server)
    at = restores.at(server, name, servers.APP)
    forecast = checked(at, backup, "empty", name)
    assert ['"tenant"' in forecast, '"work_mem"' in forecast, "search_path" in forecast] == [
        True,
        True,
        False,
    ]
    row = completed(restores.take(at, backup, "empty", name))
    assert as_application(server, name) == (1, None, "ISO, DMY", "4MB", True)
    follow(server, name, row.warnings)
    assert as_application(server, name) == AS_IN_SOURCE


def test_restore_by_a_non_owner_lists_sql_for_database_grants_it_could_not_apply(
    restores: Restores, server: servers.TestServer
) -> None:
    name = create(
        restores, server, "ALTER DATABASE THIS OWNER TO postgres; GRANT ALL ON DATABASE THIS TO app"
    )
    run(server, name, "GRANT CREATE ON SCHEMA public TO app")
    row = completed(
        restores.take(restores.at(server, name, servers.APP), back_up(restores, server), "empty", name)
    )
    follow(server, name, row.warnings)
    assert as_application(server, name) == AS_IN_SOURCE


def test_settings_of_a_missing_role_are_listed_as_sql_to_run_later(
    restores: Restores, server: servers.TestServer
) -> None:
    source = create(restores, server, "CREATE ROLE gone; ALTER ROLE gone IN DATABASE THIS SET jit = off")
    backup, name = back_up(restores, server, source), create(restores, server)
    run(server, source, "DROP ROLE gone")
    assert "missing roles cannot be restored: gone" in checked(
        restores.at(server, name), backup, "empty", name
    )
    row = restore(restores, server, backup, "empty", name)
    run(server, name, "CREATE ROLE gone")
    follow(server, name, row.warnings)
    assert number(server, name, SETTINGS) == 1


@pytest.mark.parametrize(
    ("dump", "mode", "flags", "connects"),
    [
        ({}, "empty", {}, True),
        ({"format": "plain", "create": True}, "empty", {}, True),
        ({"format": "plain"}, "new", {}, False),
        ({}, "new", {"no_privileges": True}, True),
    ],
)
def test_restore_locks_no_role_out_and_warns_if_connect_is_wider_than_in_the_source(
    restores: Restores, server: servers.TestServer,
    dump: dict[str, Any], mode: str, flags: dict[str, Any], connects: bool,
) -> None:  # fmt: skip
    closed = """REVOKE CONNECT ON DATABASE THIS FROM PUBLIC;
        ALTER DATABASE THIS SET default_transaction_read_only = on"""
    backup = back_up(restores, server, create(restores, server, f"{FILLED}; {closed}"), **dump)
    name = restores.name() if mode == "new" else create(restores, server)
    forecast = checked(restores.at(server, name, servers.SUPERUSER), backup, mode, name)
    row = restore(restores, server, backup, mode, name, **flags)
    run(server, name, "INSERT INTO other VALUES (2)")
    assert number(server, name, PUBLIC_CONNECTS) is connects
    assert "default_transaction_read_only, which is never copied" in forecast
    follow(server, name, [one for one in row.warnings if "Every role has CONNECT" in one])
    assert number(server, name, PUBLIC_CONNECTS) is False


COMPUTED = """
ALTER DATABASE THIS SET timezone = 'America/New_York'; SET timezone = 'America/New_York';
ALTER DATABASE THIS SET default_text_search_config = german; SET default_text_search_config = german;
ALTER ROLE web IN DATABASE THIS SET default_transaction_read_only = on;
ALTER DATABASE THIS SET app.vat = 20;
CREATE FUNCTION day_of(timestamptz) RETURNS date IMMUTABLE LANGUAGE sql AS 'SELECT $1::date';
CREATE TABLE sales (at timestamptz, day date GENERATED ALWAYS AS (day_of(at)) STORED, item text);
INSERT INTO sales (at, item) VALUES ('2026-01-01 23:00', 'Katzen');
CREATE MATERIALIZED VIEW words AS SELECT to_tsvector(item), current_setting('app.vat', true) FROM sales
"""


@pytest.mark.parametrize(("format_", "mode"), [("custom", "new"), ("custom", "empty"), ("plain", "new")])
def test_computed_values_and_a_read_only_login_follow_the_settings_of_the_source(
    restores: Restores, server: servers.TestServer, format_: str, mode: str
) -> None:
    backup = back_up(restores, server, create(restores, server, COMPUTED), format=format_)
    name = restores.name() if mode == "new" else create(restores, server)
    restore(restores, server, backup, mode, name)
    assert number(server, name, "SELECT day::text FROM sales") == "2026-01-01"
    assert number(server, name, "SELECT to_tsvector::text FROM words") == "'katz':1"
    assert format_ == "plain" or number(server, name, "SELECT current_setting FROM words") == "20"
    with psycopg.connect(server.url(name, "web", "web")) as session:
        assert session.execute("SHOW transaction_read_only").fetchone() == ("on",)


def test_view_is_filled_in_the_time_zone_that_the_sources_server_had(
    restores: Restores, server: servers.TestServer
) -> None:
    source = create(restores, server, "CREATE MATERIALIZED VIEW zone AS SELECT current_setting('timezone')")
    server.execute("ALTER SYSTEM SET timezone = 'Asia/Tokyo'")
    server.execute("SELECT pg_reload_conf()")
    until(lambda: number(server, source, "SHOW timezone") == "Asia/Tokyo", "the server has reloaded")
    backup = back_up(restores, server, source)
    server.execute("ALTER SYSTEM RESET timezone")
    server.execute("SELECT pg_reload_conf()")
    until(lambda: number(server, source, "SHOW timezone") != "Asia/Tokyo", "the server has reloaded")

    name = restores.name()
    restore(restores, server, backup, "new", name)
    assert number(server, name, "TABLE zone") == "Asia/Tokyo"


def test_a_library_that_the_server_lacks_is_not_preloaded(
    restores: Restores, server: servers.TestServer
) -> None:
    archive, name = pg_dump(server, "--format=custom"), create(restores, server)
    old, new = (
        b"""SET search_path TO 'My app', '$user', 'public';""",
        b"SET session_preload_libraries TO 'absent';",
    )
    assert old in archive
    row = restore(restores, server, restores.upload(archive.replace(old, new.ljust(len(old)))), "empty", name)
    assert number(server, name, "SHOW session_preload_libraries") == ""
    assert ["absent" in warning for warning in row.warnings] == [True]


@pytest.mark.parametrize(
    ("dump", "mode", "flags", "listed"),
    [
        ({}, "empty", {"tables": ["*.orders"]}, False),
        ({"tables": ["*.orders"]}, "existing", {"clean": True}, False),
        ({}, "existing", {"schemas": ['"My app"']}, True),
    ],
)
def test_partial_restore_changes_no_database_settings(
    restores: Restores, server: servers.TestServer,
    dump: dict[str, Any], mode: str, flags: dict[str, Any], listed: bool,
) -> None:  # fmt: skip
    name = create(restores, server, 'CREATE SCHEMA "My app"' if dump else FILLED if listed else "")
    row = restore(restores, server, back_up(restores, server, **dump), mode, name, **flags)
    assert number(server, name, SETTINGS) == 0
    assert any("search_path" in warning for warning in row.warnings) is listed


def test_restore_resumed_after_its_commit_applies_the_database_settings(
    restores: Restores, server: servers.TestServer
) -> None:
    name = create(restores, server)
    row = restore(restores, server, back_up(restores, server), "empty", name)
    run(server, name, "ALTER DATABASE THIS RESET ALL")
    pending = {"status": "pending", "completed_at": None}
    QueuedJob.objects.filter(id=row.id).update(
        **pending, claim_id=None, locked_by=None, attempts=0, stalls=1, run_at=Now()
    )
    RestoreJob.objects.filter(id=row.id).update(**pending)
    completed(restores.finish(row.id))
    assert as_application(server, name) == AS_IN_SOURCE


@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
def test_database_setting_values_keep_their_bytes_in_non_utf8_encodings(
    restores: Restores, server: servers.TestServer, encoding: str
) -> None:
    name = restores.name()
    run(server, "postgres", f"""CREATE DATABASE "{name}" TEMPLATE template0 ENCODING {encoding} LOCALE 'C'""")
    run(server, name, r"ALTER DATABASE THIS SET app.source = E'caf\xe9'")
    upload = restores.upload(pg_dump(server, "--format=custom", name=name))
    run(server, name, r"ALTER DATABASE THIS RESET ALL; ALTER DATABASE THIS SET app.own = E'\xe9'")
    restore(restores, server, upload, "replace", name)
    both = "SELECT (current_setting('app.source') || current_setting('app.own'))::bytea"
    assert number(server, name, both) == b"caf\xe9\xe9"


def test_warnings_omit_the_value_of_a_secret_setting(restores: Restores, server: servers.TestServer) -> None:
    source = create(restores, server, f"{FILLED}; ALTER DATABASE THIS SET app.jwt_secret = 'of the source'")
    target = create(restores, server, "ALTER DATABASE THIS SET app.jwt_secret = 'of the target'")
    backup = back_up(restores, server, source)
    before = checked(restores.at(server, target, servers.SUPERUSER), backup, "empty", target)
    after = " ".join(restore(restores, server, backup, "empty", target).warnings or [])
    for text in (before, after):
        assert "jwt_secret" in text
        assert "TO <its value>;" in text
        assert "of the source'" not in text


def test_mode_new_on_a_precreated_database_advises_mode_empty_which_works(
    restores: Restores, server: servers.TestServer
) -> None:
    backup, name = back_up(restores, server), create(restores, server)
    refused = restores.take(restores.at(server, name, servers.SUPERUSER), backup, "new", name)
    assert "use `--mode empty`" in (refused.error or "")
    restore(restores, server, backup, "empty", name)
    assert as_application(server, name) == AS_IN_SOURCE
