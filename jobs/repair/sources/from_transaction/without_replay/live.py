"""Reading definitions and large values from the live database, without a lock that stops a writer."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psycopg

from jobs.pitr.points.scrubs import refuse_temporary_source
from jobs.repair.decoding.catalog import Catalog, Column, read_catalog, read_columns
from jobs.repair.decoding.decoder import CONTAINED_TYPES
from jobs.repair.engine.model.changes import TEXT_SETTINGS, TableChanges
from jobs.repair.sources.from_transaction import copying
from jobs.repair.sources.from_transaction.found_rows import tree_files, unlogged_tables
from jobs.repair.sources.from_transaction.logged_rows import Chunk
from jobs.repair.sources.from_transaction.selected import Selected
from jobs.repair.sources.from_transaction.without_replay import NeedsReplay
from jobs.repair.sources.from_transaction.without_replay.sequence_positions import (
    LiveSequence,
    read_sequences,
)
from jobs.runtime.control import JobControl
from jobs.target.sessions import cancel_statement
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.postgres.wal.walker import split_file_key

# ruff: noqa: S608  the queries are built from constants, and from a name that the server has quoted

APPLICATION_NAME = "pgbr repair"
VALUES_PER_QUERY = 1000
# OIDs below 16384 belong to PostgreSQL itself, and 2 is that of the access method "heap".
WRITTEN_FILES = f"""
SELECT c.relkind = 't', file, c.oid, coalesce(pg_partition_root(c.oid)::oid, c.oid), c.relfilenode,
    coalesce(toast.relfilenode, 0)
FROM pg_database d, pg_class c LEFT JOIN pg_class toast ON toast.oid = c.reltoastrelid,
    concat(d.oid, '/', c.relfilenode) AS file
WHERE datname = current_database() AND file = ANY (%s) AND c.oid >= 16384 AND c.relkind IN ('r', 't')
    AND c.relam = 2 AND c.relpersistence = 'p' AND {is_not_undo("c.relname")}
ORDER BY 4, 3
"""
COLUMN_TYPES = """
SELECT DISTINCT atttypid FROM pg_attribute WHERE attrelid = ANY (%s::oid[]) AND attnum > 0
"""
# A frozen row keeps its xmin, which seems to be in the future once the IDs have wrapped around.
DEFINERS = """
WITH types AS (
    SELECT oid, xmin, typnamespace, typrelid FROM pg_type WHERE oid = ANY (%(types)s::oid[])
), classes AS (
    SELECT oid, xmin, relnamespace FROM pg_class WHERE oid IN (
        SELECT unnest(%(classes)s::oid[]) UNION SELECT pg_partition_ancestors(unnest(%(classes)s::oid[]))
        UNION SELECT typrelid FROM types)
)
SELECT xmin::text::bigint, min(name) FROM (
    SELECT xmin, oid::regclass::text AS name FROM classes WHERE oid <> ALL (%(new)s::oid[])
    UNION ALL SELECT xmin, oid::regtype::text FROM types
    UNION ALL SELECT xmin, attrelid::regclass::text FROM pg_attribute
        WHERE attrelid IN (SELECT oid FROM classes) AND attrelid <> ALL (%(new)s::oid[])
    UNION ALL SELECT xmin, enumtypid::regtype::text FROM pg_enum WHERE enumtypid IN (SELECT oid FROM types)
    UNION ALL SELECT xmin, 'the schema ' || nspname FROM pg_namespace
        WHERE oid IN (SELECT relnamespace FROM classes UNION SELECT typnamespace FROM types)
    UNION ALL SELECT xmin, 'the database' FROM pg_database WHERE datname = current_database()
) AS found WHERE age(xmin) BETWEEN 1 AND 2147483646 GROUP BY 1
"""
SIZE = "SELECT coalesce(sum(pg_total_relation_size(oid)), 0) FROM unnest(%s::oid[]) AS oid"
TOAST_TABLE = """
SELECT oid::regclass::text, has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT')
FROM pg_class WHERE relkind = 't' AND relfilenode = %s::oid
"""
# A value never changes in place. But once it is gone, a later one can get its ID.
CHUNKS = """
SELECT chunk_id, chunk_seq, chunk_data FROM {}
WHERE chunk_id = ANY (%s::oid[]) AND age(xmin) NOT BETWEEN 0 AND age(%s::text::xid)
"""


class Leaf(NamedTuple):
    """A table or partition that was written to. `file` is as in a step, and `root` is its tree's OID."""

    file: str
    oid: int
    root: int
    filenode: int
    toast_filenode: int


@dataclass(frozen=True)
class Definitions:
    """One snapshot of the live catalog. `tables` are the roots, and `columns` those of each leaf, by OID.

    `definers` has the transactions that last changed any of this, each with the name of one such object.
    It leaves out the tables that `Selected.new_tables` has already proven.
    """

    catalog: Catalog
    leaves: list[Leaf]
    tables: dict[int, TableChanges]
    columns: dict[int, list[Column]]
    type_oids: list[int]
    sequences: list[LiveSequence]
    definers: dict[int, str]
    unlogged: list[str]
    tree_files: dict[int, int]


@dataclass(frozen=True)
class LiveDatabase:
    """Connects only for each call, because reading the WAL in between can take long."""

    conninfo: Conninfo
    folder: Path
    control: JobControl

    def read_definitions(self, selected: Selected) -> Definitions:
        with self._connected() as session:
            if session.info.parameter_status("server_encoding") == "SQL_ASCII":
                raise NeedsReplay("the database has the encoding SQL_ASCII")
            refuse_temporary_source(session.info.dbname)
            session.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
            with read_only_transaction(session), session.transaction(force_rollback=True):
                session.execute(f"{TEXT_SETTINGS}; SET TimeZone = UTC")
                return _read_definitions(session, selected)

    def read_size(self, leaves: Sequence[Leaf]) -> int:
        with self._connected() as session, read_only_transaction(session):
            ((size,),) = session.execute(SIZE, [[leaf.oid for leaf in leaves]])
        return int(size)

    def read_chunks(self, before_xid: int, file: int, value_ids: Sequence[int]) -> Iterator[Chunk]:
        """Yield the chunks of large values that a TOAST table's file has had since before a transaction."""
        _, filenode = split_file_key(file)
        with self._connected() as session:
            for first in range(0, len(value_ids), VALUES_PER_QUERY):
                self.control.check()
                with read_only_transaction(session):
                    query = CHUNKS.format(_readable_toast_table(session, filenode))
                    batch = value_ids[first : first + VALUES_PER_QUERY]
                    yield from session.cursor().stream(query, [batch, before_xid], binary=True)

    @contextmanager
    def _connected(self) -> Iterator[Session]:
        with (
            self.conninfo.connect(self.folder, APPLICATION_NAME) as session,
            self.control.kill_on_stop(partial(cancel_statement, session)),
        ):
            yield session


def _read_definitions(session: Session, selected: Selected) -> Definitions:
    leaves = _read_leaves(session, selected.files)
    new_tables = selected.new_tables(session, {leaf.oid: leaf.file for leaf in leaves})
    catalog = read_catalog(session)
    tables = {}
    for root, columns in copying.stored_columns_by_table(session, [leaf.root for leaf in leaves]).items():
        tables[root] = TableChanges(catalog.names[root], columns, oid=root)
    oids = [leaf.oid for leaf in leaves]
    type_oids = _types_within(session, oids)
    sequences = read_sequences(session, list(tables))
    used = {"classes": oids + [one.oid for one in sequences], "types": type_oids}
    return Definitions(
        catalog,
        leaves,
        tables,
        read_columns(session, oids),
        type_oids,
        sequences,
        dict(session.execute(DEFINERS, used | {"new": list(new_tables)})),
        unlogged_tables(session),
        tree_files(session, list(tables)),
    )


def _read_leaves(session: Session, files: Collection[str]) -> list[Leaf]:
    found = session.execute(WRITTEN_FILES, [list(files)]).fetchall()
    if sorted(row[1] for row in found) != sorted(files):
        raise NeedsReplay(
            "the mistake changed a definition, a temporary table or a materialized view, or one of its "
            "tables has since been rewritten or dropped"
        )
    return [Leaf(*row) for is_toast, *row in found if not is_toast]


def _types_within(session: Session, tables: list[int]) -> list[int]:
    outer = [oid for (oid,) in session.execute(COLUMN_TYPES, [tables])]
    return [oid for oid, _ in session.execute(CONTAINED_TYPES, [outer])]


def _readable_toast_table(session: Session, filenode: int) -> str:
    found = session.execute(TOAST_TABLE, [filenode]).fetchall()
    if len(found) != 1:
        raise NeedsReplay("one of the tables has just been rewritten")
    ((name, is_readable),) = found
    if not is_readable:
        ((role,),) = session.execute("SELECT quote_ident(current_user)")
        raise NeedsReplay(
            "a row has an unchanged large value, which pgbr may not read from the live TOAST table. To avoid "
            f"that next time, a PostgreSQL superuser can run `GRANT pg_read_all_data TO {role}`, which lets "
            "that role read all tables of the server"
        )
    return str(name)
