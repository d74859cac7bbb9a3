"""The physical replication slot that makes a server keep its WAL until pgbr has stored it.

The functions take an ordinary connection whose role has the REPLICATION attribute, and raise `psycopg.Error`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

import psycopg

from jobs.host import scratch
from jobs.models.instance import instance_key
from jobs.pgtools.connection.conninfo import CONNECT_SECONDS, Conninfo
from jobs.pgtools.connection.deadline import SessionDeadline
from jobs.pgtools.connection.session import Session, clear_search_path
from jobs.pgtools.errors import ConnectionFailed, QueryFailed
from jobs.pgtools.wal.lsn import format_lsn, parse_lsn
from jobs.processors.errors import masked_reason

NAME_PREFIX = "pgbr_"
SESSION_SECONDS = 30.0

CREATE = "SELECT pg_catalog.pg_create_physical_replication_slot(%s, true)"
STATE = """
SELECT restart_lsn::text, wal_status, (
    CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn()
    ELSE pg_catalog.pg_current_wal_flush_lsn() END)::text
FROM pg_catalog.pg_replication_slots WHERE slot_name = %s
"""
ADVANCE = """
SELECT pg_catalog.pg_replication_slot_advance(slot_name, %(lsn)s::pg_lsn) IS NULL
FROM pg_catalog.pg_replication_slots WHERE slot_name = %(name)s AND restart_lsn < %(lsn)s::pg_lsn
"""
DROP = "SELECT pg_catalog.pg_drop_replication_slot(%s)"


@dataclass(frozen=True)
class SlotState:
    """The state of an existing slot.

    - `restart_lsn`: the oldest position that it retains, or None if the server has invalidated it.
    - `wal_status`: "reserved", "extended", "unreserved" or "lost".
    - `current_lsn`: the end of the server's flushed WAL.
    """

    restart_lsn: int | None
    wal_status: str
    current_lsn: int

    @property
    def is_lost(self) -> bool:
        return self.restart_lsn is None or self.wal_status == "lost"

    @property
    def retained_bytes(self) -> int:
        return 0 if self.restart_lsn is None or self.is_lost else max(self.current_lsn - self.restart_lsn, 0)


def name_for(server_id: UUID) -> str:
    """Return a server's slot name, which no other pgbr instance on the same source uses."""
    return f"{NAME_PREFIX}{instance_key().hex[:8]}_{server_id.hex[:8]}"


def is_permanent_name(name: str) -> bool:
    """Return whether `name_for` made this name, in any pgbr instance."""
    return re.fullmatch(rf"{NAME_PREFIX}[0-9a-f]{{8}}_[0-9a-f]{{8}}", name) is not None


def connect(conninfo: Conninfo, folder: Path, application_name: str) -> Session:
    """Connect to a server for work that concerns no particular database. Raise `ConnectionFailed`.

    This prefers the database "postgres". A session in the registered database would block DROP DATABASE and
    restores into it, and PITR must go on after that database was dropped.
    """
    with suppress(ConnectionFailed):
        if conninfo.dbname != "postgres":
            return conninfo.replace_database("postgres").connect(folder, application_name)
    return conninfo.connect(folder, application_name)


@contextmanager
def session(
    conninfo: Conninfo, seconds: float = SESSION_SECONDS, kept: Path | None = None
) -> Iterator[Session]:
    """Yield a connection from `connect` that is cut off after `seconds`.

    All failures, including those of the block's queries, are raised as `PgToolsError` without secrets.
    `kept` is a temporary directory to use instead of a new one, so that sessions share its SSH tunnel.
    """
    with SessionDeadline(seconds) as limit:
        try:
            with (
                nullcontext(kept) if kept else scratch.temporary_folder("session") as folder,
                connect(conninfo.with_connect_timeout(CONNECT_SECONDS // 2), folder, "pgbr") as conn,
            ):
                limit.watch(conn)
                clear_search_path(conn)
                yield conn
                return
        except psycopg.Error as error:
            reason = limit.reason or masked_reason(error, conninfo.secrets)
        except OSError as error:
            raise ConnectionFailed(scratch.error_message(error)) from error
    raise QueryFailed(f"A query on {conninfo.host_label} failed: {reason}")


def create(conn: Session, name: str) -> bool:
    """Create a slot that retains WAL from the last checkpoint on. Return False if it already exists."""
    try:
        conn.execute(CREATE, [name])
    except psycopg.errors.DuplicateObject:
        return False
    return True


def state(conn: Session, name: str) -> SlotState | None:
    """Return a slot's state, or None if it does not exist."""
    row = conn.execute(STATE, [name]).fetchone()
    if row is None:
        return None
    restart, status, current = row
    return SlotState(parse_lsn(restart) if restart else None, status or "", parse_lsn(current))


def advance(conn: Session, name: str, lsn: int) -> None:
    """Let the server remove the WAL before `lsn`. Do nothing if the slot is missing or already past it."""
    conn.execute(ADVANCE, {"name": name, "lsn": format_lsn(lsn)})


def drop(conn: Session, name: str) -> bool:
    """Drop a slot. Return False if it did not exist."""
    try:
        conn.execute(DROP, [name])
    except psycopg.errors.UndefinedObject:
        return False
    return True


def drop_sql(name: str) -> str:
    """Return the statement with which a user can drop a slot."""
    quoted = name.replace("'", "''")
    return f"SELECT pg_drop_replication_slot('{quoted}');"
