"""Advice depends on the cause and on what the role may do. Each test follows it to the end."""

from __future__ import annotations

import re
import shlex

import psycopg
import pytest

from tests.jobs.restore.cli import Cli, Target
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number
from tests.servers import APP, READER, RESTORER, SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDERS = "CREATE TABLE orders (n int PRIMARY KEY); INSERT INTO orders VALUES (1);"
RESTORED = {"public.orders": ["(1)"]}
CLEAN = ("--mode=existing", "--clean")
VIEW = f"""{ORDERS} CREATE MATERIALIZED VIEW totals AS SELECT sum(n) FROM orders;"""
PROVIDER = f"""
CREATE SCHEMA auth; CREATE TABLE auth.users (n int);
GRANT USAGE ON SCHEMA auth TO {APP}; GRANT SELECT ON auth.users TO {APP};
"""


def options_in(message: str, flag: str) -> list[str]:
    """Return the first group of options in a message that has this flag."""
    return shlex.split(next(group for group in re.findall(r"`(--.*?)`", message) if flag in group))


def run_as_application(target: Target, statements: str) -> None:
    with psycopg.connect(target.server.url(target.name, APP)) as session:
        session.execute(statements.encode())


def statements_in(message: str) -> str:
    statements = re.findall(r"(?:ALTER|DROP|GRANT|REFRESH) [A-Z][^;:]*;", message)
    assert statements, message
    return " ".join(statements)


def role_settings(target: Target) -> list[str] | None:
    query = """SELECT array_agg(setrole::regrole || ' ' || setconfig::text ORDER BY setconfig)
        FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase
        WHERE datname = current_database()"""
    return number(target.server, target.name, query)


@pytest.mark.parametrize(("contents", "mode"), [(None, "new"), ("", "empty"), (ORDERS, "replace")])
def test_script_with_settings_that_the_role_may_not_make_is_restored_like_an_archive(
    cli: Cli, contents: str | None, mode: str
) -> None:
    source, target = cli.target(ORDERS), cli.target(contents)
    source.execute(f"""ALTER ROLE "{READER}" IN DATABASE "{source.name}" SET search_path = a, "B";
        ALTER DATABASE "{source.name}" SET log_statement = ddl""")

    row = cli.run(cli.dump(source, "--create"), target, f"--mode={mode}")

    assert row.status == "completed", row.error
    assert "steps-left" in str(row.risks)
    target.execute(statements_in(" ".join(row.warnings)))
    assert target.rows() == RESTORED
    assert role_settings(target) == role_settings(source)


def test_handwritten_setting_is_made_by_the_connecting_role_if_the_role_option_may_not(cli: Cli) -> None:
    target = cli.target(None, user=SUPERUSER)
    script = f"{ORDERS} alter user Restorer in database shop set search_path = Sales, public;"
    cli.succeeds(cli.file(script.encode()), target, f"--role={APP}")
    assert role_settings(target) == [f'{RESTORER} {{"search_path=sales, public"}}']


def test_setting_for_a_missing_role_is_a_step_that_hides_a_secret(cli: Cli) -> None:
    target = cli.target(None, user=SUPERUSER)
    script = f"{ORDERS} ALTER ROLE departed IN DATABASE shop SET app.key = 'hunter2';"
    warnings = " ".join(cli.succeeds(cli.file(script.encode()), target))
    assert f'ALTER ROLE "departed" IN DATABASE "{target.name}" SET "app"."key"' in warnings
    assert "hunter2" not in warnings
    assert target.rows() == RESTORED


@pytest.mark.parametrize(
    "upgrade",
    [
        "",
        "ALTER TABLE later ADD FOREIGN KEY (n) REFERENCES orders",
        "ALTER TABLE orders ADD parent int REFERENCES orders",
        "CREATE VIEW a AS TABLE orders; CREATE MATERIALIZED VIEW b AS TABLE a UNION TABLE orders",
    ],
    ids=["table", "foreign key", "column", "views"],
)
def test_role_without_createdb_gets_back_to_a_backup_from_before_an_upgrade(cli: Cli, upgrade: str) -> None:
    target = cli.target(ORDERS, user=APP)
    backup = cli.backup(target)
    run_as_application(target, f"INSERT INTO orders VALUES (2); CREATE TABLE later AS SELECT 2 n; {upgrade}")
    options = options_in(cli.refused(backup, target), "--clean")

    if upgrade:
        refusal = cli.refused(backup, target, *options)
        assert "--mode new" not in refusal
        run_as_application(target, statements_in(refusal))
    warnings = " ".join(cli.succeeds(backup, target, *options))

    assert target.rows() == RESTORED | {"public.later": ["(2)"]}
    run_as_application(target, statements_in(warnings))
    assert target.rows() == RESTORED


def test_clean_names_no_table_that_the_backup_left_out_on_purpose(cli: Cli) -> None:
    target = cli.target(f"{ORDERS} CREATE TABLE logs (); CREATE SCHEMA other; CREATE TABLE other.t ()")
    backup = cli.backup(target, schemas=["public"], exclude_tables=["logs"])
    assert "DROP TABLE" not in " ".join(cli.succeeds(backup, target, *CLEAN, "--preset=managed"))


def test_failed_restore_advises_no_new_database_to_a_role_without_createdb(cli: Cli) -> None:
    target = cli.target(ORDERS, user=APP)
    script = cli.dump(target, "--clean")
    run_as_application(target, "CREATE TABLE later (n int REFERENCES orders)")

    error = cli.fails(script, target, "--mode=existing")

    assert "--mode new" not in error
    empty = cli.target("", user=APP)
    cli.succeeds(script, empty, *options_in(error, "--mode empty"))
    assert empty.rows() == RESTORED
    assert "drop the objects that the error names" in error.lower()
    run_as_application(target, "ALTER TABLE later DROP CONSTRAINT later_n_fkey")
    cli.succeeds(script, target, "--mode=existing")


@pytest.mark.parametrize("kind", ["custom", "plain"])
@pytest.mark.parametrize("login", [SUPERUSER, APP])
def test_view_whose_owner_may_not_read_its_table_gets_the_grant(cli: Cli, kind: str, login: str) -> None:
    source = cli.target(VIEW)
    if login == SUPERUSER:
        source.execute(f'ALTER MATERIALIZED VIEW totals OWNER TO "{READER}"')
    else:
        source.execute(f"REVOKE SELECT ON orders FROM {APP}")
    dump, target = cli.dump(source, f"--format={kind}"), cli.target("", user=login)

    error = cli.fails(dump, target)

    assert "superuser" not in error
    (grant,) = re.findall(r"GRANT .*?;", error)
    cli.succeeds(dump, target, *options_in(error, "--continue-on-error"))
    target.execute(f"{grant} REFRESH MATERIALIZED VIEW totals")
    source.execute(grant)
    second = cli.target("", user=login)
    cli.succeeds(cli.dump(source, f"--format={kind}"), second)
    for restored in (target, second):
        assert number(restored.server, restored.name, "TABLE totals") == 1


@pytest.mark.parametrize("login", [SUPERUSER, RESTORER])
@pytest.mark.parametrize("contents", [None, ""], ids=["new", "empty"])
def test_script_with_a_missing_owner_is_advised_to_give_its_tables_to_the_application(
    cli: Cli, contents: str | None, login: str
) -> None:
    script = cli.file(f"{ORDERS} ALTER TABLE orders OWNER TO departed;".encode())
    target = cli.target(contents, user=login)

    error = cli.fails(script, target)

    if contents is None:  # Nothing shows which role the application has.
        error = error.replace("--role NAME", f"--role {APP}")
    cli.succeeds(script, target, *options_in(error, "--no-owner"), *options_in(error, "--role"))
    run_as_application(target, "ALTER TABLE orders ADD note text; CREATE TABLE tags ()")


def test_superuser_who_restores_as_another_role_is_not_told_to_be_a_superuser(cli: Cli) -> None:
    source, target = cli.target(ORDERS), cli.target("", user=SUPERUSER)
    source.execute("CREATE PUBLICATION everything FOR ALL TABLES")
    script = cli.dump(source)
    error = cli.fails(script, target, f"--role={APP}")
    assert "connect as" not in error.lower()
    assert "omit `--role`" in error.lower()
    cli.succeeds(script, target)
    assert number(target.server, target.name, "SELECT count(*) FROM pg_publication") == 1


def test_script_of_rows_loads_although_the_role_may_not_write_to_an_empty_table(cli: Cli) -> None:
    target = cli.target(ORDERS, user=APP)
    target.execute(PROVIDER)
    script = cli.dump(target, "--data-only")
    target.execute("DELETE FROM orders")
    cli.succeeds(script, target, "--mode=existing")
    assert target.rows() == RESTORED | {"auth.users": []}


@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_rows_for_a_table_that_the_role_may_only_read_are_left_out_as_advised(cli: Cli, kind: str) -> None:
    target = cli.target(ORDERS, user=APP)
    target.execute(f"{PROVIDER} INSERT INTO auth.users VALUES (7)")
    dump = cli.dump(target, "--data-only", f"--format={kind}")
    target.execute("DELETE FROM orders")

    error = cli.fails(dump, target, "--mode=existing")

    assert "new database" not in error, "It would have no tables."
    assert "empty database" not in error
    if kind == "plain":
        assert "remove this statement" in error.lower()
        dump.write_text(re.sub(r"(?s)COPY auth.*?\\\.\n", "", dump.read_text()))
        cli.succeeds(dump, target, "--mode=existing")
    else:
        option, _ = options_in(error, "--exclude-table")
        cli.succeeds(dump, target, "--mode=existing", option, "auth.users")
    assert target.rows() == RESTORED | {"auth.users": ["(7)"]}
