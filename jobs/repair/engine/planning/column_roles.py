"""Classify a table's changed columns by their names and the mistake's values."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from decimal import Decimal

from jobs.repair.engine.model.conventions import COUNT, Bookkeeping, bookkeeping_of
from jobs.repair.engine.planning.selecting import numbers_of
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import LiveColumn, column_list
from jobs.repair.engine.tables.column_types import INTEGER_BITS, is_any_text, is_number
from jobs.repair.engine.tables.links import Links
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

TIME_NAME = re.compile(r".*(_at|At|_ts|[Uu]nix|[Ee]poch|[Tt]imestamp)(_?ms)?")
ID_NAME = re.compile(r".+(_id|Id|ID)")
NEAR_SECONDS = 5 * 365 * 86400
MAX_ROWS = 1000  # of one column, to judge its values


def find_roles(session: Session, tables: Sequence[Staged], links: Links) -> None:
    """Set `times`, `bookkeeping`, `structured` and `row_ids` of each table, before any selection."""
    updated = [staged for staged in tables if _changed_columns(staged)]
    for staged, result in zip(updated, run_together(session, map(_facts_query, updated)), strict=True):
        (facts,) = result.rows
        for column, *own in zip(_changed_columns(staged), *facts, strict=True):
            _classify(staged, column, *own)
    _require_other_changes(tables, links)
    _find_row_ids(session, tables, links)


def _changed_columns(staged: Staged) -> list[LiveColumn]:
    return [column for column in staged.stored if column.name in staged.changed]


def _classify(
    staged: Staged, column: LiveColumn, largest: Decimal | None, rose_by_one: bool | None, is_structured: bool
) -> None:
    if is_structured:
        staged.structured.append(column.name)
    meaning = bookkeeping_of(column.name)
    if _holds_time(column, largest):
        staged.times.append(column.name)
    if meaning is Bookkeeping.TIME:
        is_bookkeeping = column.name in staged.times
    elif meaning is Bookkeeping.VERSION:
        is_bookkeeping = bool(rose_by_one)
    else:
        is_bookkeeping = meaning is not None
    if is_bookkeeping and column.name not in staged.live.key:
        staged.bookkeeping.append(column.name)


def _facts_query(staged: Staged) -> str:
    """Return a query for the changed columns' largest values, `_rose_by_one` and `_is_structured`, as arrays.

    One query has all columns, because the server's cost for opening a table grows with the table's width.
    """
    columns = _changed_columns(staged)
    numbers = []
    largest = []
    for column in columns:
        if is_number(column.base_type):
            numbers.append(column.name)
            largest.append(f"max({quote_identifier(column.name)})::numeric")
        else:
            largest.append("NULL")
    values = " UNION ALL ".join(
        f"(SELECT {column_list(numbers)} FROM {table} LIMIT {MAX_ROWS})" for table in (staged.old, staged.new)
    )
    return f"""
        SELECT (SELECT ARRAY[{", ".join(largest)}]::numeric[] FROM ({values}) AS sample GROUP BY ()),
            ARRAY[{", ".join(_rose_by_one(staged, column) for column in columns)}]::bool[],
            ARRAY[{", ".join(_is_structured(staged, column) for column in columns)}]"""


def _rose_by_one(staged: Staged, column: LiveColumn) -> str:
    """Return SQL for whether each change added one to a column, or NULL unless it is named like a version."""
    if bookkeeping_of(column.name) is not Bookkeeping.VERSION or column.base_type not in INTEGER_BITS:
        return "NULL"
    name = quote_identifier(column.name)
    return f"""(SELECT bool_and((n.{name}::numeric - o.{name} = 1) IS TRUE) FROM {staged.pairs}
        WHERE n.{name} IS DISTINCT FROM o.{name})"""


def _is_structured(staged: Staged, column: LiveColumn) -> str:
    """Return SQL for whether one of a column's values may be a JSON object, or has several lines."""
    if not is_any_text(column.base_type):
        return str(column.base_type in ("json", "jsonb"))
    text = f'{quote_identifier(column.name)}::text COLLATE "C"'
    tests = []
    for table in (staged.old, staged.new):
        tests.append(
            f"EXISTS (SELECT FROM {table} WHERE ltrim({text}) LIKE '{{%' OR strpos({text}, chr(10)) > 0)"
        )
    return " OR ".join(tests)


def _holds_time(column: LiveColumn, largest: Decimal | None) -> bool:
    """A number does if its name says so, or if it is about now in seconds or their fractions since 1970."""
    if not is_number(column.base_type):
        return column.base_type.startswith("timestamp") or column.base_type == "date"
    if TIME_NAME.fullmatch(column.name):
        return True
    distances = [abs(float(largest or 0) / unit - time.time()) for unit in (1, 10**3, 10**6, 10**9)]
    return min(distances) < NEAR_SECONDS


def _require_other_changes(tables: Sequence[Staged], links: Links) -> None:
    """Clear `bookkeeping` where those columns are the mistake itself, because it changed nothing else.

    A change to a child counts for its parents, because applications then touch those too.
    """
    reached = set()
    for staged in tables:
        if staged.has_inserts or staged.has_deletes or set(staged.changed) - set(staged.bookkeeping):
            reached.add(staged.live.table.oid)
    references = links.among({staged.live.table.oid for staged in tables})
    while parents := {parent.table for child, parent in references if child.table in reached} - reached:
        reached |= parents
    for staged in tables:
        if staged.live.table.oid not in reached:
            staged.bookkeeping = []


def _find_row_ids(session: Session, tables: Sequence[Staged], links: Links) -> None:
    """Find the numbers that refer to other rows, by a link or because they got the keys of inserted rows.

    For example, an edit inserts revision 74 and sets a page's `latest` to 74.
    """
    referring = {(child.table, child.columns) for child, _ in links.references}
    unknown: list[tuple[Staged, str]] = []
    for staged in tables:
        for column in staged.stored:
            name = column.name
            if name not in staged.changed or column.base_type not in INTEGER_BITS:
                continue
            if (staged.live.table.oid, (name,)) in referring or ID_NAME.fullmatch(name):
                staged.row_ids.append(name)
            elif not (COUNT.fullmatch(name) or name in staged.times or name in staged.bookkeeping):
                unknown.append((staged, name))
    inserting = [staged for staged in tables if staged.has_deletes and _has_integer_key(staged)]
    if unknown and inserting:
        for (number,) in session.execute(_row_id_query(unknown, inserting)):
            staged, name = unknown[number]
            staged.row_ids.append(name)


def _has_integer_key(staged: Staged) -> bool:
    integers = [column.name for column in staged.stored if column.base_type in INTEGER_BITS]
    return len(staged.live.key) == 1 and staged.live.key[0] in integers


def _row_id_query(columns: Sequence[tuple[Staged, str]], inserting: Sequence[Staged]) -> str:
    """Return a query for the indexes of the columns whose new values are all inserted keys of one table."""
    written = []
    for number, (staged, name) in enumerate(columns):
        column = quote_identifier(name)
        written.append(f"""(SELECT {number}, n.{column}::bigint FROM {staged.pairs}
            WHERE n.{column} IS DISTINCT FROM o.{column} LIMIT {MAX_ROWS})""")
    keys = []
    for staged in inserting:
        key = quote_identifier(staged.live.key[0])
        keys.append(f"""SELECT DISTINCT {staged.index}, {key}::bigint FROM {staged.new}
            WHERE {key} IN (SELECT value FROM written) AND pgbr_n IN {numbers_of(staged, "inserted")}""")
    return f"""
        WITH written (number, value) AS ({" UNION ALL ".join(written)}),
        keys (owner, value) AS ({" UNION ALL ".join(keys)})
        SELECT DISTINCT number FROM written w JOIN keys USING (value) GROUP BY number, owner
        HAVING count(*) = (SELECT count(*) FROM written WHERE number = w.number)"""
