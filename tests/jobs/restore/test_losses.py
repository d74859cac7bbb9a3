"""The pre-flight check and the result name every table that a restore removes or empties."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest

from jobs.models import BackupJob, RestoreJob
from jobs.restore import inventories
from tests.jobs.restore.cli import Cli, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.helpers import again

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SOURCE = """
    CREATE TABLE big AS SELECT n, md5(n::text) FROM generate_series(1, 3000) n;
    CREATE TABLE one AS SELECT 1 AS n;
    CREATE SCHEMA "Büro"; CREATE TABLE "Büro"."In ""box" (n int); CREATE TABLE unused (n int);
    CREATE TABLE parts (n int) PARTITION BY LIST (n);
    CREATE TABLE parts_1 PARTITION OF parts FOR VALUES IN (1);
    CREATE TABLE parts_2 PARTITION OF parts FOR VALUES IN (2);
    INSERT INTO parts VALUES (1);
"""
LATER = """
    INSERT INTO "Büro"."In ""box" VALUES (1);
    CREATE TABLE parts_3 PARTITION OF parts FOR VALUES IN (3); INSERT INTO parts VALUES (2), (3);
    CREATE TABLE newer AS SELECT 1 AS n;
"""
REMOVED = ["public.newer", "public.parts_3"]
EMPTIED = ['Büro.In "box', "public.parts_2"]
FORMATS: list[dict[str, Any]] = [
    {},
    {"compress": "none"},
    {"compress": "gzip:6", "inserts": True},
    {"compress": "lz4:1"},
    {"format": "tar"},
    {"format": "directory"},
    {"format": "directory", "compress": "lz4:1"},
    {"format": "directory", "compress": "gzip:6"},
    {"format": "plain", "encoding": "LATIN1"},
    {"format": "plain", "compress": "gzip:6", "inserts": True, "quote_all_identifiers": True},
]


def losses(check: dict[str, Any]) -> tuple[list[str], ...]:
    return check["tables_removed"], check["tables_emptied"], check["tables_unverified"]


def reported(name: str, removed: list[str], emptied: list[str]) -> list[str]:
    return [
        f'Tables {verb} "{name}" ({len(tables)}): {", ".join(tables)}.'
        for verb, tables in (("removed from", removed), ("emptied in", emptied))
        if tables
    ]


def test_preflight_lists_removed_and_emptied_tables_for_every_dump_format(cli: Cli) -> None:
    source, target = cli.target(SOURCE), cli.target(SOURCE + LATER)
    for flags in FORMATS:
        backup = cli.backup(source, **flags)
        for given in (backup, cli.file(backup)):
            assert losses(cli.check(given, target, "--mode=replace")) == (REMOVED, EMPTIED, []), flags


@pytest.mark.parametrize("kind", ["archive", "plain", "migration"])
def test_replace_lists_removed_and_emptied_tables_in_preflight_and_in_job_warnings(
    cli: Cli, kind: str
) -> None:
    source, target = cli.target(SOURCE), cli.target(SOURCE + LATER)
    given = source if kind == "migration" else cli.backup(source, format=kind.replace("archive", "custom"))

    check = cli.check(given, target)

    assert (check["mode"], *losses(check)) == ("replace", REMOVED, EMPTIED, [])
    assert all(table in findings_text(check, "warn") for table in REMOVED + EMPTIED)
    assert cli.succeeds(given, target) == reported(target.name, REMOVED, EMPTIED)
    assert target.rows() == source.rows()


def test_a_replace_that_loses_no_table_has_no_warnings(cli: Cli) -> None:
    target = cli.target(SOURCE)
    backup = cli.backup(target)
    assert findings_text(cli.check(cli.file(backup), target), "warn") == ""
    assert cli.succeeds(backup, target) == []


def test_long_list_of_tables_that_a_restore_removes_is_not_truncated(cli: Cli) -> None:
    names = [f"public.t{number:02}" for number in range(60)]
    backup = cli.backup(cli.target(SOURCE))
    target = cli.target(SOURCE + "".join(f"CREATE TABLE {name} ();" for name in names))

    check = cli.check(backup, target)

    assert check["tables_removed"] == names
    assert ", ".join(names) in findings_text(check, "warn")
    assert cli.succeeds(backup, target) == reported(target.name, names, [])


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_clean_names_the_tables_and_partitions_that_it_drops(cli: Cli, format: str) -> None:
    source, target = cli.target(SOURCE), cli.target(SOURCE + LATER)
    plain = format == "plain"
    backup = cli.backup(source, schema_only=True, format=format, clean=plain)
    options = ["--mode=existing"] if plain else ["--mode=existing", "--clean"]
    emptied = ['Büro.In "box', "public.big", "public.one", "public.parts_1", "public.parts_2"]

    check = cli.check(backup, target, *options)

    assert losses(check) == (["public.parts_3"], emptied, [])
    assert "This cannot be undone" in findings_text(check, "warn")
    assert cli.succeeds(backup, target, *options)[:2] == reported(target.name, ["public.parts_3"], emptied)


def test_an_in_place_restore_names_only_the_tables_that_it_empties(cli: Cli) -> None:
    backup = cli.backup(cli.target(SOURCE), exclude_table_data=["one"])
    target = cli.target(SOURCE + LATER)
    options = ("--mode=existing", "--table=parts", "--table=one")
    emptied = ["public.parts_2", "public.parts_3"]

    assert losses(cli.check(backup, target, "--table=parts", "--as-table=copy")) == ([], [], [])
    check = cli.check(backup, target, *options)

    assert losses(check) == ([], emptied, [])
    assert "cannot be undone" not in findings_text(check, "warn")
    assert reported(target.name, [], emptied)[0] in cli.succeeds(backup, target, *options)
    assert target.rows()["public.one"] == ["(1)"]


def test_tables_that_a_sql_script_drops_truncates_or_empties_are_reported(cli: Cli) -> None:
    target = cli.target(SOURCE + LATER)
    script = cli.file(
        b"drop table if exists Newer, missing; TRUNCATE parts; DELETE FROM big WHERE n = 1;\n"
        b'DELETE FROM one; INSERT INTO one VALUES (2); DROP SCHEMA "B\xc3\xbcro" CASCADE;'
    )
    removed, emptied = ['Büro.In "box', "public.newer"], [f"public.parts_{n}" for n in (1, 2, 3)]

    assert losses(cli.check(script, target, "--mode=existing")) == (removed, emptied, [])
    assert cli.succeeds(script, target, "--mode=existing")[:2] == reported(target.name, removed, emptied)


def test_preflight_lists_tables_as_unverified_when_the_dump_scan_times_out(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = cli.target("CREATE TABLE one AS SELECT 1 AS n")
    script = cli.file(cli.backup(target, format="plain"))
    monkeypatch.setattr(inventories, "SCAN_SECONDS", -1.0)

    check = cli.check(script, target, "--mode=replace")

    assert losses(check) == ([], [], ["public.one"])
    assert "1 table may be removed or become empty" in findings_text(check, "warn")


def test_preflight_assumes_that_locked_and_unreadable_target_tables_have_rows(cli: Cli) -> None:
    tables = "CREATE TABLE hidden (n int); CREATE TABLE locked (n int); CREATE TABLE secured (n int);"
    backup, target = cli.backup(cli.target(tables)), cli.target(tables)
    target.execute(
        "INSERT INTO hidden VALUES (1); INSERT INTO locked VALUES (1); INSERT INTO secured VALUES (1);"
        "ALTER TABLE hidden OWNER TO postgres;"
        "ALTER TABLE secured ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
    )
    with psycopg.connect(target.server.superuser_url(target.name)) as session:
        session.execute("LOCK TABLE locked")
        check = cli.check(backup, target)
    assert check["tables_emptied"] == ["public.hidden", "public.locked", "public.secured"]


def test_resumed_restore_still_reports_removed_and_emptied_tables(cli: Cli) -> None:
    source, target = cli.target(SOURCE), cli.target(SOURCE + LATER)
    first = cli.run(cli.backup(source), target)
    assert isinstance(first, RestoreJob)
    assert again(cli.restores, first).warnings[:2] == reported(target.name, REMOVED, EMPTIED)


def test_preflight_says_when_the_backup_failed_its_drill(cli: Cli) -> None:
    target = cli.target(SOURCE)
    backup = cli.backup(target)
    BackupJob.objects.filter(id=backup.id).update(proof="failed", proof_at="2026-01-02T03:04Z")
    warning = "This backup failed its restore drill on 2026-01-02 03:04 UTC"

    assert warning in findings_text(cli.check(backup, target), "stop")
