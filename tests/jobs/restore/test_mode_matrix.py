"""Backup scope x restore selection x mode x target state, through the command.

A cell has one character for each of TABLES, describing the target afterwards:

    B  the backup's rows      L  the live rows      +  both      0  empty      -  no such table

"stop" means that the pre-flight check refuses, and "fail" that the job fails and changes nothing.
"""

from __future__ import annotations

from typing import Any

import pytest

from jobs.models import BackupJob
from tests.jobs.restore.cli import Cli, Rows, Target, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = ("public.orders", "public.customers", "audit.log", "public.newer")
SYMBOLS = {("(1)",): "B", ("(2)",): "L", ("(1)", "(2)"): "+", (): "0"}
SCOPES: dict[str, dict[str, Any]] = {
    "full": {},
    "omits": {"exclude_table_data": ["audit.log"]},
    "schema": {"schema_only": True},
    "data": {"data_only": True},
    "orders": {"tables": ["orders"]},
}
SELECTIONS = {"all": [], "table": ["--table=orders"], "audit": ["--schema=audit"], "rows": ["--data-only"]}
MODES = {
    "none": [],
    "new": ["--mode=new"],
    "empty": ["--mode=empty"],
    "replace": ["--mode=replace"],
    "existing": ["--mode=existing"],
    "clean": ["--mode=existing", "--clean"],
}
# Each group has the columns: none, new, empty, replace, existing, clean.
#                target is missing               target is empty                 target has live rows
MATRIX = """
full   all   | BBB- BBB- stop stop stop stop | BBB- stop BBB- BBB- BBB- BBB- | BBB- stop stop BBB- stop BBBL
full   table | B--- B--- stop stop stop stop | B--- stop B--- B--- B--- B--- | BLLL stop stop B--- BLLL BLLL
full   audit | --B- --B- stop stop stop stop | --B- stop --B- --B- --B- --B- | stop stop stop --B- fail LLBL
full   rows  | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop +++L stop
omits  all   | BB0- BB0- stop stop stop stop | BB0- stop BB0- BB0- BB0- BB0- | BB0- stop stop BB0- stop BB0L
omits  table | B--- B--- stop stop stop stop | B--- stop B--- B--- B--- B--- | BLLL stop stop B--- BLLL BLLL
omits  audit | --0- --0- stop stop stop stop | --0- stop --0- --0- --0- --0- | stop stop stop --0- fail LL0L
omits  rows  | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop ++LL stop
schema all   | 000- 000- stop stop stop stop | 000- stop 000- 000- 000- 000- | stop stop stop 000- stop 000L
schema table | 0--- 0--- stop stop stop stop | 0--- stop 0--- 0--- 0--- 0--- | stop stop stop 0--- stop 0LLL
schema audit | --0- --0- stop stop stop stop | --0- stop --0- --0- --0- --0- | stop stop stop --0- fail LL0L
schema rows  | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop LLLL stop
data   all   | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop +++L +++L
data   table | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop +LLL +LLL
data   audit | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop LL+L LL+L
data   rows  | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop +++L stop
orders all   | B--- B--- stop stop stop stop | B--- stop B--- B--- B--- B--- | stop stop stop B--- stop BLLL
orders table | B--- B--- stop stop stop stop | B--- stop B--- B--- B--- B--- | BLLL stop stop B--- BLLL BLLL
orders audit | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop stop stop
orders rows  | stop stop stop stop stop stop | stop stop stop stop stop stop | stop stop stop stop +LLL stop
"""
ROWS = {
    tuple(head.split()): [group.split() for group in groups]
    for head, *groups in (line.split("|") for line in MATRIX.strip().splitlines())
}


def schema(tables: tuple[str, ...], value: int) -> str:
    create = (
        f"CREATE TABLE {name} (n int PRIMARY KEY); INSERT INTO {name} VALUES ({value});" for name in tables
    )
    return "CREATE SCHEMA audit;" + "".join(create)


def symbols(rows: Rows) -> str:
    return "".join(SYMBOLS[tuple(rows[table])] if table in rows else "-" for table in TABLES)


def outcome(cli: Cli, backup: BackupJob, target: Target, options: list[str], *, partial: bool) -> str:
    """Run one cell, and assert that the check named exactly the tables that were lost."""
    said = cli.command(backup, target, *options, "--check")
    check = said.objects[0] if said.objects else {"findings": []}
    advice = said.err + " ".join(finding["remedy"] for finding in check["findings"])
    assert not (partial and "replace" in advice), advice
    if said.code:
        return "stop"
    before, row = target.rows(), cli.run(backup, target, *options, "--no-analyze")
    after = target.rows()
    if row.status == "failed":
        assert after == before
        assert "replace" not in (row.error or "")
        return "fail"
    removed = sorted(before.keys() - after.keys())
    emptied = sorted(table for table in before if after.get(table) == [])
    assert (check["tables_removed"], check["tables_emptied"]) == (removed, emptied), options
    for text in (findings_text(check, "warn"), " ".join(row.warnings)):
        assert [table for table in removed + emptied if table not in text] == [], options
    return symbols(after)


@pytest.mark.parametrize("selection", SELECTIONS)
@pytest.mark.parametrize("scope", SCOPES)
def test_no_restore_mode_loses_a_table_that_the_preflight_check_did_not_list(
    cli: Cli, scope: str, selection: str
) -> None:
    backup = cli.backup(cli.target(schema(TABLES[:3], 1)), **SCOPES[scope])
    partial = scope not in ("full", "omits") or selection != "all"
    options = SELECTIONS[selection] + (["--accept=rows-missing"] if scope == "omits" else [])
    found = []
    for statements in (None, "", schema(TABLES, 2)):
        cells: list[str] = []
        for mode in MODES.values():
            if not cells or cells[-1] not in ("stop", "fail"):  # otherwise the last target is unchanged
                target = cli.target(statements)
            cells.append(outcome(cli, backup, target, [*options, *mode], partial=partial))
        found.append(cells)
    assert found == ROWS[scope, selection]
