"""Is it the database that pgbr itself runs on, however its address is spelt?

Told by a lock, which sessions of one database see and no others; a replica or clone of it by what its server
says of itself. A user's server may take its time: no connection of ours is held meanwhile.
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
    """Calls what asks our own database, with a connection to it at hand."""

    def __call__(self, question: Callable[[], Result], /) -> Result: ...


def directly(question: Callable[[], Result], /) -> Result:
    """For threads that have a connection of their own."""
    return question()


def briefly(question: Callable[[], Result], /) -> Result:
    """For threads that are to have none."""
    try:
        return question()
    finally:
        connection.close()


def refuse_own(conninfo: Conninfo, session: Session, facts: ServerFacts, read: Read) -> None:
    """What is in it is every account's: read and copied only by the registration of a superuser. Raises
    `InvalidConninfo`."""
    if conninfo.trusted:
        return
    ours = read(identity)
    if is_own(session, read) or (ours is not None and ours == (facts.system_identifier, facts.oid)):
        raise InvalidConninfo(
            f'The database "{facts.dbname}" is the one that pgbr itself runs on, with the connections and '
            "jobs of every account. Only what a superuser has registered may be backed up from there."
        )


def is_own(session: Session, read: Read) -> bool:
    """`session` is in the database in question. Raises `psycopg.Error` when that breaks."""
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
    """System identifier and oid; None where our login may not ask."""
    try:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(OURS)
            identifier, oid = cursor.fetchone()
    except Error as error:
        if is_outage(error):  # The caller retries. Returning None would skip the replica check.
            raise
        return None
    return str(identifier), int(oid)
