"""Detect whether two connections lead to the same database, even if their addresses differ.

The system identifier and the OID identify a database, except that a server cloned from a disk snapshot shares
both with the original. Clones are told apart with an advisory lock, which only sessions on the same server
can see.
"""

from __future__ import annotations

import secrets
from pathlib import Path

import psycopg

from jobs.connections.metadata_database import LOCK_SQL, UNLOCK_SQL
from jobs.runtime.errors import masked_reason
from jobs.target.lock import TRY_LOCK
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.connection.tunnel import tunnel_scope
from pgbr.postgres.client.errors import ConnectionFailed

CHECK_SECONDS, LOGIN_SECONDS = 20.0, 10


def is_same_database(conninfo: Conninfo, session: Session, folder: Path) -> bool:
    """Return whether `conninfo` leads to the database that `session` is connected to.

    Raises `ConnectionFailed` if the server is unreachable, returns an error or does not respond within
    CHECK_SECONDS.
    """
    key = secrets.randbits(62)
    other_directory = folder / "other"  # The two connections must not share a password file.
    other_directory.mkdir(exist_ok=True)
    name = session.info.parameter_status("application_name") or "pgbr"
    try:
        with (
            tunnel_scope(other_directory),  # It may be another user's, which the job's errors must not name.
            SessionDeadline(CHECK_SECONDS) as limit,
            conninfo.with_connect_timeout(LOGIN_SECONDS).connect(other_directory, name) as other,
        ):
            limit.watch(other)
            other.execute(LOCK_SQL, [key])
            return not is_lock_free(session, key)
    except psycopg.Error as error:
        if session.broken:
            raise
        reason = masked_reason(error, conninfo.secrets)
    raise ConnectionFailed(f"Could not identify the database on {conninfo.host_label}: {reason}")


def is_lock_free(session: Session, key: int) -> bool:
    """Return whether an advisory lock is free, without keeping it."""
    row = session.execute(TRY_LOCK, [key]).fetchone()
    free = bool(row and row[0])
    if free:
        session.execute(UNLOCK_SQL, [key])
    return free
