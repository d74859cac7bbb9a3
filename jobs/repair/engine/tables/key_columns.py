"""The columns that sequences fill, and whether such a column identifies a row by itself."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from jobs.repair.engine.tables.catalog import (
    DEFAULT,
    REFERS_BY_NAME,
    Description,
    End,
    Reference,
    describe_all,
    seeing_all_rows,
)
from jobs.repair.engine.tables.column_types import is_number
from jobs.repair.engine.tables.partitions import MEMBERS
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.wal.sequences import LOGGED_AHEAD
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

NEXTVAL = re.compile(r"nextval\('(?:[^']|'')*'::regclass\)")
MAX_ROWS_READ = 10_000  # to judge a column, while writers may be waiting
PERIOD = "^20[0-9]{2}([-/][0-9]+){0,2}$"  # as in 2026, 2026/27 or 2026-01-31
# The sequences (s) that columns (a) own, or use in defaults (d).
# PostgreSQL records no dependency for a name in a text, as in nextval('s'::text).
# Each OFFSET forces an index lookup, where a join would read all sequences for every column.
SEQUENCES = f"""
FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum),
LATERAL (
    SELECT objid FROM pg_depend WHERE (classid, refclassid, refobjid, refobjsubid)
        = ('pg_class'::regclass, 'pg_class'::regclass, a.attrelid, a.attnum)
    UNION SELECT refobjid FROM pg_depend
    WHERE (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)
    UNION SELECT named.oid FROM
        substring({DEFAULT} FROM '^nextval[(][(]''([^'']+)''::text') AS typed,
        LATERAL (SELECT * FROM pg_class WHERE relkind = 'S' AND typed IS NOT NULL OFFSET 0) AS named
    WHERE typed = concat(named.relnamespace::regnamespace, '.', quote_ident(named.relname))
    OR typed = quote_ident(named.relname)
        AND named.relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = a.attrelid)
) AS used (sequence_oid),
LATERAL (SELECT * FROM pg_sequence WHERE seqrelid = sequence_oid OFFSET 0) AS q,
LATERAL (SELECT * FROM pg_class WHERE oid = q.seqrelid OFFSET 0) AS s,
LATERAL (SELECT * FROM pg_namespace WHERE oid = s.relnamespace OFFSET 0) AS n
WHERE a.attnum > 0
"""
COLUMN_SEQUENCES = f"{SEQUENCES} AND a.attrelid = ANY (ARRAY(SELECT member FROM {MEMBERS}))"
# Without a default, a trigger may change the sequence's numbers.
IS_PLAIN = f"""((SELECT typcategory = 'N' FROM pg_type WHERE oid = a.atttypid)
    AND COALESCE({DEFAULT} ~ '^nextval[(]([^()]*|[(]''[^()]*[)]::regclass)[)]$',
        a.attidentity <> ''))"""
COLUMNS = f"""
SELECT root::bigint, schema, sequence, name, bool_or(is_plain), COALESCE(max(expression), ''), oid::bigint,
    relfilenode::bigint, seqincrement, seqcache, seqmax, is_logged
FROM {MEMBERS}, LATERAL (
    SELECT n.nspname::text AS schema, s.relname::text AS sequence, a.attname::text AS name,
        {IS_PLAIN} AS is_plain, {DEFAULT} AS expression, s.oid, s.relfilenode, q.*,
        s.relpersistence = 'p' AS is_logged
    {SEQUENCES} AND a.attrelid = member OFFSET 0) AS used
GROUP BY 1, 2, 3, 4, 7, 8, 9, 10, 11, 12 ORDER BY 7
"""
BY_NAME = f"""
SELECT c.oid::bigint, attname::text, t.oid::bigint FROM pg_class c JOIN pg_class t USING (relnamespace)
JOIN pg_attribute ON attrelid = c.oid AND atttypid = ANY ('{{int2, int4, int8}}'::regtype[])
WHERE t.oid <> c.oid AND ARRAY[c.relkind, t.relkind] <@ '{{r, p}}' AND NOT c.relispartition
AND has_table_privilege(t.oid, 'SELECT') AND NOT row_security_active(t.oid) AND {REFERS_BY_NAME}
"""
NAMED_REFERENCES = f"""
{BY_NAME} AND c.oid = ANY (%s::oid[])
UNION {BY_NAME} AND t.oid = ANY (%s::oid[]) AND {is_not_undo("c.relname")}
AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid)
"""


class SequenceColumn(NamedTuple):
    """The column `name` with its `default`, or "". The other fields describe its sequence.

    It `is_plain` if it stores the sequence's numbers as they are.
    """

    sequence: RelationKey
    name: str
    is_plain: bool
    default: str
    oid: int
    filenode: int
    increment: int
    cache: int
    maximum: int
    is_logged: bool

    @property
    def margin(self) -> int:
        """How far the position that nextval() logs is beyond the last number issued before that call."""
        return (LOGGED_AHEAD + self.cache) * self.increment

    @property
    def is_formula(self) -> bool:
        """Whether the default computes a value from one number, as 'INV-' || nextval(...) does."""
        return not self.is_plain and len(NEXTVAL.findall(self.default)) == 1

    def formula(self, number: str) -> str:
        """Return SQL for the text of the default's value, if the sequence issues this number."""
        return f"({NEXTVAL.sub(f'(({number})::bigint)', self.default)})::text"

    def number(self, alias: str) -> str:
        """Return SQL for the number in a row's value. In a text such as INV-42, that is the last one."""
        value = f"{alias}.{quote_identifier(self.name)}"
        if self.is_plain:
            return value
        return f"""substring({value}::text COLLATE "C" FROM '([0-9]+)[^0-9]*$')::numeric"""


def sequence_columns(session: Session, table_oid: int) -> list[SequenceColumn]:
    return sequence_columns_by_table(session, [table_oid])[table_oid]


def sequence_columns_by_table(session: Session, oids: Sequence[int]) -> dict[int, list[SequenceColumn]]:
    columns: dict[int, list[SequenceColumn]] = {oid: [] for oid in oids}
    for oid, schema, name, *rest in session.execute(COLUMNS, [list(columns)]):
        columns[oid].append(SequenceColumn((schema, name), *rest))
    return columns


def numbered_key(session: Session, live: Description) -> SequenceColumn | None:
    """Return the column of a table's key that an ascending sequence fills, if any."""
    return numbered_among(live, sequence_columns(session, live.table.oid))


def numbered_among(live: Description, columns: Sequence[SequenceColumn]) -> SequenceColumn | None:
    """Return a table's `numbered_key`, given its `sequence_columns`."""
    for column in columns:
        if column.name in live.key and column.increment > 0:
            return column
    return None


def named_parents(session: Session, children: list[int]) -> list[int]:
    """Return the OIDs of the tables that these refer to only by a column's name."""
    return [parent for _, _, parent in session.execute(NAMED_REFERENCES, [children, []])]


def named_references(session: Session, children: list[int], parents: Sequence[int] = ()) -> list[Reference]:
    """Return the foreign keys that columns such as user_id would have, from or to the given tables."""
    rows = session.execute(NAMED_REFERENCES, [children, list(parents)]).fetchall()
    if not rows:
        return []
    oids = {child for child, _, _ in rows} | {parent for _, _, parent in rows}
    described = describe_all(session, queries.tables_by_oid(session, oids))
    sequences = sequence_columns_by_table(session, list(described))
    found = []
    for child_oid, name, parent_oid in rows:
        child = described[child_oid]
        parent = described[parent_oid]
        numbered = numbered_among(parent, sequences[parent_oid])
        key = [numbered.name] if numbered else parent.key
        numbers = [column.name for column in parent.columns if is_number(column.base_type)]
        if len(key) == 1 and key[0] in numbers:
            found.append(Reference(name, ["="], [""], _end(child, [name]), _end(parent, key), ["="]))
    return found


def _end(table: Description, columns: list[str]) -> End:
    return End(table.table.oid, table.name, table.source, "true", columns)


def identifies_rows(session: Session, live: Description, name: str) -> bool:
    """Return whether a sequence's column is an ID, even in a key such as (tenant, id) or (id, created_at).

    The number in a key such as (year, number) is not, because it is meant to start again.
    """
    if name not in live.key or len(live.key) == 1:
        return name in live.key
    others = [quote_identifier(other) for other in live.key if other != name]
    is_period = " OR ".join(f"""bool_and({other}::text COLLATE "C" ~ '{PERIOD}')""" for other in others)
    has_period = _holds_for_first_rows(session, live, is_period)
    if live.table.kind == "p":  # Its key must include the partitioning column, even beside an ID.
        return not has_period or seems_unique(session, live, name)
    return not has_period and seems_unique(session, live, name)


def seems_unique(session: Session, live: Description, name: str) -> bool:
    return _holds_for_first_rows(session, live, f"count(DISTINCT {quote_identifier(name)}) = count(*)")


def _holds_for_first_rows(session: Session, live: Description, aggregate: str) -> bool:
    query = f"SELECT {aggregate} FROM (SELECT * FROM {live.source} LIMIT {MAX_ROWS_READ}) AS sample"
    with seeing_all_rows(session, [live.table]):
        return session.execute(query).fetchone() == (True,)
