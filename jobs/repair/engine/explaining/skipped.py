"""Keep the rows that have conflicts, so that a user can download what a repair did not put back."""

from __future__ import annotations

import csv
import io
from collections.abc import Sequence
from dataclasses import replace

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.report import RepairReport, SkippedRows
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.staging.summary import sample_values
from pgbr.postgres.client.connection.session import Session, decode_name
from pgbr.util.spreadsheets import BYTE_ORDER_MARK, as_cell

# ruff: noqa: S608  names are quoted, and no statement contains a value

# The rows are read while writers may be waiting, and are stored in one piece.
MAX_ROWS = 100_000
MAX_BYTES = 32 << 20
OWN_COLUMNS = ("pgbr_table", "pgbr_action", "pgbr_reason")


def with_skipped(session: Session, tables: Sequence[Staged], report: RepairReport) -> RepairReport:
    """Add the rows with conflicts to a report, with a warning if they exceed the limits."""
    skipped, kept, size = [], 0, 0
    for staged, counts in zip(tables, report.tables, strict=True):
        if not counts.conflicts:
            continue
        rows = session.execute(_query(staged, MAX_ROWS - kept, MAX_BYTES - size)).fetchall()
        if rows:
            skipped.append(SkippedRows(staged.live.name, staged.names, [row[:3] for row in rows]))
            kept, size = kept + len(rows), size + rows[-1][3]
    warnings, total = list(report.warnings), sum(table.conflicts for table in report.tables)
    if kept < total:
        warnings.append(
            f"The {total:,} rows with conflicts are too many to keep, so only {kept:,} can be downloaded. To "
            "get the others, restore or recover their table under another name."
        )
    return replace(report, skipped=skipped, skipped_kept=kept, warnings=warnings)


def _query(staged: Staged, max_rows: int, max_bytes: int) -> str:
    """Return the query for the old values. A row that should be deleted has none, so it has the live ones."""
    old, planned = (sample_values(alias, staged.names, MAX_BYTES) for alias in ("o", "p"))
    cells = f"CASE WHEN o.pgbr_n IS NULL THEN {planned} ELSE {old} END"
    if staged.is_set:
        cells = _without_stale_values(staged, cells)
    first = f"""SELECT pgbr_n FROM {staged.plan} p FULL JOIN {staged.interleaved} m USING (pgbr_n)
        WHERE p.pgbr_conflict IS NOT NULL OR p.pgbr_n IS NULL ORDER BY 1 LIMIT {max_rows}"""
    # The cells are built before the sort, for which the columns of both forms could be too many.
    return f"""
        WITH skipped AS (
            SELECT pgbr_n, COALESCE(p.pgbr_action, 'none') AS action,
                COALESCE(p.pgbr_conflict, {sql.quote(reasons.INTERLEAVED)}) AS reason,
                {cells} AS cells
            FROM ({first}) AS numbers LEFT JOIN {staged.plan} p USING (pgbr_n)
            LEFT JOIN {staged.old} o USING (pgbr_n) OFFSET 0
        ), measured AS (
            SELECT action, reason, cells, sum(pg_column_size(cells)) OVER (ORDER BY pgbr_n) AS size
            FROM skipped
        )
        SELECT * FROM measured WHERE size <= {max_bytes} ORDER BY size"""


def _without_stale_values(staged: Staged, cells: str) -> str:
    """Keep only the key of a row that others may have changed after its only known old form."""
    stale = f"SELECT pgbr_n FROM {staged.commits} WHERE pgbr_origin = 'unread' AND pgbr_interleaved"
    key = [
        f"({cells})[{place}]" if name in staged.live.key else "NULL"
        for place, name in enumerate(staged.names, 1)
    ]
    return f"CASE WHEN pgbr_n IN ({stale}) THEN ARRAY[{', '.join(key)}]::bytea[] ELSE {cells} END"


def as_csv(tables: Sequence[SkippedRows]) -> bytes:
    """Return one file with the columns of all tables. NULL is an empty cell."""
    names = dict.fromkeys(OWN_COLUMNS)
    for table in tables:
        names |= dict.fromkeys(table.columns)
    output = io.StringIO()
    writer = csv.DictWriter(output, names)
    writer.writerow({name: as_cell(name) for name in names})
    for table in tables:
        for action, reason, values in table.rows:
            cells = dict(zip(OWN_COLUMNS, map(as_cell, (table.table, action, reason)), strict=True))
            for name, value in zip(table.columns, values, strict=True):
                if value is not None:
                    cells[name] = as_cell(decode_name(value))
            writer.writerow(cells)
    return (BYTE_ORDER_MARK + output.getvalue()).encode(errors="backslashreplace")
