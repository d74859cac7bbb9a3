"""Read a summary of a database that differs after a committed write.

Each insert or update creates a row version with a new `xmin`, and each delete removes one. A table's row
count and a sum over its `xmin`s therefore show every change, however long its transaction was open. Freezing
changes neither. Statistics cannot replace this: they are flushed late, can be off or reset, and miss DDL.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import NotRequired, TypedDict

from pgbr.postgres.client.connection.session import (
    Session,
    allow_any_names,
    decode_name,
    name_bytes,
    read_only_transaction,
    read_rows,
)
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.selected_objects import FROM, QUALIFIED_NAME, dumped_relations
from pgbr.postgres.introspect.server import system_identifier
from pgbr.util.text import quote_identifier

SCAN_SECONDS = 15.0  # No further batch starts after this long.
BATCH = 100  # Relations per transaction, each of which takes locks.

SERVER = """
SELECT oid, pg_is_in_recovery(),
    extract(epoch FROM pg_postmaster_start_time()) || ' ' || txid_current_snapshot(),
    ARRAY(SELECT subname::text FROM pg_subscription WHERE subdbid = d.oid AND subenabled
        UNION ALL SELECT slot_name::text FROM pg_replication_slots WHERE datoid = d.oid AND NOT temporary)
FROM pg_database d WHERE datname = current_database()
"""
LOCKED = """
SELECT relation FROM pg_locks WHERE locktype = 'relation'
AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""
# The size is NULL if reading it would wait for a lock. Only heap tables (access method 2) have an `xmin`.
RELATIONS = f"""
SELECT c.oid::text, {QUALIFIED_NAME}, {name_bytes("c.oid::regclass")}, c.relkind = 'S', c.relfilenode,
    CASE WHEN c.oid NOT IN ({LOCKED} AND mode = 'AccessExclusiveLock')
        THEN pg_relation_size(c.oid) END AS size,
    pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid)
        + pg_stat_get_tuples_deleted(c.oid),
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND c.relam IN (0, 2)
        AND NOT row_security_active(c.oid) AND NOT (c.relpersistence = 'u' AND pg_is_in_recovery()),
    c.oid IN ({LOCKED} AND granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
        AND virtualtransaction IN (SELECT virtualtransaction FROM pg_locks WHERE locktype = 'transactionid'))
{FROM} WHERE c.relkind IN ('r', 'S') AND {dumped_relations(DumpFlags())[0]}
    OR c.oid = 'pg_largeobject'::regclass AND EXISTS (SELECT FROM pg_largeobject_metadata)
ORDER BY size, c.oid
"""  # noqa: S608  # Only constants are interpolated.
ROW_VERSIONS = "count(*) || ' ' || COALESCE(sum(hashtextextended(xmin::text, 0)), 0)"
CATALOGS = """
SELECT relname::text FROM pg_class
WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared
    AND relname NOT IN ('pg_statistic', 'pg_statistic_ext_data', 'pg_depend', 'pg_largeobject')
    AND has_table_privilege(oid, 'SELECT')
"""
# The columns by which a catalog's rows belong to a temporary schema or relation. Those are never copied.
TEMPORARY_SCHEMAS = "SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_(toast_)?temp_'"
SCHEMA_COLUMNS = {
    "pg_namespace": "oid", "pg_class": "relnamespace", "pg_type": "typnamespace", "pg_proc": "pronamespace",
    "pg_constraint": "connamespace",
}  # fmt: skip
TEMPORARY_RELATIONS = "SELECT oid FROM pg_class WHERE relpersistence = 't'"
RELATION_COLUMNS = {
    "pg_attribute": "attrelid", "pg_attrdef": "adrelid", "pg_index": "indrelid", "pg_sequence": "seqrelid",
    "pg_rewrite": "ev_class", "pg_trigger": "tgrelid",
}  # fmt: skip
# The type of another role's session is hidden. Autovacuum has no role.
OTHER_SESSIONS = """
SELECT count(*) FROM pg_stat_activity
WHERE datname = current_database() AND usesysid IS NOT NULL AND application_name !~ '^pgbr([ /]|$)'
    AND COALESCE(backend_type, 'client backend') = 'client backend'
"""


class Relation(TypedDict):
    """A table or sequence. `content` summarizes its rows or value, and is None if they were not read."""

    name: str
    is_sequence: bool
    file: int
    size: int | None
    counter: int  # The rows written, according to the statistics.
    content: str | None


class SourceState(TypedDict):
    identity: str  # The server's system identifier and the database's OID.
    is_standby: bool
    snapshots: list[str]  # The server's transaction snapshots before and after the rest was read.
    definitions: str
    relations: dict[str, Relation]  # By OID.
    open_writes: list[str]  # The tables that uncommitted transactions have written to.
    sessions: int  # Those of other programs.
    replication: NotRequired[list[str]]  # Its enabled subscriptions and logical slots.


def read_state(session: Session, scan_bytes: int) -> SourceState:
    """Summarize a database, reading its smallest tables up to `scan_bytes` in total. Raise `QueryFailed`."""
    # Locks are read before rows, so that a transaction that commits meanwhile shows in one of them.
    ((oid, is_standby, first, replication),) = read_rows(session, SERVER, lock_seconds=1)
    rows = read_rows(session, RELATIONS, [], lock_seconds=1)
    relations: dict[str, Relation] = {}
    queries, open_writes = [], []
    for key, name, quoted, is_sequence, file, size, counter, is_readable, is_open in rows:
        relations[key] = Relation(
            name=decode_name(name),
            is_sequence=is_sequence,
            file=file,
            size=size,
            counter=counter,
            content=None,
        )
        if is_open and not is_sequence:
            open_writes.append(decode_name(name))
        if is_readable and size is not None and (is_sequence or size <= scan_bytes):
            scan_bytes -= 0 if is_sequence else size
            summary = "last_value || ' ' || is_called" if is_sequence else ROW_VERSIONS
            queries.append(f"SELECT {int(key)}, {summary} FROM ONLY ".encode() + quoted)  # noqa: S608
    _read_contents(session, queries, relations)
    definitions = _read_definitions(session)
    ((sessions,),) = read_rows(session, OTHER_SESSIONS, lock_seconds=1)
    ((_, _, last, _),) = read_rows(session, SERVER, lock_seconds=1)
    return SourceState(
        identity=f"{system_identifier(session)} {oid}",
        is_standby=is_standby,
        snapshots=[first, last],
        definitions=definitions,
        relations=relations,
        open_writes=open_writes,
        sessions=sessions,
        replication=replication,
    )


def _read_contents(session: Session, queries: list[bytes], relations: dict[str, Relation]) -> None:
    deadline = time.monotonic() + SCAN_SECONDS
    limit = f"SET LOCAL statement_timeout = '{SCAN_SECONDS:.0f}s'"
    for start in range(0, len(queries), BATCH):
        if time.monotonic() > deadline:
            return
        # A table may have been locked or dropped since it was listed.
        with suppress(QueryFailed), read_only_transaction(session, lock_seconds=1, setup=limit):
            allow_any_names(session)
            for oid, content in session.execute(b" UNION ALL ".join(queries[start : start + BATCH])):
                relations[str(oid)]["content"] = decode_name(content)


def _read_definitions(session: Session) -> str:
    permanent = {name: f"{column} NOT IN ({TEMPORARY_SCHEMAS})" for name, column in SCHEMA_COLUMNS.items()}
    permanent |= {
        name: f"{column} NOT IN ({TEMPORARY_RELATIONS})" for name, column in RELATION_COLUMNS.items()
    }
    rows = " UNION ALL ".join(
        f"SELECT xmin FROM pg_catalog.{quote_identifier(name)} WHERE {permanent.get(name, 'true')}"  # noqa: S608
        for (name,) in read_rows(session, CATALOGS, lock_seconds=1)
    )
    query = f"SELECT {ROW_VERSIONS} FROM ({rows}) AS every"  # noqa: S608
    return str(read_rows(session, query, lock_seconds=1)[0][0])
