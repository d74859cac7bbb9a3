"""Find the deleted rows that were inserted again under new keys, and that a repair would therefore double.

Two rows are the same if all their values are, apart from the key and timestamps. Rows can also be equal by
chance, so the matches count only if they are a large part of the deleted rows, or far more than chance gives.
"""

from __future__ import annotations

from collections.abc import Collection
from math import prod

from jobs.repair.engine.model import reasons
from jobs.repair.engine.staging.staged import Staged, number_list
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import as_text, column_list, key_without_partitioning
from jobs.repair.engine.tables.column_types import is_number
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and the only values are numbers

MAX_NEWEST = 20_000  # New rows have the highest numbers, so a large table need not be read whole.
MAX_SAMPLED = 2000
MIN_SHARE = 0.25
TIMES_CHANCE = 10
ROWS_PER_SECOND = 20_000  # The search gets more time for a larger repair.


def find(session: Session, staged: Staged, xids: Collection[int], first_xid: int | None) -> bool:
    """Add to `staged.early_conflicts`, and return whether the search was possible. Call this before the lock.

    `xids` and `first_xid` are those of the reverted transactions, if the source has any.
    """
    names = _compared_columns(session, staged)
    if not (staged.has_inserts and names and (xids or staged.has_remaining)):
        return True
    ((returning,),) = session.execute(f"SELECT count(*) FROM {staged.plan}")
    queries = BoundedQueries(session, extra_seconds=returning / ROWS_PER_SECOND)
    live = staged.live
    text = as_text("r", names)
    numbered = f"{text} AS text, row_number() OVER (PARTITION BY {text}) AS copy"
    # Each new row stands for only one of several equal old ones.
    found = queries.fetch(f"""
        WITH later AS MATERIALIZED (
            SELECT {numbered} FROM {_later_rows(staged, returning, xids, first_xid)} r
            WHERE NOT EXISTS (SELECT FROM {staged.plan} p WHERE {live.same_key("p", "r")}))
        SELECT array_agg(pgbr_n), (SELECT count(*) FROM later) FROM later JOIN (
            SELECT pgbr_n, {numbered} FROM {staged.plan} r WHERE {text} IN (SELECT text FROM later)
        ) AS deleted USING (text, copy)""")
    if found is None:
        return False
    ((numbers, later),) = found
    if not numbers:
        return True
    found = queries.fetch(_variety_query(staged, names))
    if found is None:
        return False
    ((sampled, distinct_rows, distinct_values),) = found
    if 2 * distinct_rows < sampled:  # Equal rows are normal here, as in a log.
        return True
    by_chance = returning * later / prod(distinct_values)
    if len(numbers) >= min(MIN_SHARE * returning, TIMES_CHANCE * by_chance):
        staged.early_conflicts[reasons.REINSERTED] = numbers
    return True


def _compared_columns(session: Session, staged: Staged) -> list[str]:
    """Return the columns to compare. Key columns that refer to no parent differ in a reinserted row."""
    if not staged.has_inserts:
        return []
    live = staged.live
    own_key = key_without_partitioning(session, live) or live.key
    names = []
    for column in live.columns:
        is_generated = column.has_volatile_default or column.always_identity
        is_new = [column.name] == own_key or (column.name in own_key and not column.has_foreign_key)
        if column.name in staged.names and not (is_new or is_generated or "timestamp" in column.base_type):
            names.append(column.name)
    return names if set(names) - set(live.key) else []


def _later_rows(staged: Staged, returning: int, xids: Collection[int], first_xid: int | None) -> str:
    """Return a subquery for the live rows that may have been inserted since the delete, and that stay."""
    live = staged.live
    parts = []
    columns = column_list(staged.names)
    if staged.has_remaining:
        is_live = f"EXISTS (SELECT FROM {live.source} l WHERE {live.same_key('l', 'r')})"
        parts.append(f"SELECT {columns} FROM {staged.remaining} r WHERE {is_live if live.key else 'true'}")
    if xids:
        rows = f"SELECT xmin, * FROM {live.source}"
        if any([one.name] == live.key and is_number(one.base_type) for one in live.columns):
            rows += f" ORDER BY {quote_identifier(live.key[0])} DESC LIMIT {MAX_NEWEST + returning}"
        parts.append(f"""SELECT {columns} FROM ({rows}) l WHERE age(xmin) < age('{first_xid}'::xid)
            AND xmin::text::bigint NOT IN ({number_list(xids)})
            AND NOT EXISTS (SELECT FROM {staged.new} n WHERE {live.same_key("n", "l")})""")
    return f"({' UNION ALL '.join(parts)})"


def _variety_query(staged: Staged, names: list[str]) -> str:
    """Return a query for a sample's size, its distinct rows, and the distinct values of each column."""
    sample = f"""(SELECT {column_list(names)} FROM {staged.plan} LIMIT {MAX_SAMPLED})
        UNION ALL (SELECT {column_list(names)} FROM {staged.live.source} LIMIT {MAX_SAMPLED})"""
    values = ", ".join(as_text("r", [name]) for name in names)
    # The server needs seconds to plan an aggregate for each of several hundred columns.
    each = f"""SELECT count(DISTINCT cells.value) FROM sample r,
        unnest(ARRAY[{values}]) WITH ORDINALITY AS cells (value, place) GROUP BY cells.place"""
    return f"""WITH sample AS ({sample})
        SELECT count(*), count(DISTINCT {as_text("r", names)}), ARRAY({each}) FROM sample r"""
