"""Printing and testing stored values on a temporary server that has a base backup's catalogs.

A composite value is stored like a row. So a header before a value's bytes makes a composite value with one
field, and a function that returns its argument unchanged gives it that type. This works for every type. Wrong
bytes can crash the server, so it must never be the user's.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import psycopg
from psycopg import sql

from jobs.pitr.recovery.reading import roll_back_prepared
from jobs.repair.decoding import composites
from jobs.repair.decoding.catalog import COMPOSITES, Catalog, ValueType
from jobs.repair.engine.model.changes import TEXT_SETTINGS
from jobs.repair.selections.row_filter import column_condition
from jobs.repair.selections.selection import IS_NOT_NULL, IS_NULL, Condition
from jobs.repair.selections.staged_rows import temporary_name
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes

# ruff: noqa: S608  names come from the server, which quotes them, and values are parameters

# The source's event triggers, domain checks and casts would run its functions as a superuser. Errors may
# quote values, and the server's log becomes the job's.
SETUP = f"""
{TEXT_SETTINGS}; SET log_min_messages = panic;
UPDATE pg_event_trigger SET evtenabled = 'D';
DELETE FROM pg_constraint WHERE contypid <> 0;
DELETE FROM pg_cast WHERE oid >= 16384;
DELETE FROM pg_enum WHERE enumtypid = ANY ({{enums}}::oid[])
"""
DESCRIBE = """
SELECT format_type(oid, -1), typcategory,
    coalesce((SELECT 'COLLATE ' || oid::regcollation::text FROM pg_collation WHERE oid = %s), '')
FROM pg_type WHERE oid = %s
"""
# Some types and those within them, each with whether it is printed as the name of an object, as regclass is.
CONTAINED_TYPES = """
WITH RECURSIVE contained (oid) AS (
    SELECT unnest(%s::oid[])
    UNION SELECT part FROM contained JOIN pg_type t USING (oid), LATERAL (
        VALUES (typelem), (typbasetype)
        UNION SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
        UNION SELECT rngsubtype FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)
    ) AS parts (part)
)
SELECT oid, oid < 16384 AND typname ~ '^(reg|aclitem)' FROM contained JOIN pg_type USING (oid)
"""
# Validating a function in C loads its library.
LOAD_LIBRARIES = """
SELECT fmgr_c_validator(p.oid) FROM pg_type given
JOIN pg_type t ON t.oid IN (given.oid, given.typelem) JOIN pg_proc p ON p.oid = t.typoutput
WHERE given.oid = ANY (%s::oid[]) AND probin IS NOT NULL
"""
MISSING_LIBRARY = (psycopg.errors.UndefinedFile, psycopg.errors.UndefinedFunction)
WRAP = """
CREATE TYPE {name} AS (value {type});
CREATE FUNCTION {name}_in(bytea) RETURNS {name} STRICT LANGUAGE internal AS 'byteasend';
CREATE FUNCTION {name}_out({name}) RETURNS bytea STRICT LANGUAGE internal AS 'byteasend'
"""
VALUES = """(
    SELECT place - 1 AS place, ({name}_in(%(header)b || datum)).value
    FROM unnest(%(datums)b::bytea[]) WITH ORDINALITY AS given (datum, place) OFFSET 0
) AS stored"""


def _new_name() -> str:
    return f"pg_temp.{temporary_name()}"


def load_libraries(session: Session, type_oids: list[int]) -> None:
    session.execute(LOAD_LIBRARIES, [type_oids])


@dataclass(frozen=True, eq=False)
class Codec:
    """The values of one type. `name` is that of its composite type. The methods raise `psycopg.Error`."""

    session: Session
    name: str
    header: bytes
    type_name: str
    is_text: bool
    lacks_collation: bool

    def texts(self, datums: Sequence[bytes]) -> dict[bytes, str]:
        """Leave out the values with an enum's label that was added after the base backup, and is gone."""
        try:
            rows = self._select(name_bytes("concat(value)"), "true", datums)
        except psycopg.errors.InvalidBinaryRepresentation:
            half = len(datums) // 2
            return self.texts(datums[:half]) | self.texts(datums[half:]) if half else {}
        return dict(zip(datums, (decode_name(text) for (text,) in rows), strict=True))

    def datum(self, text: str) -> bytes:
        ((wrapped,),) = self.session.execute(f"SELECT {self.name}_out(ROW(%s)::{self.name})", [text])
        return bytes(wrapped[len(self.header) :])

    def prepare(self, conditions: Sequence[Condition]) -> str:
        """Return SQL for `passing` that tests all conditions on a column, as a repair does."""
        tables: dict[str, str] = {}
        for condition in conditions:
            if condition.operator not in tables:
                tables[condition.operator] = _new_name()
                self.session.execute(f"CREATE TABLE {tables[condition.operator]} OF {self.name}")
            if condition.operator in (IS_NULL, IS_NOT_NULL):
                continue
            table, texts = tables[condition.operator], {condition.trimmed().value}
            if self.is_text:
                texts.add(condition.value)
            for text in texts:
                self.session.execute(f"INSERT INTO {table} VALUES (%s)", [text])
            self.session.execute(
                f"SELECT ARRAY[value] {condition.operator} ARRAY[value] FROM {table} LIMIT 1"
            )
        return column_condition("stored.value", tables)

    def passing(self, test: str, datums: Sequence[bytes | None]) -> set[bytes | None]:
        return {datums[place] for (place,) in self._select("place", test, datums)}

    def resembling(self, texts: list[str], datums: Sequence[bytes | None]) -> list[bytes]:
        """Return the datums that equal one of the texts, apart from their case."""
        test = """lower(concat(value) COLLATE "default") IN (SELECT lower(unnest(%(texts)s::text[])))"""
        found = (datums[place] for (place,) in self._select("place", test, datums, texts=texts))
        return list(filter(None, found))

    def _select(self, result: str, test: str, datums: Sequence[bytes | None], **more: object) -> list[Any]:
        query = f"SELECT {result} FROM {VALUES.format(name=self.name)} WHERE {test} ORDER BY place"
        return self.session.execute(query, {"header": self.header, "datums": datums, **more}).fetchall()


class Decoder:
    """Prepares a session of the temporary server for the types of the `live` database."""

    def __init__(self, session: Session, live: Catalog) -> None:
        self._session, self._live = session, live
        self._codecs: dict[ValueType, Codec | None] = {}
        roll_back_prepared(session)
        composites.accept_values(session)
        session.execute(sql.SQL(SETUP).format(enums=[enum for _, enum, _, _ in live.labels]))
        for name in ("TimeZone", "DateStyle"):
            session.execute("SELECT set_config(%s, %s, false)", [name, live.settings[name]])
        # The objects that are created here get the OIDs that the live server has given to its newer ones.
        self._types = {oid for (oid,) in session.execute("SELECT oid FROM pg_type")}
        self._composites = dict(session.execute(COMPOSITES))
        self._enums = self._copy_labels()

    def codec(self, value_type: ValueType) -> Codec | None:
        """Return None if the base backup's catalogs cannot print the type, or its library is missing."""
        if value_type not in self._codecs:
            try:
                self._codecs[value_type] = self._create_codec(value_type)
            except MISSING_LIBRARY:
                self._codecs[value_type] = None
        return self._codecs[value_type]

    def _copy_labels(self) -> dict[int, int]:
        """Copy the live labels of enums, and return each enum's OID here. A new enum gets a stand-in."""
        enums: dict[int, int] = {}
        for _, enum, _, _ in self._live.labels:
            if enum in enums:
                continue
            enums[enum] = enum
            if enum not in self._types:
                name = _new_name()
                self._session.execute(f"CREATE TYPE {name} AS ENUM ()")
                enums[enum] = self._oid_of(name)
        rows = [(oid, enums[enum], order, label) for oid, enum, order, label in self._live.labels]
        self._session.cursor().executemany("INSERT INTO pg_enum VALUES (%s, %s, %s, %s)", rows)
        return enums

    def _create_codec(self, value_type: ValueType) -> Codec | None:
        oid, name = value_type.oid, _new_name()
        if oid in self._enums:
            oid = self._enums[oid]
        elif oid not in self._types or not self._prints_as_live(oid):
            return None
        ((type_name, category, collation),) = self._session.execute(DESCRIBE, [value_type.collation, oid])
        load_libraries(self._session, [oid])
        self._session.execute(WRAP.format(name=name, type=f"{type_name} {collation}"))
        header = composites.as_composite(self._oid_of(name), composites.ROW_OF_ONE_VALUE)
        is_text, lacks_collation = category == "S", bool(value_type.collation and not collation)
        return Codec(self._session, name, header, type_name, is_text, lacks_collation)

    def _prints_as_live(self, oid: int) -> bool:
        for part, names_object in self._session.execute(CONTAINED_TYPES, [[oid]]):
            if names_object or self._composites.get(part) != self._live.composites.get(part):
                return False
        return True

    def _oid_of(self, name: str) -> int:
        ((oid,),) = self._session.execute("SELECT %s::regtype::oid", [name])
        return int(oid)
