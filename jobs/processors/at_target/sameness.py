"""Detect whether two connections lead to the same database, even if their addresses differ.

The system identifier and the OID identify a database, except that a server cloned from a disk snapshot shares
both with the original. Clones are told apart with an advisory lock, which only sessions on the same server
can see.
"""

from __future__ import annotations

import secrets
from pathlib import Path

import psycopg

from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed
from jobs.pgtools.hints import login_message
from jobs.pgtools.limit import Limit
from jobs.pgtools.mask import mask
from jobs.pgtools.server import system_identifier
from jobs.processors.at_target.lock import EXISTS, Hold
from jobs.processors.at_target.sessions import Session
from jobs.processors.base import JobFailed
from jobs.processors.source import Source

TAKE = "SELECT pg_catalog.pg_advisory_lock(%s)"
TRY = "SELECT pg_catalog.pg_try_advisory_lock(%s)"
RELEASE = "SELECT pg_catalog.pg_advisory_unlock(%s)"
LOOK_SECONDS, LOGIN_SECONDS = 20.0, 10


def is_same(source: Source, target: Session | None, folder: Path) -> bool:
    """Return whether the source is the database of the `target` session, or a replica of it.

    `target` is None if the target database does not exist.
    """
    if target is None:
        return False
    identifier = system_identifier(target)
    if identifier and source.facts.system_identifier:
        row = target.execute(EXISTS, [target.info.dbname]).fetchone()
        if row is None or (identifier, row[0]) != (source.facts.system_identifier, source.facts.oid):
            return False
    return (source.facts.in_recovery and bool(identifier)) or meets(source.conninfo, target, folder)


def meets(conninfo: Conninfo, session: Session, folder: Path) -> bool:
    """Return whether `conninfo` leads to the database that `session` is connected to.

    Raises `ConnectionFailed` if the server is unreachable, returns an error or does not respond within
    LOOK_SECONDS.
    """
    key = secrets.randbits(62)
    beside = folder / "other"  # The two connections must not share a password file.
    beside.mkdir(exist_ok=True)
    name = session.info.parameter_status("application_name") or "pgbr"
    try:
        with Limit(LOOK_SECONDS) as limit, conninfo.impatient(LOGIN_SECONDS).connect(beside, name) as other:
            limit.watch(other)
            other.execute(TAKE, [key])
            return not try_lock(session, key)
    except psycopg.Error as error:
        if session.broken:
            raise
        reason = login_message(mask(str(error), conninfo.secrets))
    raise ConnectionFailed(f"{conninfo.host_label} was asked which database it is, and failed: {reason}")


def try_lock(session: Session, key: int) -> bool:
    """Return whether an advisory lock is free, without keeping it."""
    row = session.execute(TRY, [key]).fetchone()
    free = bool(row and row[0])
    if free:
        session.execute(RELEASE, [key])
    return free


def require_another(source: Source, hold: Hold) -> None:
    """Raise `JobFailed` if the source and the target are the same database."""
    if is_same(source, hold.inside, hold.folder):
        raise JobFailed(
            f'Source and target are the same database, "{source.facts.dbname}" at '
            f"{hold.conninfo.host_label}. Nothing was done. To have a copy on the same server, choose "
            "another name for it."
        )
