"""The checks of `--where` and `--where-new` that need only the live catalog, for histories and repairs.

A text column can really hold "NULL" or quotes, so only the job, which has the rows, can refuse such a value.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import psycopg

from jobs.errors import InvalidValue
from jobs.repair.engine.tables.catalog import TYPE_CHAIN
from jobs.repair.engine.tables.column_names import find_in_table
from jobs.repair.selections.row_filter import INVALID_VALUE, ZONED_TIME, explain_times
from jobs.repair.selections.selection import IS_NOT_NULL, IS_NULL, Condition
from jobs.repair.selections.typed_values import sql_spelling
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

# Reading a value of a built-in type or an enum runs none of the database's own functions.
COLUMN_TYPES = f"""
SELECT {name_bytes("attname")}, {name_bytes("format_type(t.oid, -1)")}, typcategory = 'S',
    t.oid < 16384 OR typtype = 'e'
FROM pg_attribute a JOIN pg_type t ON t.oid = ({TYPE_CHAIN} SELECT oid FROM chain ORDER BY depth DESC LIMIT 1)
WHERE attrelid = %s AND attnum > 0
"""  # noqa: S608


class ColumnType(NamedTuple):
    name: str
    is_text: bool
    is_safe_to_read: bool


@dataclass
class Remarks:
    """`notes` quote values, so they are row data. `warnings` do not."""

    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def check_conditions(
    session: Session,
    tables: Mapping[int, RelationKey],
    where: Sequence[Condition],
    where_new: Sequence[Condition],
) -> Remarks:
    """Raise `InvalidValue` for a value that fits its column in none of the tables, which are given by OID."""
    columns = {key: _column_types(session, oid) for oid, key in tables.items()}
    remarks = Remarks()
    for argument, flag, conditions in (("where", "--where", where), ("where_new", "--where-new", where_new)):
        times = []
        for condition in conditions:
            types = _types_of(condition.column, columns)
            if not types or condition.operator in (IS_NULL, IS_NOT_NULL):
                continue
            advice = sql_spelling(condition)
            if all(_rejects(session, one, condition) for one in types):
                subject = f'the column "{condition.column}", whose type is {types[0].name}'
                raise InvalidValue(
                    argument, f"A value of `{flag}` is not valid for {subject}. {advice}".strip()
                )
            if advice and any(one.is_text for one in types):
                remarks.warnings.append(f"`{flag}` takes the text for {condition.column} literally. {advice}")
            if all(ZONED_TIME.fullmatch(one.name) for one in types):
                times.append(condition)
        explain_times(session, times, flag, remarks.notes, remarks.warnings)
    return remarks


def _column_types(session: Session, oid: int) -> dict[str, ColumnType]:
    types = {}
    for column, name, is_text, is_safe in session.execute(COLUMN_TYPES, [oid]):
        types[decode_name(column)] = ColumnType(decode_name(name), is_text, is_safe)
    return types


def _types_of(text: str, columns: Mapping[RelationKey, dict[str, ColumnType]]) -> list[ColumnType]:
    found = []
    for key, types in columns.items():
        if name := find_in_table(text, key, types):
            found.append(types[name])
    return found


def _rejects(session: Session, column_type: ColumnType, condition: Condition) -> bool:
    if column_type.is_text or not column_type.is_safe_to_read:
        return False
    query = f"SELECT %s::{column_type.name.replace('%', '%%')} IS NULL"
    try:
        # If this role may not use the type's schema, the job decides.
        with suppress(psycopg.ProgrammingError), session.transaction():
            session.execute(query, [condition.trimmed().value])
    except INVALID_VALUE:
        return True
    return False
