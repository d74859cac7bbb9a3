"""The columns of the rows in each of a table's files.

A column's type cannot change within a file. So the live catalog describes the live file, and the base
backup's catalog its own. Any other column of a file is read only once the transaction that gave it its live
definition has committed. Until then, a row that has the column does not fit the layout.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import NamedTuple

from jobs.repair.decoding.catalog import Column, Table
from jobs.repair.decoding.decoder import Codec, Decoder
from pgbr.postgres.wal.rows import Pointer, Shape, pointer_in

ABSENT = 2**16  # the place of a column that no row of the file has


class Unread(Enum):
    VALUE = "unread"


Value = bytes | Pointer | Unread | None


class Field(NamedTuple):
    """A column's place in a row, and its value in the rows that end before it."""

    place: int
    codec: Codec | None
    missing: Value


@dataclass(frozen=True, eq=False)
class Layout:
    """`fields` has an entry for each of the live table's columns, by its live name.

    The columns in `later` may not exist yet.
    """

    shapes: list[Shape]
    fields: dict[str, Field]
    later: set[str]
    table: Table

    @cached_property
    def variable_fields(self) -> list[tuple[str, Codec | None]]:
        """The columns of variable length, which alone can have a text."""
        found = []
        for name, (place, codec, _) in self.fields.items():
            if place != ABSENT and self.shapes[place][0] < 0:
                found.append((name, codec))
        return found


@dataclass(slots=True)
class Row:
    layout: Layout
    datums: list[bytes | None]

    def has(self, name: str) -> bool:
        return self.layout.fields[name].place < len(self.datums)

    def is_certain(self, name: str) -> bool:
        """Return whether the column is known to have existed, so that its default applies."""
        return name not in self.layout.later or self.has(name)

    def is_variable(self, name: str) -> bool:
        return self.layout.shapes[self.layout.fields[name].place][0] < 0

    def value(self, name: str) -> Value:
        place, _, missing = self.layout.fields[name]
        if place >= len(self.datums):
            return missing
        datum = self.datums[place]
        if datum and self.layout.shapes[place][0] < 0:
            return pointer_in(datum) or datum
        return datum


def layout_of(
    oid: int, file: int, live: Table, base: Table, uncommitted: Container[int], decoder: Decoder
) -> Layout:
    """Return the layout of a relation's file, while the `uncommitted` transactions have yet to commit."""
    now, then = live.relations.get(oid), base.relations.get(oid)
    columns: list[Column] = []
    if now and file == now.file:
        columns += now.columns
    elif then and file == then.file:
        columns += then.columns
    for column in now.columns[len(columns) :] if now else ():
        if column.defined_by in uncommitted:
            break
        columns.append(column)
    fields = dict.fromkeys(live.columns, Field(ABSENT, None, Unread.VALUE))
    for place, (name, column) in enumerate(zip(_live_names(oid, live, base), columns, strict=False)):
        if name in fields:
            codec, missing = decoder.codec(column.type), _missing_value(column, decoder)
            fields[name] = Field(place, codec, missing)
    later = {column.name for column in added_columns(live, base) if column.defined_by in uncommitted}
    return Layout([column.shape for column in columns], fields, later, live)


def added_columns(live: Table, base: Table) -> list[Column]:
    earlier = base.relations[base.oid].columns if base.relations else []
    return live.relations[live.oid].columns[len(earlier) :]


def _missing_value(column: Column, decoder: Decoder) -> Value:
    if column.missing is None:
        return None
    codec = decoder.codec(column.type)
    return codec.datum(column.missing) if codec else Unread.VALUE


def _live_names(oid: int, live: Table, base: Table) -> list[str]:
    """Return the names of a relation's columns. Those of a former partition may have been renamed since."""
    if oid in live.relations:
        return [column.name for column in live.relations[oid].columns]
    pairs = zip(base.relations[live.oid].columns, live.relations[live.oid].columns, strict=False)
    renamed = {then.name: now.name for then, now in pairs}
    return [renamed.get(column.name, "") for column in base.relations[oid].columns]
