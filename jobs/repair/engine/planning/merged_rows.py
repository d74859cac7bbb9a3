"""Merge the staged updates with the later edits of their values.

A merged update is staged again as one from the live value to the result. The plan compares it with the live
row like any other, so a value that has changed since the merge is never overwritten.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from tempfile import SpooledTemporaryFile
from typing import NamedTuple

from psycopg.copy import Copy, FileWriter

from jobs.repair.engine.merging import checksums
from jobs.repair.engine.merging.values import merge_value, still_has_mistake
from jobs.repair.engine.merging.versions import MAX_CHARS, Merge, Versions
from jobs.repair.engine.staging.sets import LINKS, hashed_joins
from jobs.repair.engine.staging.staged import COPY_BYTES, Staged, same_value
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import LiveColumn
from jobs.repair.engine.tables.column_types import max_length
from jobs.risks.found import FoundRisk
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

RESULTS = "pg_temp.pgbr_merged"
MAX_BYTES_IN_MEMORY = 32 << 20  # of one column's results


class _Change(NamedTuple):
    """One transaction's change of a row. `values` has a column's old, new and live value in UTF-8.

    The two rows have the other columns, as `checksums` needs them.
    """

    row: int
    number: int
    is_update: bool
    values: list[bytes | None]
    new_row: list[bytes | None]
    live_row: list[bytes | None]


class _Result(NamedTuple):
    number: int
    live: str
    merged: str


def merge_ahead(session: Session, tables: Sequence[Staged]) -> None:
    """Merge before writers are held back, except where row security hides rows until then."""
    merging = [staged for staged in tables if _examined_columns(staged)]
    if merging:
        restricted = catalog.restricted_tables(session, [staged.live.table for staged in merging])
        merge_updates(session, [staged for staged in merging if staged.live.table not in restricted])


def merge_updates(session: Session, tables: Sequence[Staged]) -> bool:
    """Merge each update with its live row, and return whether any was staged again.

    It can be repeated, and then merges what was written since.
    """
    columns = []
    has_merged = False
    for staged in tables:
        columns += [(staged, column) for column in _examined_columns(staged)]
    probes = [f"SELECT count(*) FROM {_edited_rows(staged, column)}" for staged, column in columns]
    for (staged, column), probe in zip(columns, run_together(session, probes), strict=True):
        if probe.rows[0][0]:
            selected = f"pgbr_n, pgbr_n, true, {_values(staged, column)}"
            query = f"SELECT {selected} FROM {_edited_rows(staged, column)}"
            has_merged |= _merge_column(session, staged, column, query)
    return has_merged


def merge_histories(session: Session, staged: Staged) -> None:
    """Merge each of a set's changes with the value that the reverts of the newer ones will leave.

    This needs `sets.LINKS`.
    """
    for column in _examined_columns(staged):
        with catalog.seeing_all_rows(session, [staged.live.table]):
            _merge_column(session, staged, column, _histories_query(staged, column))


def risks(staged: Staged) -> Iterator[FoundRisk]:
    """Yield a risk if some of the later values that the user keeps still have the mistake."""
    wrong = staged.merges.still_wrong
    if wrong:
        rows = len(set().union(*wrong.values()))
        message = (
            f"In {pluralize(rows, 'row')} of {staged.live.name}, the later value of {format_names(wrong)} is "
            "kept. It is an edit of the wrong value, so it still has the mistake."
        )
        names = [f"{staged.live.name}.{name}" for name in wrong]
        yield FoundRisk("kept-mistake", message, names, rows, accepted=True)


def _examined_columns(staged: Staged) -> list[LiveColumn]:
    """Return the changed columns that may be merged, and the texts whose later values are kept."""
    if not staged.live.key:  # Such a row is found by all its values.
        return []
    names = set(staged.kept).intersection([*staged.structured, *staged.texts])
    if staged.can_merge:
        names.update(staged.structured)
    names = names.intersection(staged.changed) - staged.linked_columns - set(staged.bookkeeping)
    return [column for column in staged.live.columns if column.name in names]


def _edited_rows(staged: Staged, column: LiveColumn) -> str:
    """Return the FROM and WHERE clauses for the updates (o, n) whose live row (l) has a third value."""
    is_same = [same_value(one, other, column) for one, other in ("ln", "lo", "on")]
    return f"""{staged.pairs} JOIN {staged.live.source} l ON {staged.live.same_key("l", "n")}
        WHERE NOT ({" OR ".join(is_same)})
        AND NOT EXISTS (SELECT FROM {staged.interleaved} x WHERE x.pgbr_n = n.pgbr_n)"""


def _histories_query(staged: Staged, column: LiveColumn) -> str:
    """Return a query for the changes of each row, newest first, if others have written the column too."""
    name = quote_identifier(column.name)
    source = staged.live.source
    has_history = f"SELECT pgbr_row FROM {LINKS} WHERE pgbr_earlier IS NOT NULL"
    old_rows = f"SELECT pgbr_n, {name} FROM {staged.old} UNION ALL SELECT pgbr_n, {name} FROM {staged.plan}"
    changes = f"""{LINKS} k JOIN {staged.commits} c USING (pgbr_n)
        LEFT JOIN ({old_rows}) o USING (pgbr_n) LEFT JOIN {staged.new} n USING (pgbr_n)
        LEFT JOIN {staged.new} newest ON newest.pgbr_n = k.pgbr_row
        LEFT JOIN {source} l ON {staged.live.same_key("l", "newest")}"""
    # A revert finds the old value of the next change. After the last change, it finds the live one.
    window = "PARTITION BY k.pgbr_row ORDER BY pgbr_commit DESC"
    found = f"lag(o.{name}::text, 1, l.{name}::text) OVER ({window})"
    return f"""
        SELECT k.pgbr_row, k.pgbr_n, o.pgbr_n IS NOT NULL AND n.pgbr_n IS NOT NULL, {_values(staged, column)}
        FROM {changes} WHERE k.pgbr_row IN (
            SELECT pgbr_row FROM (
                SELECT k.pgbr_row, n.{name}::text <> {found} COLLATE "C" AS was_edited
                FROM {changes} WHERE k.pgbr_row IN ({has_history})
            ) AS compared WHERE was_edited)
        ORDER BY k.pgbr_row, pgbr_commit DESC"""


def _values(staged: Staged, column: LiveColumn) -> str:
    """Return the select list for the last three fields of a `_Change`."""
    left_out = {column.name, *staged.live.key, *staged.bookkeeping}
    others = [one.name for one in staged.live.columns if not (one.generated or one.name in left_out)]
    versions = " || ".join(sample_values(alias, [column.name], MAX_CHARS) for alias in "onl")
    rows = [f"{sample_values(alias, others, checksums.MAX_CHARS)}::bytea[]" for alias in "nl"]
    return ", ".join([versions, *rows])


def _merge_column(session: Session, staged: Staged, column: LiveColumn, query: str) -> bool:
    """Stage the merged changes among those that a query returns, and return whether there were any."""
    # The session cannot write while it streams the rows, which may not fit into memory.
    with SpooledTemporaryFile(MAX_BYTES_IN_MEMORY) as file:
        with hashed_joins(session), Copy(session.cursor(), writer=FileWriter(file)) as results:
            changes = map(_Change._make, session.cursor(binary=True).stream(query))
            for _, history in groupby(changes, lambda change: change.row):
                for result in _merge_history(staged, column, list(history)):
                    results.write_row(result)
        if not file.tell():
            return False
        file.seek(0)
        session.execute(
            f"CREATE TEMPORARY TABLE IF NOT EXISTS {RESULTS} (pgbr_n bigint, live text, merged text)"
        )
        with session.cursor().copy(f"COPY {RESULTS} FROM STDIN") as copy:
            while piece := file.read(COPY_BYTES):
                copy.write(piece)
    statements = [f"ANALYZE {RESULTS} (pgbr_n)"]
    value_type = "text" if column.is_text else column.base_type
    for table, value in ((staged.old, "merged"), (staged.new, "live")):
        statements.append(f"""
            UPDATE {table.table} t SET {quote_identifier(column.name)} = r.{value}::{value_type}
            FROM {RESULTS} r WHERE {table.owns("t")} AND r.pgbr_n = t.pgbr_n""")
    run_together(session, [*statements, f"TRUNCATE {RESULTS}"])
    return True


def _merge_history(staged: Staged, column: LiveColumn, changes: list[_Change]) -> list[_Result]:
    """Take back one row's changes, newest first. Return those that were merged, or none after a conflict."""
    try:
        versions = [_decoded(change.values) for change in changes]
    except UnicodeDecodeError:  # A SQL_ASCII database can have any bytes.
        return []
    row = changes[0].row
    live = current = versions[0][2]
    results = []
    for change, (old, new, _) in zip(changes, versions, strict=True):
        if not change.is_update or current == new:
            current = old
        elif old not in (new, current):
            texts = Versions(old or "", new or "", current or "")
            merge = Merge(texts.live, [texts])
            if None not in (old, new, current):
                merge = _merge(staged, column, change, texts, live or "")
            if merge.clashes and column.name not in staged.kept:
                if merge.text != texts.live:
                    staged.merges.partly.add(column.name)
                return []
            if any(map(still_has_mistake, merge.clashes)):
                staged.merges.still_wrong.setdefault(column.name, set()).add(row)
            if merge.text != texts.live or not merge.clashes:
                results.append(_Result(change.number, texts.live, merge.text))
                current = merge.text
    if any(result.merged != result.live for result in results):
        staged.merges.rows.add(row)
        staged.merges.columns.add(column.name)
    return results


def _merge(staged: Staged, column: LiveColumn, change: _Change, versions: Versions, live: str) -> Merge:
    """Merge one change, unless its row forbids that. `live` is the value in `change.live_row`."""
    whole = Merge(versions.live, [versions])
    if not (staged.can_merge and column.name in staged.structured):
        return whole
    if checksums.has_checksum(
        versions.new, live, decode_values(change.new_row), decode_values(change.live_row)
    ):
        return whole
    merge = merge_value(versions)
    return merge if len(merge.text) <= (max_length(column.base_type) or MAX_CHARS) else whole


def _decoded(values: Iterable[bytes | None]) -> list[str | None]:
    return [None if value is None else value.decode() for value in values]
