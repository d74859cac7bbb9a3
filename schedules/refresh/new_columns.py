"""Find the tables and columns that a source has gained since its refresh SQL was saved.

Saving a schedule contacts no server, so each refresh records the columns of its backup for the next one.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from jobs.restore.analyze import cancellable_session
from jobs.restore.loader import ArchiveLoader
from pgbr.util.text import join_names

# Column names by table, both quoted as in SQL.
Columns = dict[str, list[str]]

MAX_NAMED = 200
COMMENT = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)
CHANGED_TABLES = re.compile(
    r"\b(?:update|truncate|delete\s+from|(?:alter|drop)\s+table)\b(.*?)(?:\b(?:set|where|using)\b|$)",
    re.DOTALL | re.IGNORECASE,
)
# SQL on a parent table also reaches the columns that its partitions and children inherit.
COLUMNS = """
SELECT format('%I.%I', nspname, relname), array_agg(quote_ident(attname) ORDER BY attnum)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
WHERE relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped AND attinhcount = 0
    AND nspname !~ '^(pg_|information_schema$|_timescaledb_)'
GROUP BY nspname, relname
UNION ALL SELECT 'pg_catalog.pg_largeobject', '{data}' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
"""
# Each partition or inheriting table that stores rows, with the names of its ancestors and its own.
CHILDREN = """
WITH RECURSIVE lines (oid, root, names) AS (
    SELECT oid, oid, ARRAY[quote_ident(relname)] FROM pg_class
    WHERE relhassubclass AND oid NOT IN (SELECT inhrelid FROM pg_inherits)
    UNION ALL SELECT c.oid, root, names || quote_ident(relname)
    FROM lines JOIN pg_inherits ON inhparent = lines.oid JOIN pg_class c ON c.oid = inhrelid
)
SELECT root, format('%I.%I', nspname, relname), names
FROM lines JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid <> root AND relkind = 'r' AND nspname !~ '^_timescaledb_'
"""


@dataclass(frozen=True)
class ColumnRecord:
    """The columns that were `known` when `sql` was saved, and those that were `new` in the last refresh."""

    sql: str
    known: Columns
    new: Columns = field(default_factory=dict)

    def updated(self, sql: str, loaded: Columns) -> ColumnRecord:
        """Return the record after a refresh. Changed SQL accepts the new tables and columns that it names."""
        known = self.known
        if sql != self.sql:
            known = union(known, self._named_by_change(sql, difference(loaded, known)))
        return ColumnRecord(sql, known, difference(loaded, known))

    @property
    def message(self) -> str:
        """The message that names the new tables and columns."""
        names = []
        for table, columns in sorted(self.new.items()):
            if table in self.known:
                names += [f"column {table}.{column}" for column in columns]
            else:
                names.append(f"table {table}")
        return (
            f"New in the source since the refresh SQL was saved: {join_names(names, MAX_NAMED)}. Their "
            "values may not be scrubbed. Scrub each of them in the SQL, or name it with its table in a "
            "comment there."
        )

    def _named_by_change(self, sql: str, new: Columns) -> Columns:
        named = {}
        for table, columns in new.items():
            table_name = table.partition(".")[2]
            before = _parts_about(self.sql, table_name)
            after = _parts_about(sql, table_name)
            if table in self.known:
                named[table] = [name for name in columns if _is_added(name, before, after)]
            elif _is_added(table_name, before, after):
                named[table] = columns
        return named


def read_columns(loader: ArchiveLoader, database: str, sql: str) -> Columns:
    """Return the columns to review, and each partition that `sql` misses although it names others."""
    with cancellable_session(loader.lock, database, loader.control) as session:
        columns = dict(session.execute(COLUMNS).fetchall())
        children = session.execute(CHILDREN).fetchall()
    scrubbed_roots = set()
    missed = []
    for root, table, names in children:
        if any(_parts_about(sql, name) for name in names):
            scrubbed_roots.add(root)
        else:
            missed.append((root, table))
    for root, table in missed:
        if root in scrubbed_roots:
            columns.setdefault(table, ["*"])
    return columns


def union(first: Columns, second: Columns) -> Columns:
    result = dict(first)
    for table, columns in difference(second, first).items():
        result[table] = first.get(table, []) + columns
    return result


def difference(first: Columns, second: Columns) -> Columns:
    result = {}
    for table, columns in first.items():
        others = [column for column in columns if column not in second.get(table, [])]
        if others:
            result[table] = others
    return result


def _parts_about(sql: str, table: str) -> str:
    """Return the comments that name a table, and the statements that change it. Others may only read it."""
    parts = [comment for comment in COMMENT.findall(sql) if _count_mentions(comment, table)]
    for statement in COMMENT.sub(" ", sql).split(";"):
        if any(_count_mentions(names, table) for names in CHANGED_TABLES.findall(statement)):
            parts.append(statement)
    return "\n".join(parts)


def _is_added(name: str, before: str, after: str) -> bool:
    return _count_mentions(after, name) > _count_mentions(before, name)


def _count_mentions(sql: str, name: str) -> int:
    return len(re.findall(rf"(?<!\w){re.escape(name)}(?!\w)", sql, re.IGNORECASE))
