"""Backups, restores and drills decide and advise the same on a server that speaks German."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from psycopg import sql

from jobs.drill.enqueue import enqueue_drill
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed
from tests import servers
from tests.german import german_server
from tests.jobs.restore.cli import Cli
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDERS = "CREATE TABLE orders (n int PRIMARY KEY); INSERT INTO orders VALUES (1);"
COUNTS = """
CREATE TABLE m (s text);
CREATE FUNCTION ms() RETURNS SETOF m LANGUAGE sql STABLE AS 'SELECT * FROM m';
CREATE FUNCTION cnt() RETURNS bigint LANGUAGE sql STABLE AS 'SELECT count(*) FROM ms()';
CREATE MATERIALIZED VIEW counts AS SELECT cnt()
"""
# The constraint runs a statement when a row is loaded into any database other than the source.
WHILE_LOADING = """
CREATE FUNCTION befall(home text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
    IF current_database() <> home THEN {}; END IF;
    RETURN true; END $$;
CREATE TABLE orders (home text CHECK (befall(home)));
INSERT INTO orders VALUES (current_database())
"""


@pytest.fixture(scope="module")
def german() -> Iterator[servers.TestServer]:
    with german_server() as server:
        yield server


def test_backup_at_the_connection_limit_of_a_german_server_succeeds_with_a_warning(
    cli: Cli, german: servers.TestServer
) -> None:
    source = cli.target(ORDERS, german)
    german.execute(sql.SQL("ALTER DATABASE {} CONNECTION LIMIT 1").format(sql.Identifier(source.name)))
    assert "zu viele Verbindungen" in " ".join(cli.backup(source).warnings)


def test_failed_backup_on_a_german_server_names_the_missing_privilege(
    cli: Cli, german: servers.TestServer
) -> None:
    source = cli.target(ORDERS, german)
    source.execute("CREATE TABLE secret (n int)")
    error = cli.restores.backups.of(source.registration, {}).error or ""
    assert "FEHLER: [hidden]" in error
    assert "lacks SELECT on table public.secret. Grant the role" in error
    assert "holds a lock" not in error


@pytest.mark.parametrize("language", ["english", "german"])
def test_pg_read_all_data_is_not_recommended_for_a_large_object(
    cli: Cli, german: servers.TestServer, language: str
) -> None:
    source = cli.target("", german if language == "german" else None)
    source.execute("SELECT lo_from_bytea(4711, 'abc')")
    error = cli.restores.backups.of(source.registration, {}).error or ""
    assert error.count("GRANT SELECT ON LARGE OBJECT") == 1, error
    assert "pg_read_all_data" not in error
    source.execute(f"GRANT SELECT ON LARGE OBJECT 4711 TO {servers.RESTORER}")
    cli.backup(source)


@pytest.mark.parametrize(
    ("dbname", "password", "advice"),
    [("postgres", "wrong", "user and password"), ("absent", servers.PASSWORDS["app"], "database exists")],
)
def test_failed_login_on_a_german_server_gets_advice_for_its_cause(
    german: servers.TestServer, tmp_path: Path, dbname: str, password: str, advice: str
) -> None:
    with pytest.raises(ConnectionFailed, match=f"(fehlgeschlagen|existiert nicht).*{advice}"):
        Conninfo("127.0.0.1", str(german.port), "app", dbname, password).connect(tmp_path, "test")


def test_pg_restore_errors_are_diagnosed_from_the_catalogs(cli: Cli, german: servers.TestServer) -> None:
    backup, target = cli.backup(cli.target(ORDERS, german)), cli.target(ORDERS, german)
    for change, option, advice in [
        ("SELECT", "--schema=public", "already has this object"),
        ("SELECT", "--data-only", "rows with these keys"),
        ("DELETE FROM orders; ALTER TABLE orders ADD CHECK (n > 1)", "--data-only", "Correct the constraint"),
        ("CREATE FUNCTION f(orders) RETURNS int RETURN 1", "--clean", "does not drop dependent objects"),
        ("ALTER TABLE orders OWNER TO postgres", "--clean", "Connect as its owner"),
        ("DROP TABLE orders CASCADE; CREATE TABLE other ()", "--data-only", "the definitions too"),
    ]:
        target.execute(change)
        error = cli.fails(backup, target, "--mode=existing", option)
        assert advice in error
        assert "First error: could not" not in error, "The error names its archive entry."
        assert error.endswith("The transaction was rolled back. The target is unchanged.")


def test_sql_script_errors_on_a_german_server_get_advice_by_sqlstate(
    cli: Cli, german: servers.TestServer
) -> None:
    target = cli.target(None, german)
    for statement, advice in [
        ("ALTER TABLE orders OWNER TO postgres;", "`--no-owner --no-privileges`"),
        ("CREATE PUBLICATION p FOR ALL TABLES;", "`--no-publications`"),
        ("COPY orders FROM stdin;\n2\n3\n1\n\\.\n", "line 5: .*rows with these keys"),
    ]:
        error = cli.fails(cli.file(f"{ORDERS}\n{statement}".encode()), target)
        assert re.search(advice, error), error
        assert "--mode new" not in error


@pytest.mark.parametrize("language", ["english", "german"])
def test_policy_for_a_missing_role_fails_the_restore_with_advice_in_any_language(
    cli: Cli, german: servers.TestServer, language: str
) -> None:
    target = cli.target(None, german if language == "german" else None)
    script = cli.file(f'{ORDERS} CREATE POLICY readers ON orders TO "web user" USING (true);'.encode())
    error = cli.fails(script, target, "--preset=other")
    assert 'CREATE ROLE "web user" NOLOGIN' in error
    assert "--continue-on-error" in error
    assert "owners" not in error
    cli.succeeds(script, target, "--preset=other", "--continue-on-error")


@pytest.mark.parametrize(("format", "options"), [("custom", ["--jobs=2"]), ("plain", [])])
def test_restore_error_on_a_german_server_advises_setting_the_functions_search_path(
    cli: Cli, german: servers.TestServer, format: str, options: list[str]
) -> None:
    source, target = cli.target(COUNTS, german), cli.target(None, german)
    error = cli.fails(cli.backup(source, format=format), target, *options)
    assert "SET search_path" in error
    assert "2 errors" not in error
    assert "definitions too" not in error
    source.execute("ALTER FUNCTION cnt SET search_path = public")
    cli.succeeds(cli.backup(source, format=format), target, *options)


@pytest.mark.parametrize(
    ("statements", "status", "proof"),
    [
        (f"{ORDERS} CREATE PUBLICATION p FOR ALL TABLES", "completed", "partly"),
        (WHILE_LOADING.format("PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(60)"), "failed", None),
        (WHILE_LOADING.format("RETURN false"), "failed", "failed"),
    ],
    ids=["needs a superuser", "cancelled", "invalid row"],
)
def test_drill_on_a_german_server_marks_the_backup_failed_only_for_invalid_data(
    cli: Cli, german: servers.TestServer, statements: str, status: str, proof: str | None
) -> None:
    source = cli.target("", german, servers.SUPERUSER)
    source.execute(statements)
    backup, at = cli.backup(source), cli.target(None, german).registration
    row = cli.restores.finish(enqueue_drill(backup, by=cli.restores.backups.user, at=at))
    backup.refresh_from_db()
    assert (row.status, backup.proof or None) == (status, proof), row.error
