"""Carrying out the planned updates without the tables' lock, so that only their own rows are locked.

A row is written only if it still has the values that the plan found. The statements never wait for a row,
because its holder may already be waiting for another one of them, and could become the victim of a deadlock.
A row that is locked, or that another write has moved, is passed over and tried again by its key.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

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


def update_rows(session: Session, planned: Sequence[tuple[Staged, int]]) -> None:
    """Make this many planned updates in each table, or raise `RowsChanged`."""
    statements = []
    for staged, count in planned:
        # IS TRUE keeps the server from finding the row by its key, which is slower.
        is_same_row = f"{SAME_ROW} AND ({staged.live.same_key('t', 'p')}) IS TRUE"
        statements.append(_pass(staged, staged.planned("update"), count, is_same_row))
    pending = _run(session, [staged for staged, _ in planned], statements)
    for pause in PAUSES:
        if not pending:
            return
        time.sleep(pause)
        statements = []
        for staged, numbers in pending.items():
            rows = staged.plan.where(f"pgbr_n IN ({number_list(numbers)})")
            statements.append(_pass(staged, rows, len(numbers), staged.live.same_key("t", "p")))
        pending = _run(session, list(pending), statements)
    if pending:
        raise RowsChanged


def _run(session: Session, tables: Sequence[Staged], statements: Sequence[str]) -> dict[Staged, list[int]]:
    """Run a pass for each table, and return the numbers of the rows that are still to be written."""
    pending = {}
    for staged, result in zip(tables, run_together(session, statements), strict=True):
        ((numbers,),) = result.rows
        if numbers:
            pending[staged] = numbers
    return pending


def _pass(staged: Staged, rows: str, count: int, is_same_row: str) -> str:
    """Return a statement that writes what it can of `count` planned rows, and returns the others' numbers."""
    live = staged.live
    # Locking a row takes longer than reading its xmax, which is 0 if nobody has locked or changed it.
    is_free = f"""t.xmax = '0' OR EXISTS (
        SELECT FROM {live.source} x WHERE {live.same_key("x", "p")} FOR NO KEY UPDATE SKIP LOCKED)"""
    return f"""WITH step_written AS (
            UPDATE {live.source} t SET {assignments(staged)}
            FROM {by_position(rows, ["pgbr_found", *live.key, *staged.changed])}
            WHERE {is_same_row} AND {is_as_found(staged)} AND ({is_free}) RETURNING p.pgbr_n)
        SELECT CASE WHEN (SELECT count(*) FROM step_written) < {count} THEN ARRAY(
            SELECT pgbr_n FROM {rows} p
            WHERE NOT EXISTS (SELECT FROM step_written w WHERE w.pgbr_n = p.pgbr_n)
        ) END"""
