"""Detection of connections to pgbr's metadata database, however its address is written.

The database itself is recognized by an advisory lock, which only sessions in the same database see. A replica
or clone is recognized by its system identifier and OID. A user's server may respond slowly, so no connection
to the metadata database is held while waiting for it.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from typing import Protocol, TypeVar

from django.db import connection, transaction
from django.db.utils import Error

from jobs.pgtools.asking import Session
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import InvalidConninfo
from jobs.pgtools.server import ServerFacts
from jobs.queue.connections import is_outage

Result = TypeVar("Result")

TAKE = "SELECT pg_catalog.pg_advisory_lock(%s)"
RELEASE = "SELECT pg_catalog.pg_advisory_unlock(%s)"
IS_FREE = "SELECT pg_catalog.pg_try_advisory_xact_lock(%s)"
OURS = """
SELECT (SELECT system_identifier::text FROM pg_catalog.pg_control_system()), oid::bigint
FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()
"""


class Read(Protocol):
    """A callable that runs a query function with a connection to the metadata database."""

    def __call__(self, question: Callable[[], Result], /) -> Result: ...


def directly(question: Callable[[], Result], /) -> Result:
    """Call `question` in a thread that has its own connection."""
    return question()


def briefly(question: Callable[[], Result], /) -> Result:
    """Call `question` and then close the connection, for threads that must not keep one."""
    try:
        return question()
    finally:
        connection.close()


def refuse_own(conninfo: Conninfo, session: Session, facts: ServerFacts, read: Read) -> None:
    """Raise `InvalidConninfo` if an untrusted connection leads to the metadata database or a clone.

    It contains every user's data, so it may be read or copied only through a database that a superuser added.
    """
    if conninfo.trusted:
        return
    ours = read(identity)
    if is_own(session, read) or (ours is not None and ours == (facts.system_identifier, facts.oid)):
        raise InvalidConninfo(
            f'The database "{facts.dbname}" is the one that pgbr itself runs on, with the connections and '
            "jobs of every account. Only what a superuser has registered may be backed up from there."
        )


def is_own(session: Session, read: Read) -> bool:
    """Return whether `session` is connected to the metadata database.

    Raise `psycopg.Error` if the session fails.
    """
    key = secrets.randbits(62)
    session.execute(TAKE, [key])
    try:
        return not read(partial(_is_free, key))
    finally:
        session.execute(RELEASE, [key])


def _is_free(key: int) -> bool:
    with connection.cursor() as cursor:
        cursor.execute(IS_FREE, [key])
        return bool(cursor.fetchone()[0])


def identity() -> tuple[str, int] | None:
    """Return the metadata database's system identifier and OID, or None if access is denied."""
    try:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(OURS)
            identifier, oid = cursor.fetchone()
    except Error as error:
        if is_outage(error):  # The caller retries. Returning None would skip the replica check.
            raise
        return None
    return str(identifier), int(oid)
