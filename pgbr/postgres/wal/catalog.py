"""Reading the names and files of databases and tables, which most WAL records identify only by number.

DROP DATABASE and CREATE DATABASE wait five seconds for other sessions to leave the database or template. The
sessions here are shorter than that, and the server ends them if this process freezes.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.client.connection.settings import pinned_settings
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.wal.lsn import parse_lsn

APPLICATION_NAME = "pgbr names"
CONNECT_SECONDS = 2
STATEMENT_SECONDS = 2
IDLE_SECONDS = 1
SETUP = "SET statement_timeout = '{}s'; SET idle_session_timeout = '{}s'; SET search_path = ''; SET jit = off"
POSITION = """
SELECT (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
    ELSE pg_current_wal_insert_lsn() END)::text
"""
DATABASES = f"""
SELECT oid, {name_bytes("datname")},
    datallowconn AND NOT datistemplate AND datconnlimit <> -2 AND has_database_privilege(oid, 'CONNECT')
FROM pg_database
"""  # noqa: S608
SCHEMAS = f"""
SELECT oid, {name_bytes("nspname")} FROM pg_namespace WHERE nspname !~ '^pg_(toast_)?temp_'
"""  # noqa: S608
PERIOD_START = "^FOR VALUES FROM [(]''([0-9]{4}-[0-9]{2}-[0-9]{2}[0-9 :.+-]*)''"
# This locks no user table, which is why pg_get_expr is given none.
# OIDs below 16384 belong to PostgreSQL itself.
TABLES = f"""
SELECT c.oid, c.relnamespace, {name_bytes("c.relname")},
    CASE c.relpersistence WHEN 'u' THEN 'u' ELSE c.relkind::text END, c.relfilenode,
    coalesce(i.inhparent, 0),
    coalesce(substring(pg_get_expr(c.relpartbound, 0) FROM '{PERIOD_START}'), '')
FROM pg_class c LEFT JOIN pg_inherits i ON c.relispartition AND i.inhrelid = c.oid
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND c.oid >= 16384
    AND (%(all)s OR c.oid = ANY (%(oids)s::oid[]))
"""  # noqa: S608
# A dropped column loses its name, but its row has the ID of the transaction that dropped it.
COLUMNS = f"""
SELECT attrelid, array_agg({name_bytes("attname")} ORDER BY attnum),
    array_agg(CASE WHEN attisdropped THEN a.xmin::text::bigint ELSE 0 END ORDER BY attnum)
FROM pg_attribute a JOIN pg_class c ON c.oid = attrelid
WHERE attnum > 0 AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND NOT c.relispartition
    AND c.oid >= 16384 AND (%(all)s OR c.oid = ANY (%(oids)s::oid[]))
GROUP BY attrelid
"""  # noqa: S608
SIZES = """
SELECT oid, reltuples, pg_stat_get_live_tuples(oid), pg_stat_get_dead_tuples(oid),
    pg_stat_get_tuples_inserted(oid) - pg_stat_get_tuples_deleted(oid)
FROM pg_class WHERE (%(all)s OR oid = ANY (%(oids)s::oid[])) AND relkind = 'r'
"""


class DatabaseRow(NamedTuple):
    name: str
    is_readable: bool


class TableRow(NamedTuple):
    """`kind` is "r" (ordinary), "p" (partitioned) or "u" (unlogged). Only partitions have parents.

    `period_start` is the lower bound of a partition by date or time, in ISO format.
    """

    schema_oid: int
    name: str
    kind: str
    file: int
    parent_oid: int
    period_start: str = ""


class CatalogColumn(NamedTuple):
    """`dropped_by` is the ID of the transaction or savepoint that dropped it, or 0."""

    name: str
    dropped_by: int


class TableSize(NamedTuple):
    """A table's rows according to the planner (-1 if unknown) and to the cumulative statistics."""

    planned: float
    live: int
    dead: int


@dataclass(frozen=True)
class Catalog:
    """A catalog snapshot, by OID. Missing objects were dropped before `lsn`.

    Partitions have no `columns`. `growth` has each table's inserts less its deletes, which survive TRUNCATE.
    """

    databases: dict[int, DatabaseRow]
    schemas: dict[int, str]
    tables: dict[int, TableRow]
    lsn: int
    columns: dict[int, list[CatalogColumn]] = field(default_factory=dict)
    sizes: dict[int, TableSize] = field(default_factory=dict)
    growth: dict[int, int] = field(default_factory=dict)


def read_catalog(conninfo: Conninfo, folder: Path, oids: Collection[int] | None) -> Catalog:
    """Read the server's databases, and this database's schemas and tables with these OIDs, or all of them.

    Raise `PgToolsError`.
    """
    with SessionDeadline(CONNECT_SECONDS + STATEMENT_SECONDS) as limit:
        try:
            with conninfo.with_connect_timeout(CONNECT_SECONDS).connect(folder, APPLICATION_NAME) as conn:
                limit.watch(conn)
                rows = _fetch(conn, oids)
        except psycopg.Error as error:
            raise QueryFailed(
                f'Cannot read the names in "{conninfo.dbname}": {limit.reason or error}'
            ) from None
    databases, schemas, tables, columns, sizes, ((lsn,),) = rows
    counts = sizes.fetchall()
    return Catalog(
        {oid: DatabaseRow(decode_name(name), bool(readable)) for oid, name, readable in databases},
        {oid: decode_name(name) for oid, name in schemas},
        {oid: TableRow(schema, decode_name(name), *rest) for oid, schema, name, *rest in tables},
        parse_lsn(lsn),
        {oid: _columns(names, xids) for oid, names, xids in columns},
        {oid: TableSize(*rest) for oid, *rest, _ in counts},
        {oid: growth for oid, *_, growth in counts},
    )


def _columns(names: list[bytes], xids: list[int]) -> list[CatalogColumn]:
    return [CatalogColumn(decode_name(name), xid) for name, xid in zip(names, xids, strict=True)]


def _fetch(conn: Session, oids: Collection[int] | None) -> list[psycopg.Cursor[Any]]:
    """Return cursors that hold their results, so that the session can end before the rows are converted."""
    pinned = pinned_settings(conn.info.server_version, role="none")
    conn.execute(f"{pinned}; {SETUP.format(STATEMENT_SECONDS, IDLE_SECONDS)}")
    selection = {"all": oids is None, "oids": list(oids or ())}
    return [
        conn.execute(DATABASES),
        conn.execute(SCHEMAS),
        conn.execute(TABLES, selection),
        conn.execute(COLUMNS, selection),
        conn.execute(SIZES, selection),
        conn.execute(POSITION),
    ]
