"""A target that has only schemas and extensions accepts a dump that needs them, and keeps them."""

from __future__ import annotations

import pytest

from tests.jobs.restore.cli import Cli
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number
from tests.servers import SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SCHEMA = "CREATE SCHEMA heroku_ext;"
SOURCE = f"""{SCHEMA} CREATE EXTENSION citext SCHEMA heroku_ext;
    CREATE TABLE people AS SELECT 'Ada'::heroku_ext.citext AS name"""
UNUSED = "CREATE SCHEMA tools; CREATE EXTENSION hstore SCHEMA tools;"


@pytest.mark.parametrize("options", [["--mode=existing"], ["--mode=empty"], []], ids=str)
@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_dump_is_restored_once_its_missing_schema_is_created(cli: Cli, kind: str, options: list[str]) -> None:
    source = cli.target(SOURCE)
    target = cli.target("", user=SUPERUSER)
    dump = cli.dump(source, f"--format={kind}", "--exclude-schema=heroku_ext")
    assert "`--mode existing`" in cli.fails(dump, target, "--as", cli.new_name(target))
    target.execute(SCHEMA + UNUSED)
    cli.succeeds(dump, target, *options)
    assert target.rows() == source.rows()
    assert number(target.server, target.name, "SELECT to_regtype('tools.hstore')")


def test_migration_keeps_the_targets_schemas(cli: Cli) -> None:
    source = cli.target(SOURCE)
    target = cli.target(SCHEMA)
    cli.succeeds(source, target, "--dump-exclude-schema=heroku_ext")
    assert target.rows() == source.rows()


def test_swap_does_not_drop_the_schemas_of_an_empty_target(cli: Cli) -> None:
    dump = cli.dump(cli.target(SOURCE), "--format=custom")
    target = cli.target(UNUSED)
    assert "`--single-transaction`" in cli.refused(dump, target, "--mode=empty", "--jobs=2")
    assert cli.check(dump, target, "--jobs=2")["mode"] == "replace"


@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_dump_that_creates_the_targets_schema_replaces_the_target(cli: Cli, kind: str) -> None:
    source = cli.target(SOURCE)
    target = cli.target(SCHEMA)
    cli.succeeds(cli.dump(source, f"--format={kind}"), target)
    assert target.rows() == source.rows()
