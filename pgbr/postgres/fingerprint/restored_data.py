"""Comparison of a restored database's rows and large objects with those in its dump.

Both sides are hashed as COPY text. The same value can be written differently, for example in another time
zone or by another major version. If a table's text differs, the server therefore parses the dump's rows and
writes them again, and only a difference that remains is reported.
"""

# ruff: noqa: S608  The statements are built from constants and from names that are already quoted.

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

import psycopg

from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.client.quoted_values import mark_error, public_reason
from pgbr.postgres.dumpfiles.script.errors import ScriptError
from pgbr.postgres.dumpfiles.script.policy import quote_ascii_identifier
from pgbr.postgres.dumpfiles.script.session import RawSession
from pgbr.postgres.fingerprint.definitions import CONTENT_HASH, NOT_EXTENSION_MEMBER
from pgbr.postgres.fingerprint.diff import MISSING, OTHER_CONTENTS, Difference
from pgbr.postgres.fingerprint.dumped_data import (
    BLOCK_BYTES,
    OTHER_OBJECTS,
    Checksum,
    CopyTarget,
    DumpedData,
    copy_blocks,
    hash_dump,
)
from pgbr.postgres.fingerprint.model import LARGE_OBJECT

ScriptSource = Callable[[], Generator[bytes]]

# The settings of pg_dump's session and of its output. TimeZone and lc_monetary keep the database's values,
# which are the most likely to be the source's.
SETTINGS = """
    SET row_security = off;
    SET datestyle = ISO;
    SET intervalstyle = postgres;
    SET extra_float_digits = 3;
    SET bytea_output = hex;
    SET xmloption = content;
    SET array_nulls = on;
    SET quote_all_identifiers = off;
    SET standard_conforming_strings = on;
    SET jit = off;
    SELECT set_config(name, 'view, foreign-table', false) FROM pg_settings
        WHERE name = 'restrict_nonsystem_relation_kind'
"""
# For each COPY target that exists: its position, the table to compare, and the tables that store its rows.
# If rows were loaded through a partition root, they can be in any partition, so the root is compared.
# An extension's tables are omitted, because a dump has only some of their rows.
TABLES = f"""
WITH target AS MATERIALIZED (
    SELECT t.at, c.oid, c.relkind, pg_partition_root(c.oid)::oid AS root
    FROM unnest(%(tables)s::bytea[]) WITH ORDINALITY AS t (name, at)
    JOIN pg_class c ON c.oid = to_regclass(convert_from(t.name, %(encoding)s::name))
    WHERE c.relkind IN ('r', 'p') AND {NOT_EXTENSION_MEMBER}
)
SELECT array_agg(t.at ORDER BY t.at), {name_bytes("n.nspname || '.' || c.relname")},
    convert_to(c.oid::regclass::text, %(encoding)s::name), ARRAY(
        SELECT convert_to(s.oid::regclass::text, %(encoding)s::name) FROM pg_class s
        WHERE s.relkind = 'r'
        AND s.oid = ANY (c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid))))
FROM target t
JOIN pg_class c ON c.oid = CASE WHEN t.root IN (SELECT root FROM target WHERE relkind = 'p')
    THEN t.root ELSE t.oid END
JOIN pg_namespace n ON n.oid = c.relnamespace
GROUP BY c.oid, n.nspname, c.relname ORDER BY 2
"""
LARGE_OBJECTS = (
    f"COPY (SELECT m.oid, replace({CONTENT_HASH}, '\\x', '') FROM pg_largeobject_metadata m) TO STDOUT"
)
SCRATCH = b"pg_temp.pgbr_dumped_rows"


@dataclass
class DataComparison:
    """The result of comparing a restored database with the data in its dump.

    `rows` and `tables` count what was compared. `unread` maps anything that could not be to the reason.
    """

    rows: int = 0
    tables: int = 0
    differences: list[Difference] = field(default_factory=list)
    unread: dict[str, str] = field(default_factory=dict)


@dataclass
class _Table:
    """A restored table, with the COPY statements that filled it and the tables that store its rows."""

    name: str
    quoted: bytes
    targets: list[CopyTarget]
    stored_in: list[bytes]
    dumped: Checksum = field(default_factory=Checksum)
    restored: Checksum = field(default_factory=Checksum)

    @property
    def columns(self) -> bytes:
        return self.targets[0].columns

    @property
    def label(self) -> str:
        return f"table {self.name}"


def compare_data(conn: Session, open_script: ScriptSource, check: Callable[[], None]) -> DataComparison:
    """Compare the rows and large objects of the session's database with those of its dump.

    `open_script` returns the dump as SQL, and is called once or twice. `check` is called often, and may raise
    to interrupt the comparison. The session must be in autocommit mode with an empty search_path, and can
    only be closed afterwards. Raise `QueryFailed` if it fails.
    """
    try:
        with closing(open_script()) as script:
            dumped = hash_dump(script)
        return _Comparer(conn, dumped, check).run(open_script)
    except ScriptError as error:
        return DataComparison(unread={"the data": str(error)})
    except psycopg.Error as error:
        check()
        reason = mark_error(error)
        raise QueryFailed(f"The restored rows could not be compared with the backup: {reason}") from error


class _Comparer:
    def __init__(self, conn: Session, dumped: DumpedData, check: Callable[[], None]) -> None:
        self._conn, self._dumped, self._check = conn, dumped, check
        self._wire = RawSession(conn, check)
        self._result = DataComparison()

    def run(self, open_script: ScriptSource) -> DataComparison:
        self._conn.execute(SETTINGS)
        tables = self._find_tables()
        self._wire.query(b"SET client_encoding = " + quote_ascii_identifier(self._dumped.encoding))
        if self._dumped.large_objects:
            with self._skip_on_error("the content of large objects"):
                self._compare_large_objects()
        for table in tables:
            with self._skip_on_error(table.label):
                for stored in table.stored_in:
                    self._hash_table(stored, table.columns, table.restored)
        unclear = [
            table
            for table in self._readable(tables)
            if table.dumped.count == table.restored.count and table.dumped != table.restored
        ]
        if unclear:
            self._hash_as_parsed(unclear, open_script)
        for table in self._readable(tables):
            self._result.rows += table.dumped.count
            self._result.tables += 1
            if problem := _describe_difference(table.dumped, table.restored):
                self._result.differences.append(Difference("table", table.name, problem))
        return self._result

    def _find_tables(self) -> list[_Table]:
        """Return the tables to compare. The restore has already reported those that it could not create."""
        targets = list(self._dumped.rows)
        values = {"tables": [target.table for target in targets], "encoding": self._dumped.encoding}
        tables = []
        for positions, name, quoted, stored_in in self._conn.execute(TABLES, values):
            own = [targets[at - 1] for at in positions]
            sums = [self._dumped.rows[target] for target in own]
            dumped = Checksum(sum(one.count for one in sums), sum(one.total for one in sums))
            tables.append(_Table(decode_name(name), quoted, own, stored_in, dumped))
        return tables

    def _readable(self, tables: Iterable[_Table]) -> list[_Table]:
        return [table for table in tables if table.label not in self._result.unread]

    def _hash_table(self, table: bytes, columns: bytes, checksum: Checksum) -> None:
        for block in self._wire.copy_out(b"COPY %s TO STDOUT" % _with_columns(table, columns), BLOCK_BYTES):
            checksum.add(block)

    def _hash_as_parsed(self, tables: list[_Table], open_script: ScriptSource) -> None:
        """Replace the checksums of the tables' dumped rows with those of the text that this server writes."""
        by_target = {target: table for table in tables for target in table.targets}
        for table in tables:
            table.dumped = Checksum()
        with closing(open_script()) as script:
            for target, blocks in copy_blocks(script):
                if found := by_target.get(target):
                    with self._skip_on_error(found.label):
                        self._parse_rows(found, target, blocks)

    def _parse_rows(self, table: _Table, target: CopyTarget, blocks: Iterable[bytes]) -> None:
        """Hash rows by passing them through a temporary table, which holds one block at a time."""
        wire = self._wire
        wire.query(b"BEGIN READ WRITE")
        wire.query(
            b"CREATE TABLE %s AS SELECT %s FROM ONLY %s WITH NO DATA" % (SCRATCH, table.columns, table.quoted)
        )
        for block in blocks:
            wire.query(b"COPY %s FROM STDIN" % _with_columns(SCRATCH, target.columns))
            wire.copy(block)
            wire.end_copy()
            self._hash_table(SCRATCH, b"", table.dumped)
            wire.query(b"TRUNCATE " + SCRATCH)
        wire.query(b"ROLLBACK")

    def _compare_large_objects(self) -> None:
        dumped, restored = self._dumped.large_objects, defaultdict[int, Checksum](Checksum)
        for block in self._wire.copy_out(LARGE_OBJECTS.encode(), BLOCK_BYTES):
            for line in block.splitlines(keepends=True):
                oid = int(line.partition(b"\t")[0])
                restored[oid if oid in dumped else OTHER_OBJECTS].add(line)
        for oid, checksum in dumped.items():
            if restored.get(oid) == checksum:
                continue
            if oid == OTHER_OBJECTS:
                name, problem = "", "an object that is not listed by name differs"
            else:
                name, problem = str(oid), "it differs" if oid in restored else MISSING
            self._result.differences.append(Difference(LARGE_OBJECT, name, problem))

    @contextmanager
    def _skip_on_error(self, label: str) -> Iterator[None]:
        self._check()
        try:
            yield
        except psycopg.Error as error:
            self._check()
            if self._wire.lost:
                raise
            self._result.unread[label] = public_reason(error)
            if self._wire.in_transaction:
                self._wire.query(b"ROLLBACK")


def _with_columns(table: bytes, columns: bytes) -> bytes:
    return b"%s (%s)" % (table, columns) if columns else table


def _describe_difference(dumped: Checksum, restored: Checksum) -> str:
    if dumped.count != restored.count:
        return f"it has {restored.count} rows, but the backup has {dumped.count}"
    return "" if dumped == restored else OTHER_CONTENTS
