"""A dump that cannot be loaded as it is fails with steps that work, and none of them risks the target."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.jobs.restore.cli import Cli, Target
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number
from tests.servers import SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

NAMES = "CREATE TABLE names AS SELECT 'Ada' AS name;"
INDEXES = "SELECT count(*) FROM pg_indexes WHERE tablename = 'names'"


def continue_in_a_new_database(cli: Cli, dump: Path, target: Target, error: str, *options: str) -> None:
    assert "`--mode new --as NAME --continue-on-error`" in error
    name = cli.new_name(target)
    cli.succeeds(dump, target, *options, "--mode=new", "--as", name, "--continue-on-error")
    assert target.rows(name) == target.rows()


def test_index_on_a_function_that_was_marked_immutable(cli: Cli) -> None:
    target = cli.target(NAMES, user=SUPERUSER)
    target.execute("CREATE EXTENSION unaccent; ALTER FUNCTION unaccent(text) IMMUTABLE")
    target.execute("CREATE INDEX ON names (unaccent(name))")
    script = cli.dump(target)
    error = cli.fails(script, target)
    continue_in_a_new_database(cli, script, target, error)
    (statement,) = re.findall(r"ALTER FUNCTION .*?;", error)
    script.write_text(script.read_text().replace("CREATE INDEX", f"{statement} CREATE INDEX"))
    cli.succeeds(script, target)
    assert number(target.server, target.name, INDEXES) == 1


@pytest.mark.parametrize("kind", ["plain", "custom"])
def test_duplicate_under_a_damaged_unique_index(cli: Cli, kind: str) -> None:
    target = cli.target(f"{NAMES} INSERT INTO names TABLE names; CREATE INDEX once ON names (name)")
    target.execute("UPDATE pg_index SET indisunique = true WHERE indexrelid = 'once'::regclass")
    dump = cli.dump(target, f"--format={kind}")
    error = cli.fails(dump, target)
    assert "lacks this index" in error
    continue_in_a_new_database(cli, dump, target, error)


def test_empty_copy_into_a_table_of_a_skipped_extension(cli: Cli) -> None:
    target = cli.target(NAMES, user=SUPERUSER)
    copy = "COPY public.absent_settings (id) FROM stdin;\n\\.\n"
    script = cli.file(f"CREATE EXTENSION absent;\n{copy}{NAMES}".encode())
    assert "package" in cli.fails(script, target)
    error = cli.fails(script, target, "--skip-superuser-objects")
    assert "as a superuser" not in error
    continue_in_a_new_database(cli, script, target, error, "--skip-superuser-objects")
    assert "remove this COPY" in error
    script.write_text(script.read_text().replace(copy, ""))
    cli.succeeds(script, target, "--skip-superuser-objects", "--accept=access-lost")
    assert target.rows() == {"public.names": ["(Ada)"]}
