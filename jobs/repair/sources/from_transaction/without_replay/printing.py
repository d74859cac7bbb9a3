"""Printing the rows of a live table on a server that does not have that table, or not in its present form.

The server gets a composite type with the same layout, so that it can take the rows apart by itself.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from psycopg import sql

from jobs.repair.decoding.catalog import ALIGNMENTS, Column
from jobs.repair.decoding.decoder import Decoder
from jobs.repair.engine.model.changes import Part, TableChanges
from jobs.repair.sources.from_transaction.without_replay import NeedsReplay
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.wal.rows import Shape

ALIGNMENT_CODES = {size: code for code, size in ALIGNMENTS.items()}
# To step over a dropped or generated column, its length and alignment are enough.
RESHAPE = """
UPDATE pg_attribute SET attlen = %s, attalign = %s, attbyval = false
WHERE attrelid = %s::regclass AND attnum = %s
"""
# A row's number of columns is in the 11 bits after its `composites.TYPE_HEADER`. OFFSET keeps the function
# from running for each column.
COPY_ROWS = """
COPY (
    SELECT w.number{values} FROM wanted w JOIN versions v USING (lsn, is_new), LATERAL (
        SELECT as_row(content, NULL::{type}) AS value,
            get_byte(content, 14) + 256 * (get_byte(content, 15) & 7) AS column_count OFFSET 0) r
    WHERE v.relation = {relation} AND w.part = {part}
) TO {path} (ENCODING {encoding})
"""


@dataclass(frozen=True)
class RowType:
    """The type for the live `relation`. `values` is SQL for its table's columns, in the table's order.

    `unused` are the places of the other columns.
    """

    name: str
    oid: int
    relation: int
    values: list[str]
    unused: frozenset[int]

    def copy(self, session: Session, part: Part, spool: Path) -> int:
        """Have the server write the relation's rows of one part to `spool`, and return their number."""
        statement = COPY_ROWS.format(
            values="".join(f", {value}" for value in self.values),
            type=self.name,
            relation=self.relation,
            part=sql.quote(part),
            path=sql.quote(str(spool)),
            encoding=sql.quote(session.info.parameter_status("server_encoding")),
        )
        return session.execute(statement).rowcount


class RowTypes:
    """Creates one type for all relations with the same layout, such as the tables of tenants."""

    def __init__(self, session: Session, decoder: Decoder) -> None:
        self._session = session
        self._decoder = decoder
        self._created: dict[tuple[str | Shape, ...], tuple[str, int]] = {}

    def of(self, table: TableChanges, relation: int, columns: list[Column]) -> RowType:
        """`columns` are those of `relation`. A partition may have them in another order than `table`."""
        printed = dict.fromkeys(column.name for column in table.columns)
        fields: list[str | Shape] = []
        values = {}
        unused = set()
        for place, column in enumerate(columns):
            if column.name in printed:
                fields.append(_type_name(self._decoder, table, column))
                values[column.name] = _value(self._session, place, column)
            else:
                fields.append(column.shape)
                unused.add(place)
        layout = tuple(fields)
        if layout not in self._created:
            self._created[layout] = self._create(f"row_{relation}", fields)
        name, oid = self._created[layout]
        return RowType(name, oid, relation, [values[one] for one in printed], frozenset(unused))

    def _create(self, name: str, fields: list[str | Shape]) -> tuple[str, int]:
        """Each field is a type's name, or the shape of a column to step over."""
        types = [field if isinstance(field, str) else "bytea" for field in fields]
        listed = ", ".join(f"c{place} {type_name}" for place, type_name in enumerate(types))
        self._session.execute(f"CREATE TYPE {name} AS ({listed})")
        for number, field in enumerate(fields, 1):
            if not isinstance(field, str):
                length, alignment = field
                self._session.execute(RESHAPE, [length, ALIGNMENT_CODES[alignment], name, number])
        ((oid,),) = self._session.execute("SELECT %s::regtype::oid", [name])
        return name, oid


def _type_name(decoder: Decoder, table: TableChanges, column: Column) -> str:
    codec = decoder.codec(column.type)
    if codec is None:
        raise NeedsReplay(
            f'the base backup\'s catalogs cannot print the type of "{column.name}" in '
            f"{qualified_name(table.key)}"
        )
    return codec.type_name


def _value(session: Session, place: int, column: Column) -> str:
    stored = f"(r.value).c{place}"
    if column.missing is None:
        return stored
    return f"CASE WHEN column_count > {place} THEN {stored} ELSE {sql.quote(column.missing, session)} END"
