"""Restores on a server that lacks the source's roles. The result is judged by logging in as them."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from django.test import Client
from psycopg import sql

from jobs.models import BackupJob, RestoreJob
from jobs.restore import role_sources
from jobs.target import role_creation
from tests import servers
from tests.jobs.backup.restore_tools import toolset
from tests.jobs.restore.cli import Cli, Target, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import databases
from tests.scram import cheap_verifier
from tests.servers import SUPERUSER, TestServer

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

CREATE = "--missing-roles=create"
SECRET = "secret"
LOGIN = f"LOGIN PASSWORD '{cheap_verifier(SECRET)}'"
ROLES = f"""
    CREATE ROLE db_owner; CREATE ROLE shop_owner; CREATE ROLE shop_rw; CREATE ROLE staff;
    CREATE ROLE team IN ROLE shop_rw;
    CREATE ROLE web {LOGIN} CONNECTION LIMIT 9 IN ROLE team, staff;
    CREATE ROLE migrator {LOGIN} CREATEDB IN ROLE shop_owner;
    CREATE ROLE direct {LOGIN};
    CREATE ROLE tuned {LOGIN};
    CREATE ROLE bi {LOGIN} IN ROLE pg_read_all_data;
    ALTER ROLE web SET statement_timeout = '30s';
    CREATE ROLE crm {LOGIN} IN ROLE staff;
    CREATE ROLE root {LOGIN} SUPERUSER;
    CREATE ROLE plain_owner {LOGIN};
    CREATE ROLE ops; CREATE ROLE powerful_group;
    CREATE ROLE powerful {LOGIN} SUPERUSER IN ROLE powerful_group, ops, pg_read_server_files;
    CREATE ROLE options_group; CREATE ROLE manual {LOGIN} NOINHERIT; CREATE ROLE heir {LOGIN} NOINHERIT;
    GRANT options_group TO manual; GRANT options_group TO heir WITH INHERIT TRUE, SET FALSE;
"""
ORDERS = "CREATE TABLE orders AS SELECT 1 AS n;"
DATABASES = {
    "shop": f"""
        ALTER DATABASE shop OWNER TO db_owner; ALTER SCHEMA public OWNER TO shop_owner;
        ALTER ROLE tuned IN DATABASE shop SET work_mem = '8MB';
        {ORDERS} ALTER TABLE orders OWNER TO shop_owner;
        GRANT ALL ON orders TO shop_rw; GRANT SELECT ON orders TO direct;""",
    "simple": f"ALTER DATABASE simple OWNER TO plain_owner; {ORDERS} ALTER TABLE orders OWNER TO plain_owner",
    "powers": f"{ORDERS} GRANT SELECT ON orders TO powerful_group",
    "options": f"{ORDERS} GRANT SELECT ON orders TO options_group",
    "triggered": f"""
        {ORDERS} CREATE FUNCTION noop() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
        CREATE EVENT TRIGGER audit ON sql_drop EXECUTE FUNCTION noop();
        ALTER EVENT TRIGGER audit OWNER TO root;""",
}
QUERIES = {
    "web": "INSERT INTO orders VALUES (2)",
    "migrator": "ALTER TABLE orders ADD note text; CREATE TABLE added ()",
    "direct": "TABLE orders",
    "bi": "TABLE orders",
}
SHOP_ROLES = {*QUERIES, "db_owner", "shop_owner", "shop_rw", "staff", "team", "tuned"}
BUILT_IN = {SUPERUSER, servers.APP, servers.RESTORER}


def run(server: TestServer, statements: str, database: str = "postgres", user: str = SUPERUSER) -> list[Any]:
    url = server.url(database, user, None if user in BUILT_IN else SECRET)
    with psycopg.connect(url, autocommit=True) as session:
        cursor = session.execute(statements.encode())
        return [row[0] for row in cursor.fetchall()] if cursor.description else []


def role_names(server: TestServer) -> set[str]:
    return set(run(server, "SELECT rolname FROM pg_roles WHERE rolname !~ '^pg_'")) - BUILT_IN


def assert_application_works(target: Target) -> None:
    for user, query in QUERIES.items():
        run(target.server, query, target.name, user)
    assert run(target.server, "SHOW statement_timeout", target.name, "web") == ["30s"]


def statements_in(text: str) -> str:
    return " ".join(re.findall(r'(?:ALTER ROLE|CREATE ROLE|GRANT) "[^;]+;', text))


@pytest.fixture(scope="module")
def source() -> Iterator[TestServer]:
    server = servers.private(17)
    run(server, ROLES)
    for name, statements in DATABASES.items():
        server.create_database(name, SUPERUSER)
        run(server, statements, name)
    yield server
    servers.discard(server)


@pytest.fixture(scope="module")
def spares() -> Iterator[dict[int, TestServer]]:
    started = {major: servers.private(major) for major in (15, 17)}
    yield started
    for server in started.values():
        servers.discard(server)


@pytest.fixture
def empty(spares: dict[int, TestServer], request: pytest.FixtureRequest) -> TestServer:
    """A server without the roles and databases of earlier tests."""
    server = spares[getattr(request, "param", 17)]
    for name in databases(server) - {"postgres", "template0", "template1"}:
        server.drop_database(name)
    run(server, "ALTER ROLE restorer NOCREATEROLE")
    for name in role_names(server):
        server.execute(sql.SQL("DROP ROLE {}").format(sql.Identifier(name)))
    return server


def dump_of(
    cli: Cli, server: TestServer, name: str, kind: str = "custom", url: str = ""
) -> BackupJob | Path | Target:
    database = Target(server, name, cli.restores.backups.register(url or server.superuser_url(name)))
    if kind == "migration":
        return database
    if kind == "dumpall":
        others = [f"--exclude-database={other}" for other in DATABASES if other != name]
        argv = [toolset(17).tool("pg_dumpall"), "--dbname", server.superuser_url(), *others]
        password = {"PGPASSWORD": servers.PASSWORDS[SUPERUSER]}
        return cli.file(subprocess.run(argv, env=password, capture_output=True, check=True).stdout)
    return cli.backup(database, format=kind)


@pytest.mark.parametrize("kind", ["custom", "plain", "dumpall", "migration"])
def test_restore_that_creates_missing_roles_lets_the_application_log_in(
    cli: Cli, source: TestServer, empty: TestServer, kind: str
) -> None:
    dump, target = dump_of(cli, source, "shop", kind), cli.target(None, empty, SUPERUSER)
    refusal = cli.refused(dump, target)
    assert refusal.index("--missing-roles create") < refusal.index("--missing-roles skip")

    check = cli.check(dump, target, CREATE)
    assert "Logins: bi, direct, migrator, tuned, web." in findings_text(check, "ok")
    assert "bi joins pg_read_all_data, migrator gets CREATEDB" in findings_text(check, "warn")
    assert role_names(empty) == set()
    warnings = cli.succeeds(dump, target, CREATE)

    assert_application_works(target)
    assert role_names(empty) == SHOP_ROLES
    owner = "SELECT datdba::regrole::text FROM pg_database WHERE datname = current_database()"
    assert run(empty, owner, target.name) == ["db_owner"]
    assert run(empty, "SHOW work_mem", target.name, "tuned") == ["8MB"]
    assert "SCRAM" not in f"{check} {warnings}"


@pytest.mark.parametrize("kind", ["plain", "dumpall"])
def test_a_script_can_be_restored_without_its_roles(
    cli: Cli, source: TestServer, empty: TestServer, kind: str
) -> None:
    target = cli.target(None, empty, SUPERUSER)
    cli.succeeds(dump_of(cli, source, "shop", kind), target, "--missing-roles=skip")
    assert (target.rows(), role_names(empty)) == ({"public.orders": ["(1)"]}, set())


def test_restore_creates_the_roles_of_a_script_too_long_for_the_preflight_scan(
    cli: Cli, source: TestServer, empty: TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(role_sources, "SCAN_SECONDS", -1)
    dump, target = dump_of(cli, source, "shop", "dumpall"), cli.target(None, empty, SUPERUSER)
    assert re.search("may name these roles.*web", findings_text(cli.check(dump, target, CREATE), "warn"))
    cli.succeeds(dump, target, CREATE)
    assert_application_works(target)
    assert role_names(empty) == SHOP_ROLES


@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_missing_logins_are_named_and_existing_roles_are_not_altered(
    cli: Cli, source: TestServer, empty: TestServer, kind: str
) -> None:
    run(empty, f"CREATE ROLE shop_owner; CREATE ROLE shop_rw; CREATE ROLE direct {LOGIN}")
    run(empty, "CREATE ROLE migrator LOGIN PASSWORD 'other'; ALTER ROLE migrator SET work_mem = '2MB'")
    state = (
        "SELECT a::text || r::text FROM pg_authid a JOIN pg_roles r USING (oid) WHERE a.rolname = 'migrator'"
    )
    before, dump = run(empty, state), dump_of(cli, source, "shop", kind)

    warnings = " ".join(cli.succeeds(dump, cli.target(None, empty, SUPERUSER)))
    for words in ("Logins: bi, tuned, web.", "--missing-roles create"):
        assert words in warnings
    assert "web" not in role_names(empty)

    target = cli.target(None, empty, SUPERUSER)
    warnings = " ".join(cli.succeeds(dump, target, CREATE))
    run(empty, QUERIES["web"], target.name, "web")
    assert run(empty, "SELECT pg_has_role('migrator', 'shop_owner', 'MEMBER')") == [False]
    assert 'GRANT "shop_owner" TO "migrator";' in warnings
    left = {risk.name: risk.message for risk in RestoreJob.objects.latest("created_at").found_risks}
    assert left.keys() == {"steps-left", "access-differs"}
    assert "migrator in shop_owner" in left["steps-left"]
    run(empty, "GRANT shop_owner TO migrator")
    run(empty, f"SET ROLE migrator; {QUERIES['migrator']}", target.name)
    assert run(empty, state) == before
    assert findings_text(cli.check(dump, cli.target(None, empty, SUPERUSER)), "warn") == ""


def test_superuser_level_privileges_of_created_roles_are_printed_as_sql_not_granted(
    cli: Cli, source: TestServer, empty: TestServer
) -> None:
    run(empty, "CREATE ROLE shell IN ROLE pg_execute_server_program; CREATE ROLE ops IN ROLE shell")
    dump, target = dump_of(cli, source, "powers"), cli.target(None, empty, SUPERUSER)
    printed = statements_in(findings_text(cli.check(dump, target, CREATE), "warn"))
    assert statements_in(" ".join(cli.succeeds(dump, target, CREATE))) == printed

    groups = "SELECT roleid::regrole::text FROM pg_auth_members WHERE member = 'powerful'::regrole ORDER BY 1"
    assert run(empty, groups) == ["powerful_group"]
    assert run(empty, "SHOW is_superuser", user="powerful") == ["off"]
    run(empty, printed)
    assert run(empty, groups) == run(source, groups)
    assert run(empty, "SHOW is_superuser", user="powerful") == ["on"]


@pytest.mark.parametrize("empty", [15, 17], indirect=True)
def test_non_superuser_with_createrole_restores_a_database_and_its_missing_roles(
    cli: Cli, source: TestServer, empty: TestServer
) -> None:
    dump, target = dump_of(cli, source, "shop"), cli.target(None, empty)
    options = (CREATE, "--continue-on-error")  # The source may be newer than the target.
    run(empty, statements_in(cli.refused(dump, target, *options)))

    row = cli.run(dump, target, *options)

    assert (row.status, row.failed_statements) == ("completed", 0)
    printed = statements_in(" ".join(row.warnings))
    grant = 'GRANT "pg_read_all_data" TO "bi"'  # The access check names the missing membership too.
    assert printed == (f"{grant}; {grant} WITH INHERIT TRUE;" if empty.major >= 16 else "")
    run(empty, printed)
    assert_application_works(target)


@pytest.mark.parametrize("empty", [15, 17], indirect=True)
def test_membership_options_are_kept_or_the_membership_is_reported(
    cli: Cli, source: TestServer, empty: TestServer
) -> None:
    target = cli.target(None, empty, SUPERUSER)
    warnings = cli.succeeds(dump_of(cli, source, "options"), target, CREATE, "--continue-on-error")

    run(empty, "SET ROLE options_group; TABLE orders", target.name, "manual")
    for user, statement in (("manual", "TABLE orders"), ("heir", "SET ROLE options_group")):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            run(empty, statement, target.name, user)
    if empty.major >= 16:
        run(empty, "TABLE orders", target.name, "heir")
    else:
        assert "not granted: heir in options_group" in " ".join(warnings)


def test_logins_without_saved_passwords_are_listed_by_every_attempt(
    cli: Cli, source: TestServer, empty: TestServer
) -> None:
    dump = dump_of(cli, source, "simple", url=source.url("simple", "plain_owner", SECRET))
    listed = "These logins return without a password: bi, plain_owner."
    assert listed in findings_text(cli.check(dump, cli.target(None, empty, SUPERUSER), CREATE), "warn")

    for _ in range(2):
        target = cli.target(None, empty, SUPERUSER)
        warnings = " ".join(cli.succeeds(dump, target, CREATE))
        assert listed in warnings

    run(empty, statements_in(warnings).replace("...", SECRET))
    assert run(empty, "TABLE orders", target.name, "plain_owner") == [1]
    assert "password" not in findings_text(cli.check(dump, target, CREATE), "warn")


@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_an_event_trigger_whose_owner_is_no_superuser_is_refused_with_advice_that_works(
    cli: Cli, source: TestServer, empty: TestServer, kind: str
) -> None:
    dump, target = dump_of(cli, source, "triggered", kind), cli.target(None, empty, SUPERUSER)
    refusal = cli.refused(dump, target, CREATE)
    assert '"root" must be a superuser to own event trigger audit' in refusal

    assert "--no-owner" in refusal
    cli.succeeds(dump, cli.target(None, empty, SUPERUSER), CREATE, "--no-owner")
    run(empty, statements_in(refusal))
    cli.succeeds(dump, target, CREATE)
    assert run(empty, "SELECT evtowner::regrole::text FROM pg_event_trigger", target.name) == ["root"]

    run(empty, "ALTER ROLE root NOSUPERUSER")
    assert statements_in(cli.refused(dump, target)) == 'ALTER ROLE "root" SUPERUSER;'


def test_an_uploaded_script_that_fails_on_the_owner_of_an_event_trigger_gets_advice_that_works(
    cli: Cli, empty: TestServer
) -> None:
    run(empty, "CREATE ROLE root")
    script, target = cli.file(DATABASES["triggered"].encode()), cli.target(None, empty, SUPERUSER)
    assert "Or make the new owner a PostgreSQL superuser." in cli.fails(script, target)
    run(empty, "ALTER ROLE root SUPERUSER")
    cli.succeeds(script, target)


def test_table_restore_creates_only_the_roles_that_recreated_objects_need(
    cli: Cli, source: TestServer, empty: TestServer
) -> None:
    dump = dump_of(cli, source, "shop")
    cli.succeeds(dump, cli.target(ORDERS, empty, SUPERUSER), CREATE, "--table=orders")
    assert role_names(empty) == set()

    target = cli.target("CREATE TABLE other ()", empty, SUPERUSER)
    cli.succeeds(dump, target, CREATE, "--table=orders")
    run(empty, QUERIES["web"], target.name, "web")
    assert role_names(empty) == SHOP_ROLES - {"bi", "db_owner", "tuned"}


def test_connection_loss_while_creating_roles_rolls_back_all_of_them(
    cli: Cli, source: TestServer, empty: TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    dump, target = dump_of(cli, source, "shop"), cli.target(None, empty, SUPERUSER)
    execute = role_creation._try_execute

    def disconnect_at_settings(session: psycopg.Connection[Any], statement: str) -> psycopg.Error | None:
        lose = "SELECT pg_terminate_backend(pg_backend_pid())"
        return execute(session, lose if "statement_timeout" in statement else statement)

    with monkeypatch.context() as patch:
        patch.setattr(role_creation, "_try_execute", disconnect_at_settings)
        assert cli.run(dump, target, CREATE).status == "failed"
    assert role_names(empty) == set()

    cli.succeeds(dump, target, CREATE)
    assert_application_works(target)


def test_a_failed_restore_says_which_roles_remain(cli: Cli, source: TestServer, empty: TestServer) -> None:
    dump = dump_of(cli, source, "shop", "dumpall")
    assert isinstance(dump, Path)
    broken = cli.file(dump.read_bytes().replace(b"n integer", b"n no_such_type"))
    target = cli.target(None, empty, SUPERUSER)

    row = cli.run(broken, target, CREATE)

    assert row.status == "failed"
    assert f"remain if the restore fails or is undone: {', '.join(sorted(SHOP_ROLES))}." in str(row.warnings)
    cli.succeeds(dump, target, CREATE)
    assert_application_works(target)


def test_restore_and_migration_forms_show_missing_roles_above_the_advanced_section(
    cli: Cli, source: TestServer, client: Client
) -> None:
    dump = dump_of(cli, source, "shop", "plain")
    assert isinstance(dump, BackupJob)
    client.force_login(cli.restores.backups.user)
    for url in (f"/admin/jobs/backupjob/{dump.id}/restore/", "/admin/jobs/migrationjob/add/"):
        page = client.get(url).text
        assert page.count('name="missing_roles"') == 1
        assert page.index('<option value="refuse" selected>') < page.index('id="advanced"')
