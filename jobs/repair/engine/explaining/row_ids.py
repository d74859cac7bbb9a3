"""Tell a number that is another row's ID from a counter, where no foreign key or name does.

A page's `latest` goes from 7 to 74 and 77, and those are the IDs of revisions that refer back to the page.
Adjusting would give 10, which is a revision of another page.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from psycopg import sql

from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import qualified
from jobs.repair.engine.tables.column_types import INTEGER_BITS
from jobs.repair.engine.tables.links import read_linked_tables, read_links
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and the only values are numbers

MAX_ROWS = 5  # with a conflict, that are checked
MAX_TABLES = 500


class _Numbers(NamedTuple):
    """A row's key as text, and one of its numbers before the mistake, after it, and now."""

    key: str
    old: int
    new: int
    live: int

    @property
    def adjusted(self) -> int:
        return self.live + self.old - self.new


class _Found(NamedTuple):
    """The rows of a table that have some IDs, with the values that may be references, and its highest ID."""

    rows: dict[int, list[str | None]]
    highest: int


def without_row_ids(session: Session, tables: Sequence[Staged], counters: list[str]) -> list[str]:
    """Return those of a report's `counters` whose values do not identify rows of another table."""
    row_ids: set[str] = set()
    queries = BoundedQueries(session)
    for staged in tables:
        for column in staged.live.columns:
            counter = name_pattern(*staged.live.table.key, column.name)
            if counter not in counters or column.base_type not in INTEGER_BITS or len(staged.live.key) != 1:
                continue
            numbers = [_Numbers(*row) for row in queries.fetch(_numbers_query(staged, column.name)) or ()]
            if numbers and any(
                _are_ids(numbers, found) for found in _look_up(session, queries, staged, numbers)
            ):
                row_ids.add(counter)
    return [counter for counter in counters if counter not in row_ids]


def _numbers_query(staged: Staged, name: str) -> str:
    (key,) = qualified("p", staged.live.key)
    # In the column of its conflict, a planned row has the live value.
    values = ", ".join(f"{alias}.{quote_identifier(name)}" for alias in "onp")
    return f"""SELECT {key}::text, {values} FROM {staged.pairs} JOIN {staged.plan} p USING (pgbr_n)
        WHERE {sql.quote(name)} = ANY (p.pgbr_columns) AND num_nulls({values}) = 0 LIMIT {MAX_ROWS}"""


def _look_up(
    session: Session, queries: BoundedQueries, staged: Staged, numbers: list[_Numbers]
) -> list[_Found]:
    """Return the rows with these numbers as IDs, from each table of the schema that could refer back."""
    ids: set[int] = set()
    for one in numbers:
        ids.update((one.old, one.new, one.live, one.adjusted))
    listed = ", ".join(map(str, ids))
    (key_type,) = (column.base_type for column in staged.live.columns if column.name in staged.live.key)
    key_types = INTEGER_BITS if key_type in INTEGER_BITS else {key_type.partition("(")[0]}
    links = read_links(session)
    schema = f"{staged.live.table.schema}."
    oids = [oid for oid in links.keys if links.names[oid].startswith(schema) and oid != staged.live.table.oid]
    selects = []
    for oid, table in read_linked_tables(session, oids[:MAX_TABLES]).items():
        key, *rest = links.keys[oid].columns
        others = [name for name, base_type in table.types.items() if base_type in key_types and name != key]
        if table.is_readable and others and not rest and table.types.get(key) in INTEGER_BITS:
            key = quote_identifier(key)
            values = ", ".join(f"{value}::text" for value in qualified("r", others))
            selects.append(f"""SELECT {oid}, (SELECT max({key}) FROM {table.source}), {key}, ARRAY[{values}]
                FROM {table.source} r WHERE {key} IN ({listed})""")
    found: dict[int, _Found] = {}
    rows = queries.fetch(" UNION ALL ".join(selects)) if selects else None
    for oid, highest, row_id, references in rows or ():
        found.setdefault(oid, _Found({}, highest)).rows[row_id] = references
    return list(found.values())


def _are_ids(numbers: list[_Numbers], found: _Found) -> bool:
    """Return whether one column of a table leads back from each row's numbers to that row."""
    width = len(next(iter(found.rows.values())))
    for place in range(width):
        owners = {row_id: references[place] for row_id, references in found.rows.items()}
        if all(_leads_back(one, owners, found.highest) for one in numbers):
            return True
    return False


def _leads_back(numbers: _Numbers, owners: dict[int, str | None], highest: int) -> bool:
    # The mistake or a later write may have deleted one of the earlier rows.
    earlier = {owners[one] for one in (numbers.old, numbers.new) if one in owners}
    if earlier != {numbers.key} or owners.get(numbers.live) != numbers.key:
        return False
    # A column that is 1 in every row leads back to row 1 from any number, including the adjusted one.
    return owners.get(numbers.adjusted) != numbers.key or numbers.live == highest
