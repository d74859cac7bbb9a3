"""The tables that a transaction dropped, truncated, rewrote or whose columns it changed.

Row positions say nothing about those. Nothing else becomes visible at the same commit, so the difference
between all their rows on its two sides is exactly what the transaction did.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from jobs.repair.engine.model.changes import TableChanges
from jobs.repair.sources.from_transaction import copying
from jobs.repair.sources.from_transaction.refusals import PARTITIONS, Irreversible
from jobs.repair.sources.lines import cancel_equal_lines
from jobs.runtime.control import JobControl
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes

# ruff: noqa: S608  the queries are built from constants

# The relations whose row in pg_class the transaction ended, if it has touched files, or that of a column.
ALTERED = f"""
SELECT DISTINCT c.oid::bigint, {name_bytes("c.relkind")}, {name_bytes("nspname")}, {name_bytes("c.relname")},
    CASE c.relkind WHEN 'S' THEN pg_sequence_last_value(c.oid) END
FROM (
    SELECT t.oid FROM pg_class t JOIN positions p ON t.ctid = p.tid WHERE p.file = %(classes)s
    UNION SELECT attrelid FROM pg_attribute t JOIN positions p ON t.ctid = p.tid
    WHERE p.file = %(attributes)s AND attnum > 0
) AS ended JOIN pg_class part USING (oid)
JOIN pg_class c ON c.oid = COALESCE(pg_partition_root(part.oid), part.oid)
JOIN pg_namespace n ON n.oid = c.relnamespace WHERE part.relpersistence = 'p' AND c.oid >= 16384
"""
# A migration may have put another table in its place, or have renamed it.
SUCCESSOR = f"""
SELECT c.oid::bigint, {name_bytes("nspname")}, {name_bytes("relname")}
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND (c.oid = %(oid)s OR (nspname, relname) = (%(schema)s, %(name)s))
ORDER BY c.oid = %(oid)s LIMIT 1
"""
LEAVES = """
SELECT oid::bigint FROM pg_class WHERE relkind = 'r' AND relpersistence = 'p'
AND COALESCE(pg_partition_root(oid), oid) = %s::oid
"""


class Altered(NamedTuple):
    """A relation as it was before the transaction. `position` is a sequence's last value, if it has one."""

    oid: int
    kind: str
    schema: str
    name: str
    position: int | None

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"


def find_altered(session: Session, catalog_files: Mapping[str, str], *, touches_files: bool) -> list[Altered]:
    """Return the altered relations. Call this on the old side, with the file of each changed catalog."""
    files = {
        "classes": catalog_files.get("pg_class", "") if touches_files else "",
        "attributes": catalog_files.get("pg_attribute", ""),
    }
    return [Altered._make(map(copying.decoded, row)) for row in session.execute(ALTERED, files)]


class WholeTable:
    """An altered table. Create it on the old side. `changes` describes it as it is on the side last seen.

    The new side shows whether it `is_dropped`, or has `dropped_columns`, which are NULL there.
    """

    def __init__(self, session: Session, table: Altered) -> None:
        self.is_dropped = False
        self.dropped_columns: list[str] = []
        self._table = table
        self._old_columns = copying.stored_columns(session, table.oid)
        self._leaves = self._old_leaves = _leaves_of(session, table.oid)
        self.changes = TableChanges((table.schema, table.name), self._old_columns, oid=table.oid)

    def find_new_form(self, session: Session, earlier_tables: Set[int]) -> None:
        """Take the names and numbers of the new side, but keep the old types. Raises `Irreversible`."""
        table = self._table
        found = session.execute(SUCCESSOR, {"oid": table.oid, "schema": table.schema, "name": table.name})
        if not found.rowcount:
            self._note_drop(session)
            return
        ((oid, schema, name),) = found
        self._leaves = _leaves_of(session, oid)
        if oid == table.oid and self._leaves & earlier_tables != self._old_leaves:
            raise Irreversible(f"{PARTITIONS} of {table}")
        now = copying.stored_columns(session, oid)
        by_name = {column.name: column for column in now}
        by_number = {column.number: column for column in now if oid == table.oid}
        columns = []
        for column in self._old_columns:
            later = by_name.get(column.name) or by_number.get(column.number)
            columns.append(replace(later, type=column.type) if later else replace(column, number=0))
        self.dropped_columns = [column.name for column in columns if not column.number]
        self.changes = TableChanges((decode_name(schema), decode_name(name)), columns, oid=oid)

    def _note_drop(self, session: Session) -> None:
        """Describe the table by its name alone, because it gets another OID when it is created again."""
        table = self._table
        if queries.tables_by_oid(session, self._old_leaves):
            raise Irreversible(f"{PARTITIONS} of {table}")
        self.is_dropped = True
        self._leaves = set()
        columns = [replace(column, number=0) for column in self._old_columns]
        self.changes = TableChanges((table.schema, table.name), columns)

    def copy(self, session: Session, spool: Path, path: Path) -> None:
        """Write all rows of this side to `path`, each with a placeholder for its number."""
        session.execute("INSERT INTO files (relation) SELECT unnest(%s::oid[])", [list(self._leaves)])
        session.execute(copying.HIDE_EXPRESSIONS)
        path.touch()
        for leaf in self._leaves:
            copying.copy_rows(session, copying.COPY_WHOLE, self.changes, leaf, spool)
            copying.append(spool, path)


def _leaves_of(session: Session, root: int) -> set[int]:
    return {oid for (oid,) in session.execute(LEAVES, [root])}


def keep_differences(old: Path, new: Path, control: JobControl) -> bool:
    """Cancel the rows that both sides have, number the others, and return whether there are any.

    The engine pairs them by their keys.
    """
    cancel_equal_lines(old, new, control)
    number = 0
    for path in (old, new):
        numbered = path.with_suffix(".numbered")
        with path.open("rb") as lines, numbered.open("wb") as output:
            for line in lines:
                number += 1
                output.write(b"%d%s" % (number, line[1:]))
        numbered.rename(path)
    return number > 0
