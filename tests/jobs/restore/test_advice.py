"""Each test provokes an error that recommends an option, follows the advice, and checks the rows.

test_default_mode.py does the same for the refusals that ask for a mode.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from psycopg import sql

from dashboard.pages.common.option_labels import with_labels
from jobs.restore import prepare
from tests import servers
from tests.jobs.restore.cli import Cli, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDERS = "CREATE TABLE orders (n int PRIMARY KEY); INSERT INTO orders VALUES (1);"
OTHER = "CREATE TABLE other AS SELECT 2 AS n;"
RESTORED = {"public.orders": ["(1)"]}
WITH_OTHER = RESTORED | {"public.other": ["(2)"]}
EXISTING = "--mode=existing"
WITHOUT_OWNERS = ("--no-owner", "--no-privileges")


def assert_advises(message: str, *advice: str) -> None:
    assert [words for words in advice if words not in message] == [], message
    assert "`--" not in with_labels(message), "The browser has a label for each flag."
    assert "replace" not in message


@pytest.fixture(scope="module")
def small_server() -> Iterator[servers.TestServer]:
    """A server with few locks, and without the roles and tablespaces that tests add to their source."""
    server = servers.private(17)
    server.execute(sql.SQL("ALTER SYSTEM SET max_locks_per_transaction = 10"))
    server.execute(sql.SQL("ALTER SYSTEM SET max_connections = 15"))
    server.execute(sql.SQL("ALTER SYSTEM SET allow_in_place_tablespaces = on"))
    server.stop("fast")
    server.start()
    yield server
    servers.discard(server)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (["--schema=public"], "already exists"),
        (["--clean"], "other objects depend on it"),
        (["--data-only"], "duplicate key"),
    ],
)
def test_restore_that_conflicts_with_existing_objects_or_rows_gives_working_advice(
    cli: Cli, options: list[str], error: str
) -> None:
    backup = cli.backup(cli.target(ORDERS))
    later = "INSERT INTO orders VALUES (3); CREATE FUNCTION f(orders) RETURNS int RETURN 1"
    target = cli.target(ORDERS + OTHER + later)
    before, name = target.rows(), cli.new_name(target)

    assert_advises(cli.fails(backup, target, EXISTING, *options), error, "--table", "--mode new --as NAME")

    cli.succeeds(backup, target, "--mode=new", "--as", name)
    assert (target.rows(), target.rows(name)) == (before, RESTORED)
    cli.succeeds(backup, target, "--table=orders")
    assert target.rows() == WITH_OTHER


def test_data_only_restore_into_a_missing_database_advises_restoring_the_schema_first(cli: Cli) -> None:
    source, target = cli.target(ORDERS), cli.target(None)
    rows = cli.backup(source, data_only=True)

    assert_advises(cli.refused(rows, target), "Restore the definitions first", "--mode existing")

    cli.succeeds(cli.backup(source, schema_only=True), target)
    cli.succeeds(rows, target, EXISTING)
    assert target.rows() == RESTORED


def test_data_only_restore_of_a_missing_table_advises_restoring_its_definition_too(cli: Cli) -> None:
    backup, target = cli.backup(cli.target(ORDERS)), cli.target(OTHER)
    options = (EXISTING, "--table=orders")
    assert_advises(cli.fails(backup, target, *options, "--data-only"), "restore the definitions too")
    cli.succeeds(backup, target, *options)
    assert target.rows() == WITH_OTHER


def test_foreign_key_violation_in_a_restore_advises_table_order_or_disable_triggers(cli: Cli) -> None:
    tables = "CREATE TABLE z (n int PRIMARY KEY); CREATE TABLE a (n int REFERENCES z);"
    source = cli.target(tables + "INSERT INTO z VALUES (1); INSERT INTO a VALUES (1)")
    backup, target, options = cli.backup(source), cli.target(tables), (EXISTING, "--data-only")

    assert_advises(cli.fails(backup, target, *options), "referenced tables first", "--disable-triggers")

    for table in ("z", "a"):
        cli.succeeds(backup, target, *options, f"--table={table}")
    as_superuser = cli.target(tables, user=servers.SUPERUSER)
    cli.succeeds(backup, as_superuser, *options, "--disable-triggers")
    assert target.rows() == as_superuser.rows() == source.rows()


@pytest.mark.parametrize(
    ("change", "option", "advice"),
    [
        ("DELETE FROM orders; ALTER TABLE orders ADD CHECK (n > 1)", "--data-only", "Correct the constraint"),
        ("ALTER TABLE orders OWNER TO postgres", "--data-only", "Connect as its owner"),
        ("ALTER TABLE orders OWNER TO postgres", "--clean", "Connect as its owner"),
    ],
)
def test_restore_failing_on_a_check_constraint_or_ownership_advises_a_new_database(
    cli: Cli, change: str, option: str, advice: str
) -> None:
    backup, target = cli.backup(cli.target(ORDERS)), cli.target(ORDERS)
    target.execute(change)
    before, name = target.rows(), cli.new_name(target)

    assert_advises(cli.fails(backup, target, EXISTING, option), advice, "--mode new --as NAME")

    cli.succeeds(backup, target, "--mode=new", "--as", name, *WITHOUT_OWNERS)
    assert (target.rows(), target.rows(name)) == (before, RESTORED)


@pytest.mark.parametrize(
    "statement",
    [
        "ALTER TABLE orders OWNER TO postgres;",
        "GRANT SELECT ON orders TO missing_role;",
        "ALTER DEFAULT PRIVILEGES FOR ROLE postgres GRANT SELECT ON TABLES TO app;",
    ],
)
def test_owner_or_grant_error_in_a_script_advises_no_owner_and_no_privileges(
    cli: Cli, statement: str
) -> None:
    script, target = cli.file((ORDERS + statement).encode()), cli.target(OTHER)
    assert_advises(cli.fails(script, target, EXISTING), " ".join(WITHOUT_OWNERS))
    cli.succeeds(script, target, EXISTING, *WITHOUT_OWNERS)
    assert target.rows() == WITH_OTHER


def test_restore_advises_no_owner_when_the_owner_lacks_create_on_the_schema(cli: Cli) -> None:
    script, target = cli.file(f"{ORDERS} ALTER TABLE orders OWNER TO app;".encode()), cli.target(None)
    assert_advises(cli.fails(script, target), "permission denied for schema public", "--no-owner")
    cli.succeeds(script, target, "--no-owner")
    assert target.rows() == RESTORED


def test_restore_advises_no_owner_when_the_role_cannot_assign_the_dumps_owner(cli: Cli) -> None:
    source, target = cli.target(ORDERS, user=servers.SUPERUSER), cli.target("")
    source.execute("ALTER TABLE orders OWNER TO postgres")
    backup = cli.backup(source)
    assert_advises(cli.refused(backup, target), "--no-owner")
    cli.succeeds(backup, target, "--no-owner")
    assert target.rows() == RESTORED


def test_restore_with_missing_roles_and_tablespaces_is_refused_with_working_advice(
    cli: Cli, small_server: servers.TestServer
) -> None:
    source = cli.target(ORDERS, small_server, servers.SUPERUSER)
    source.execute("CREATE TABLESPACE elsewhere LOCATION ''")
    source.execute("CREATE ROLE departed; ALTER TABLE orders OWNER TO departed, SET TABLESPACE elsewhere")
    backup = cli.backup(source)
    source.execute("DROP TABLE orders; DROP ROLE departed")
    source.execute("DROP TABLESPACE elsewhere")

    refusal = cli.refused(backup, source)

    assert_advises(
        refusal, "--no-tablespaces", "--missing-roles skip", "--missing-roles create", "--no-owner"
    )
    for options in (["--missing-roles=skip"], [*WITHOUT_OWNERS, "--role=app"], ["--missing-roles=create"]):
        target = cli.target("", small_server, servers.SUPERUSER)
        cli.succeeds(backup, target, "--no-tablespaces", *options)
        assert target.rows() == RESTORED


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_restore_of_a_superuser_only_extension_fails_with_working_advice(cli: Cli, format: str) -> None:
    source, target = cli.target(ORDERS), cli.target("")
    source.execute("CREATE EXTENSION pageinspect")
    backup = cli.backup(source, format=format)

    error = cli.fails(backup, target)
    assert_advises(error, "as a PostgreSQL superuser first", "--no-extension-comments")
    assert "--mode empty" not in error, "That is the mode of this restore."

    target.execute("CREATE EXTENSION pageinspect")
    if format == "plain":
        assert_advises(cli.fails(backup, target), "Add `--no-extension-comments`")
    else:
        assert_advises(cli.refused(backup, target), "--no-extension-comments")
    cli.succeeds(backup, target, "--mode=empty", "--no-extension-comments")
    assert target.rows() == RESTORED


def test_restore_that_exceeds_the_lock_table_advises_no_single_transaction(
    cli: Cli, small_server: servers.TestServer
) -> None:
    source = cli.target(ORDERS + "".join(f"CREATE TABLE t{n} (t text PRIMARY KEY);" for n in range(450)))
    archive, script = cli.backup(source), cli.backup(source, format="plain")
    first, second = cli.target("", small_server), cli.target("", small_server)

    assert_advises(cli.refused(archive, first), "--no-single-transaction")
    assert_advises(cli.fails(script, second), "--no-single-transaction")

    for backup, target in ((archive, first), (script, second)):
        cli.succeeds(backup, target, "--no-single-transaction", "--no-analyze")
        assert target.rows() == source.rows()


def test_restore_of_characters_outside_the_targets_encoding_advises_a_new_database(cli: Cli) -> None:
    source, target = cli.target("CREATE TABLE prices AS SELECT '€' AS sign"), cli.target(None)
    create = "CREATE DATABASE {} OWNER app TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'"
    target.server.execute(sql.SQL(create).format(sql.Identifier(target.name)))
    backup, name = cli.backup(source), cli.new_name(target)

    assert_advises(findings_text(cli.check(backup, target), "warn"), "--mode new --as NAME")
    assert_advises(cli.fails(backup, target), "--mode new --as NAME")

    cli.succeeds(backup, target, "--mode=new", "--as", name)
    assert target.rows(name) == source.rows()


@pytest.mark.parametrize("mode", ["new", "empty"])
def test_mode_new_or_empty_on_a_populated_target_is_refused_with_working_advice(cli: Cli, mode: str) -> None:
    backup, target = cli.backup(cli.target(ORDERS)), cli.target(OTHER)
    before, name = target.rows(), cli.new_name(target)

    assert_advises(cli.refused(backup, target, f"--mode={mode}", "--table=orders"))
    cli.succeeds(backup, target, "--table=orders", "--mode=new", "--as", name)
    assert (target.rows(), target.rows(name)) == (before, RESTORED)

    assert "--mode replace" in cli.refused(backup, target, f"--mode={mode}")
    row = cli.run(backup, target, "--mode=replace")
    assert (target.rows(), target.rows(row.kept_name or "")) == (RESTORED, before)


def test_mode_empty_on_a_missing_database_is_refused_and_advises_mode_new(cli: Cli) -> None:
    backup, target = cli.backup(cli.target(ORDERS)), cli.target(None)
    assert_advises(cli.refused(backup, target, "--mode=empty"), "--mode new")
    cli.succeeds(backup, target, "--mode=new")
    assert target.rows() == RESTORED


def test_mode_existing_without_table_or_clean_is_refused_and_advises_them(cli: Cli) -> None:
    backup = cli.backup(cli.target(ORDERS))
    for option in ("--table=orders", "--clean"):
        target = cli.target(ORDERS + OTHER)
        assert_advises(cli.refused(backup, target, EXISTING), option.partition("=")[0])
        cli.succeeds(backup, target, EXISTING, option)
        assert target.rows() == WITH_OTHER


def test_restore_by_a_role_without_createdb_advises_mode_empty(cli: Cli) -> None:
    backup, missing = cli.backup(cli.target(ORDERS)), cli.target(None, user=servers.APP)
    assert_advises(cli.refused(backup, missing), "--mode empty --single-transaction")
    missing.server.create_database(missing.name)
    cli.succeeds(backup, missing, "--mode=empty", "--single-transaction")
    assert missing.rows() == RESTORED


@pytest.mark.majors
def test_restore_into_an_older_server_is_refused_and_advises_continue_on_error(cli: Cli) -> None:
    backup = cli.backup(cli.target(ORDERS))
    target = cli.target("", servers.get(14))
    assert_advises(cli.refused(backup, target), "--continue-on-error")
    cli.succeeds(backup, target, "--continue-on-error")
    assert target.rows() == RESTORED


@pytest.mark.parametrize(
    ("format", "option", "advice"),
    [("custom", "--create", "Omit this option"), ("tar", "--jobs=2", "one job only")],
)
def test_restore_option_unsupported_by_the_mode_or_format_is_refused_with_advice(
    cli: Cli, format: str, option: str, advice: str
) -> None:
    backup, target = cli.backup(cli.target(ORDERS), format=format), cli.target("")
    assert_advises(cli.refused(backup, target, "--mode=empty", option), advice)
    cli.succeeds(backup, target, "--mode=empty")
    assert target.rows() == RESTORED


def test_parallel_restore_without_enough_disk_space_advises_jobs_1(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup, target = cli.backup(cli.target(ORDERS)), cli.target(ORDERS)
    monkeypatch.setattr(prepare, "_staging_bytes", lambda _: 2**60)
    assert_advises(cli.refused(backup, target, EXISTING, "--clean", "--jobs=2"), "--jobs 1")
    assert "--jobs 1" not in cli.refused(backup, target, EXISTING, "--table=orders")
    cli.succeeds(backup, target, EXISTING, "--clean", "--jobs=1")
    assert target.rows() == RESTORED
