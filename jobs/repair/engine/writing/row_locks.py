"""Carrying out the planned updates without the tables' lock, so that only their own rows are locked.

A row is written only if it still has the values that the plan found. The statements never wait for a row,
because its holder may already be waiting for another one of them, and could become the victim of a deadlock.
A row that is locked, or that another write has moved, is passed over and tried again by its key.

Each partition gets its own statements. PostgreSQL 18.6 can crash if a statement that prunes partitions for
each row meets a concurrent update.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import NamedTuple

from jobs.repair.engine.staging.staged import Staged, number_list
from jobs.repair.engine.tables.catalog import as_text
from jobs.repair.engine.writing.statements import SAME_ROW, assignments, by_position
from jobs.repair.engine.writing.unlocked import RowsChanged
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and the only values are numbers

PAUSES = (0, 0.005, 0.02, 0.05, 0.1, 0.3)  # in seconds, before each further pass


def is_as_found(staged: Staged) -> str:
    """Return the condition that the live row t has the values which the plan found for its row p."""
    return f"{as_text('t', staged.changed)} = p.pgbr_found"


class _Part(NamedTuple):
    """A number of planned `rows` of one table or partition, which is the FROM item `source`."""

    staged: Staged
    source: str
    rows: str
    size: int


def update_rows(session: Session, planned: Sequence[tuple[Staged, int]]) -> None:
    """Make this many planned updates in each table, or raise `RowsChanged`."""
    parts: list[_Part] = []
    for staged, size in planned:
        parts += _parts_of(session, staged, size)
    session.execute("SET LOCAL enable_seqscan = off")  # Each row is then fetched right before it is written.
    parts = _run(session, parts, is_by_position=True)
    for pause in PAUSES:
        if parts:
            time.sleep(pause)
            parts = _run(session, parts, is_by_position=False)
    if parts:
        raise RowsChanged
    session.execute("RESET enable_seqscan")


def _parts_of(session: Session, staged: Staged, size: int) -> list[_Part]:
    """A row cannot leave its partition and keep its key."""
    rows = staged.planned("update")
    if staged.live.table.kind != "p":
        return [_Part(staged, staged.live.source, rows, size)]
    table = staged.plan.table
    index = f"{table.removeprefix('pg_temp.')}_leaf"
    session.execute(f"CREATE INDEX IF NOT EXISTS {index} ON {table} (pgbr_leaf)")
    parts = []
    leaves = f"SELECT pgbr_leaf, pgbr_leaf::regclass::text, count(*) FROM {rows} p GROUP BY 1 ORDER BY 1"
    for oid, name, count in session.execute(leaves):
        own_rows = f"(SELECT * FROM {rows} p WHERE pgbr_leaf = '{oid}')"
        parts.append(_Part(staged, f"ONLY {name}", own_rows, count))
    return parts


def _run(session: Session, parts: Sequence[_Part], *, is_by_position: bool) -> list[_Part]:
    """Run a pass for each part, and return the rows that are still to be written."""
    results = run_together(session, [_pass(part, is_by_position=is_by_position) for part in parts])
    pending = []
    for part, result in zip(parts, results, strict=True):
        ((numbers,),) = result.rows
        if numbers:
            rows = part.staged.plan.where(f"pgbr_n IN ({number_list(numbers)})")
            pending.append(part._replace(rows=rows, size=len(numbers)))
    return pending


def _pass(part: _Part, *, is_by_position: bool) -> str:
    """Return a statement that writes what it can of the rows, and returns the others' numbers."""
    staged, source, rows, size = part
    live = staged.live
    is_same_row = live.same_key("t", "p")
    is_free = f"EXISTS (SELECT FROM {source} x WHERE {live.same_key('x', 'p')} FOR NO KEY UPDATE SKIP LOCKED)"
    if is_by_position:
        # IS TRUE keeps the server from finding the row by its key, which is slower.
        is_same_row = f"{SAME_ROW} AND ({is_same_row}) IS TRUE"
        # Locking a row takes longer than reading its xmax, which is 0 if nobody has locked or changed it.
        is_free = f"t.xmax = '0' OR {is_free}"
    return f"""WITH step_written AS (
            UPDATE {source} t SET {assignments(staged)}
            FROM {by_position(rows, ["pgbr_found", *live.key, *staged.changed])}
            WHERE {is_same_row} AND {is_as_found(staged)} AND ({is_free}) RETURNING p.pgbr_n)
        SELECT CASE WHEN (SELECT count(*) FROM step_written) < {size} THEN ARRAY(
            SELECT pgbr_n FROM {rows} p
            WHERE NOT EXISTS (SELECT FROM step_written w WHERE w.pgbr_n = p.pgbr_n)
        ) END"""
