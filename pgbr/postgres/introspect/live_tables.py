"""List the tables of a running database and find the empty ones."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import dataclass

from pgbr.postgres.client.connection.session import (
    Session,
    allow_any_names,
    decode_name,
    name_bytes,
    read_only_transaction,
    read_rows,
)
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.fingerprint.batch import RowQuery, run_queries
from pgbr.postgres.fingerprint.row_hashes import encode_name

PROBE_SECONDS = 10.0
PROBE_TIMEOUT = "SET LOCAL statement_timeout = '5s'"
IDENTIFIER = "quote_ident(n.nspname) || '.' || quote_ident(c.relname)"
TABLES = f"""
    SELECT {name_bytes("n.nspname")}, {name_bytes("c.relname")}, c.oid::bigint, c.relkind = 'p',
        COALESCE((SELECT i.inhparent::bigint FROM pg_inherits i
            WHERE c.relispartition AND i.inhrelid = c.oid), 0),
        COALESCE((SELECT e.extname::text FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
            WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e' LIMIT 1), ''),
        has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
            AND NOT row_security_active(c.oid),
        {name_bytes(IDENTIFIER)}
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p') AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'
    AND {is_not_undo("c.relname")}
"""  # noqa: S608


@dataclass(frozen=True)
class LiveTable:
    """A table in a running database, with a query that checks whether it has rows.

    `ancestors` are the partitioned tables that this table is a partition of, nearest first. `extension` is
    the extension that it belongs to, or "". `probe` is the query.
    """

    key: RelationKey
    partitioned: bool
    ancestors: tuple[RelationKey, ...]
    extension: str
    probe: bytes


def list_tables(session: Session) -> dict[RelationKey, LiveTable]:
    """Return the tables of the session's database without locking any. Raises `QueryFailed`."""
    rows = read_rows(session, TABLES)
    keys = {oid: (decode_name(schema), decode_name(name)) for schema, name, oid, *_ in rows}
    parents = {oid: parent for _, _, oid, _, parent, *_ in rows}
    tables = {}
    for _, _, oid, partitioned, parent, extension, readable, identifier in rows:
        ancestors: list[RelationKey] = []
        ancestor = parent
        while ancestor in keys and keys[ancestor] not in ancestors:
            ancestors.append(keys[ancestor])
            ancestor = parents[ancestor]
        probe = (
            b"SELECT EXISTS (SELECT FROM ONLY %s)" % encode_name(identifier)
            if readable
            else b"SELECT pg_relation_size(%d) > 0" % oid
        )
        tables[keys[oid]] = LiveTable(keys[oid], partitioned, tuple(ancestors), decode_name(extension), probe)
    return tables


def has_rows(session: Session, tables: Iterable[LiveTable]) -> dict[RelationKey, bool | None]:
    """Map each table to whether it has rows, or to None if it is locked or the time limit passed.

    Rows of child tables do not count, and partitioned tables are skipped. Raise `QueryFailed` on a database
    error.
    """
    probed = [table for table in tables if not table.partitioned]
    queries = [RowQuery(str(number), table.probe) for number, table in enumerate(probed)]
    deadline = time.monotonic() + PROBE_SECONDS
    with read_only_transaction(session, lock_seconds=1):
        session.execute(PROBE_TIMEOUT)
        allow_any_names(session)
        return {
            probed[int(number)].key: bool(row[0]) if isinstance(row, tuple) and row else None
            for number, row in run_queries(session, queries, lambda: time.monotonic() > deadline)
        }
