"""Objects that pg_restore cannot load on its own. tests/setups follows the same advice in each mode."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from dashboard.management.text import printable
from jobs.models import RestoreJob
from tests import servers
from tests.jobs.restore.cli import Cli, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.setups.advice import Advice, run_statements
from tests.setups.judges import Judge, Place

LOOKUP = """
    CREATE TABLE {kinds} AS SELECT generate_series(1, 50000) AS id;
    CREATE FUNCTION known(int) RETURNS bool LANGUAGE sql
        AS $$SELECT EXISTS (SELECT FROM public.{kinds} WHERE id = $1)$$;
    CREATE TABLE "My items" (kind int CONSTRAINT "is known" CHECK (CASE WHEN kind > 0 THEN known(kind) END))
        PARTITION BY LIST (kind);
    CREATE TABLE "Other items" PARTITION OF "My items" DEFAULT;
    INSERT INTO "My items" VALUES (50000);
"""
NESTED = """
    CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2 * $1';
    CREATE FUNCTION large(int) RETURNS int LANGUAGE plpgsql IMMUTABLE {setting}
        AS 'BEGIN RETURN twice($1); END';
"""
UNQUALIFIED = NESTED.format(setting="")
HARMLESS = {
    "own search_path": NESTED.format(setting="SET search_path = public")
    + "CREATE TABLE t AS SELECT 1 AS n; CREATE INDEX ON t (large(n))",
    "column default": UNQUALIFIED + "CREATE TABLE t (n int DEFAULT large(1)); INSERT INTO t DEFAULT VALUES",
    "lookup that is loaded first": LOOKUP.format(kinds='"Kinds"'),
}
OBSTACLES = {
    "lookup that is loaded later": (17, LOOKUP.format(kinds="kinds"), "table public.My items"),
    "lookup with white space in its literals": (
        17,
        LOOKUP.format(kinds="kinds").replace("END))", r"END AND kind::text NOT IN ('  ', E'\\ \n''  \t')))"),
        "table public.My items",
    ),
    "generated column": (
        16,
        UNQUALIFIED + "CREATE TABLE t (n int, m int GENERATED ALWAYS AS (large(n)) STORED);"
        "INSERT INTO t VALUES (1)",
        "table public.t",
    ),
    "wrapper of an extension's function": (
        16,
        """CREATE EXTENSION unaccent; CREATE TABLE t AS SELECT 'é' AS name;
        CREATE FUNCTION plain(text) RETURNS text LANGUAGE sql IMMUTABLE AS $$SELECT unaccent($1)$$;
        CREATE INDEX by_name ON t (plain(name))""",
        "index public.by_name",
    ),
}


@pytest.mark.parametrize("statements", HARMLESS.values(), ids=HARMLESS)
def test_functions_that_a_restore_can_run_cause_no_warning(cli: Cli, statements: str) -> None:
    source, target = cli.target(statements), cli.target(None)
    assert cli.succeeds(cli.backup(source), target, "--jobs", "4") == []
    assert target.rows() == source.rows()


@pytest.mark.parametrize(("major", "statements", "name"), OBSTACLES.values(), ids=OBSTACLES)
def test_advised_two_step_restore_works_when_a_function_makes_a_normal_restore_fail(
    cli: Cli, major: int, statements: str, name: str
) -> None:
    server = servers.get(major)
    source, target = cli.target(statements, server), cli.target("", server)
    backup, advice = cli.backup(source), Advice.TWO_STEPS
    forecast = f"The restore will probably fail on {name}."
    assert forecast in findings_text(cli.check(backup, target), "warn")
    cli.fails(backup, target)
    said = list(map(printable, RestoreJob.objects.get(status="failed").warnings))
    assert any(warning.startswith(forecast) for warning in said)

    restored = Place(server, target.name)
    cli.succeeds(backup, target, *shlex.split(advice.part("first", said)))
    run_statements(restored, advice.part("between", said))
    cli.succeeds(backup, target, *shlex.split(advice.part("second", said)))
    run_statements(restored, advice.part("after", said))
    assert Judge(Place(server, source.name), []).faults(restored) == []


@pytest.mark.parametrize("options", ["--mode existing --clean", "--mode new --as NAME"])
def test_both_advised_steps_write_to_the_new_database_and_leave_the_target_alone(cli, options):
    keys = "CREATE TABLE z (id int PRIMARY KEY); CREATE TABLE y (z int REFERENCES z)"
    source, target = (cli.target(LOOKUP.format(kinds="kinds") + keys) for _ in range(2))
    backup, advice, name = cli.backup(source), Advice.TWO_STEPS, cli.new_name(target)

    def typed(text):
        return shlex.split(text.replace("NAME", shlex.quote(name)))

    cli.fails(backup, target, *typed(options))
    said = RestoreJob.objects.get(status="failed").warnings

    cli.succeeds(backup, target, *typed(advice.part("first", said)))
    run_statements(Place(target.server, name), advice.part("between", said))
    cli.succeeds(backup, target, *typed(advice.part("second", said)))
    assert target.rows(name) == target.rows() == source.rows()


def test_damaged_backup_gets_no_advice_to_restore_in_two_steps(cli: Cli) -> None:
    source = cli.target(LOOKUP.format(kinds="kinds") + 'DELETE FROM "My items"')
    target, backup = cli.target("CREATE TABLE live AS SELECT 1 AS n"), cli.backup(source)
    (path,) = cli.restores.backups.root.rglob(Path(backup.storage_key).name)
    content = bytearray(path.read_bytes())
    content[-2000] ^= 255
    path.write_bytes(content)

    assert "checksum" in cli.fails(backup, target, "--mode", "replace")
    assert Advice.TWO_STEPS.find(RestoreJob.objects.get(status="failed").warnings) == []


def test_damaged_upload_gets_no_advice_to_restore_in_two_steps(cli):
    filler = "CREATE TABLE big AS SELECT md5(n::text) FROM generate_series(1, 100000) n"
    source = cli.target(LOOKUP.format(kinds="kinds") + f'DELETE FROM "My items"; {filler}')
    target, path = cli.target("CREATE TABLE live AS SELECT 1 AS n"), cli.dump(source, "-Fc")
    content = bytearray(path.read_bytes())
    start = len(content) // 4
    content[start : start + 512] = bytes(512)
    path.write_bytes(content)

    assert "corrupt or truncated" in cli.fails(path, target, "--mode", "replace")
    assert Advice.TWO_STEPS.find(RestoreJob.objects.get(status="failed").warnings) == []


def test_a_user_mapping_that_the_role_could_not_read_is_reported(cli: Cli) -> None:
    source, target = cli.target("CREATE TABLE t ()"), cli.target(None, user=servers.SUPERUSER)
    source.execute(
        """CREATE EXTENSION postgres_fdw; CREATE SERVER remote FOREIGN DATA WRAPPER postgres_fdw;
        CREATE USER MAPPING FOR postgres SERVER remote OPTIONS (user 'remote', password 'remote')"""
    )
    (warning,) = cli.succeeds(cli.backup(source), target)
    assert "The dump has 1 user mapping without a user or password" in warning
    restored = Place(target.server, target.name)
    run_statements(restored, warning.partition("run in the restored database: ")[2])
    assert Judge(Place(source.server, source.name), []).faults(restored) == []
