"""Without --mode, uploads and migrations get a default only where it is safe, and the advice works."""

from __future__ import annotations

from typing import Any

import pytest

from tests.jobs.restore.cli import Cli, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = "CREATE TABLE orders (n int); CREATE TABLE customers (n int);"
SOURCE = TABLES + "INSERT INTO orders VALUES (1); INSERT INTO customers VALUES (1);"
LIVE = TABLES + "INSERT INTO orders VALUES (2); INSERT INTO customers VALUES (2);"
LIVE_ROWS = {"public.orders": ["(2)"], "public.customers": ["(2)"]}
BOTH_ROWS = {table: ["(1)", "(2)"] for table in LIVE_ROWS}
ROLES_SQL = b"""
SET default_transaction_read_only = off;
SET client_encoding = 'UTF8';
ALTER ROLE "restorer" RESET "work_mem";
RESET ALL;
"""


@pytest.mark.parametrize(
    ("script", "reason", "advice"),
    [
        (b"-- CREATE TABLE orders (n int);\n", "nothing to restore", "Create the dump again"),
        (ROLES_SQL, "The source creates no tables", "--mode existing"),
    ],
    ids=["comments", "roles"],
)
def test_uploaded_script_without_tables_does_not_replace_a_database_by_default(
    cli: Cli, script: bytes, reason: str, advice: str
) -> None:
    target, file = cli.target(LIVE), cli.file(script)

    refusal = cli.refused(file, target)

    assert reason in refusal
    assert (advice in refusal, "replace" in refusal) == (True, False)
    cli.succeeds(file, target, "--mode=existing")
    assert target.rows() == LIVE_ROWS
    warnings = cli.succeeds(file, target, "--mode=replace")
    assert "(2): public.customers, public.orders." in warnings[0]


@pytest.mark.parametrize("kind", ["custom", "plain", "migration"])
@pytest.mark.parametrize(
    ("flags", "option", "restored"),
    [
        ({"schema_only": True}, "--dump-schema-only", {"public.orders": [], "public.customers": []}),
        ({"tables": ["orders"]}, "--dump-table=orders", {"public.orders": ["(1)"]}),
    ],
    ids=["schema", "table"],
)
def test_partial_dump_does_not_replace_a_database_by_default_but_restores_to_a_new_one(
    cli: Cli, kind: str, flags: dict[str, Any], option: str, restored: dict[str, list[str]]
) -> None:
    source, target = cli.target(SOURCE), cli.target(LIVE)
    given = source if kind == "migration" else cli.file(cli.backup(source, format=kind, **flags))
    options = [option] if kind == "migration" else []

    refusal = cli.refused(given, target, *options)

    assert ("--as NAME" in refusal, "replace" in refusal) == (True, False)
    name = cli.new_name(target)
    cli.succeeds(given, target, *options, "--as", name, "--no-owner")
    assert (target.rows(), target.rows(name)) == (LIVE_ROWS, restored)


@pytest.mark.parametrize("kind", ["custom", "plain", "migration"])
def test_data_only_dump_is_appended_to_populated_tables_only_with_an_explicit_mode(
    cli: Cli, kind: str
) -> None:
    source, target = cli.target(SOURCE), cli.target(LIVE)
    given = source if kind == "migration" else cli.file(cli.backup(source, format=kind, data_only=True))
    options = ["--dump-data-only"] if kind == "migration" else []

    refusal = cli.refused(given, target, *options)

    assert "rows but no table definitions" in refusal
    advice = refusal[refusal.index("`--mode") + 1 :].partition("`")[0]
    cli.succeeds(given, target, *options, *advice.split())
    assert target.rows() == BOTH_ROWS


def test_data_only_restore_into_empty_tables_defaults_to_mode_existing(cli: Cli) -> None:
    source = cli.target(SOURCE)
    for backup, options in ((cli.backup(source, data_only=True), []), (cli.backup(source), ["--data-only"])):
        target = cli.target(TABLES)
        assert cli.check(backup, target, *options)["mode"] == "existing"
        cli.succeeds(backup, target, *options)
        assert target.rows() == source.rows()


def test_migration_of_selected_tables_has_a_default_mode_only_if_the_target_lacks_them(cli: Cli) -> None:
    source, target = cli.target(SOURCE), cli.target(LIVE)
    assert "select only part of the source" in cli.refused(source, target, "--table=orders")

    target.execute("DROP TABLE orders")
    cli.succeeds(source, target, "--table=orders")
    assert target.rows() == LIVE_ROWS | {"public.orders": ["(1)"]}


def test_an_uploaded_table_is_restored_in_place_as_advised(cli: Cli) -> None:
    file, target = cli.file(cli.backup(cli.target(SOURCE), tables=["orders"])), cli.target(LIVE)
    assert "--table PATTERN" in cli.refused(file, target)
    cli.succeeds(file, target, "--table=orders")
    assert target.rows() == LIVE_ROWS | {"public.orders": ["(1)"]}


def test_a_table_whose_rows_were_not_dumped_is_not_emptied_by_default(cli: Cli) -> None:
    backup = cli.backup(cli.target(SOURCE), exclude_table_data=["orders"])
    refusal = cli.refused(backup, cli.target(LIVE), "--table=orders")
    assert "does not include the rows of public.orders" in refusal


def test_restore_with_clean_requires_an_explicit_mode(cli: Cli) -> None:
    source, target = cli.target(SOURCE), cli.target(LIVE + "CREATE TABLE newer AS SELECT 2")
    backup = cli.backup(source)
    assert "--mode existing --clean" in cli.refused(backup, target, "--clean")
    cli.succeeds(backup, target, "--mode=existing", "--clean")
    assert target.rows() == source.rows() | {"public.newer": ["(2)"]}


def test_full_dump_replaces_the_target_by_default_and_warns_of_tables_it_lacks(cli: Cli) -> None:
    source, target = cli.target(SOURCE), cli.target(LIVE + "CREATE TABLE newer AS SELECT 2")
    warnings = cli.succeeds(cli.file(cli.backup(source)), target)
    assert target.rows() == source.rows()
    assert "public.newer" in str(warnings)


def test_table_restore_with_continue_on_error_is_refused_and_advises_omitting_it(cli: Cli) -> None:
    backup, target = cli.backup(cli.target(SOURCE)), cli.target(LIVE)
    refusal = cli.refused(backup, target, "--table=orders", "--continue-on-error")
    assert "Omit `--continue-on-error`" in refusal
    assert "--clean" not in refusal
    cli.succeeds(backup, target, "--table=orders")
    assert target.rows() == LIVE_ROWS | {"public.orders": ["(1)"]}


def test_preflight_suggests_an_earlier_backup_if_the_table_is_empty_in_the_chosen_one(cli: Cli) -> None:
    target = cli.target(SOURCE + "INSERT INTO orders SELECT generate_series(2, 5000)")
    earlier = cli.backup(target)
    target.execute("DELETE FROM orders")
    risk = findings_text(cli.check(cli.backup(target), target, "--table=orders"), "stop")
    assert "public.orders" in risk
    assert str(earlier.id) in risk
