"""pgbr's metadata database as a backup source, and detection of other connections that lead to it.

Its registration stores no address or password. They come from the current settings, so a new port or password
requires no change to the registration.

The database itself is recognized by an advisory lock, which only sessions in the same database see. A replica
or clone is recognized by its system identifier and OID. A user's server may respond slowly, so no connection
to the metadata database is held while waiting for it.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from typing import Protocol
from urllib.parse import quote, urlencode
from uuid import UUID

from django.conf import settings
from django.db import connection, transaction
from django.db.utils import Error

from jobs.metadata.connections import is_outage
from pgbr.postgres.client.connection.conninfo import SERVICE_ONLY, Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.connection.url import SAFE_OPTIONS, TARGET_KEYWORDS, TRUSTED_ONLY
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.postgres.introspect.server import ServerFacts

PLACEHOLDER_URL = "pgbr://own"  # A placeholder for the database's URL.
REGISTRATION_ID = UUID("70676272-0000-4000-8000-000000000000")  # The id of its only registration.


LOCK_SQL = "SELECT pg_catalog.pg_advisory_lock(%s)"
UNLOCK_SQL = "SELECT pg_catalog.pg_advisory_unlock(%s)"
TRY_LOCK_SQL = "SELECT pg_catalog.pg_try_advisory_xact_lock(%s)"
IDENTITY_SQL = """
SELECT (SELECT system_identifier::text FROM pg_catalog.pg_control_system()), oid::bigint
FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()
"""


def own_conninfo(*, trusted: bool) -> Conninfo:
    """Return the connection settings of the metadata database, bypassing any pooler.

    Raise `InvalidConninfo` unless `trusted`, which means that the registration's owner is a superuser.
    """
    if not trusted:
        raise InvalidConninfo(
            "Only a pgbr superuser can add pgbr's metadata database, because it contains every user's "
            "connections and jobs."
        )
    return Conninfo.parse(settings.DATABASE_DIRECT_URL or _url_from_settings(), trusted=True)


def _url_from_settings() -> str:
    """Return a URL with Django's connection parameters, minus a timeout too short for a dump."""
    usable = (TARGET_KEYWORDS | SAFE_OPTIONS | TRUSTED_ONLY) - {"connect_timeout", *SERVICE_ONLY}
    given = {name: value for name, value in connection.get_connection_params().items() if name in usable}
    return f"postgresql://?{urlencode(given, quote_via=quote)}"


class QueryRunner(Protocol):
    """A callable that runs a query function with a connection to the metadata database."""

    def __call__[Result](self, query: Callable[[], Result], /) -> Result: ...


def run_directly[Result](query: Callable[[], Result], /) -> Result:
    """Call a function that queries the metadata database, and leave the thread's connection open."""
    return query()


def run_and_disconnect[Result](query: Callable[[], Result], /) -> Result:
    """Call a function that queries the metadata database, then close the thread's connection.

    This is for threads that must not keep one.
    """
    try:
        return query()
    finally:
        connection.close()


def reject_own_database(conninfo: Conninfo, session: Session, facts: ServerFacts, read: QueryRunner) -> None:
    """Raise `InvalidConninfo` if an untrusted connection leads to the metadata database or a clone.

    It contains every user's data, so it may be read or copied only through a database that a superuser added.
    """
    if conninfo.trusted:
        return
    ours = read(own_identity)
    if is_own_database(session, read) or (ours is not None and ours == (facts.system_identifier, facts.oid)):
        raise InvalidConninfo(
            f'The database "{facts.dbname}" is the metadata database of pgbr, which contains the connections '
            "and jobs of every user. It can be backed up only if a pgbr superuser adds it."
        )


def is_own_database(session: Session, read: QueryRunner) -> bool:
    """Return whether `session` is connected to the metadata database.

    Raise `psycopg.Error` if the session fails.
    """
    key = secrets.randbits(62)
    session.execute(LOCK_SQL, [key])
    try:
        return not read(partial(_is_lock_free, key))
    finally:
        session.execute(UNLOCK_SQL, [key])


def _is_lock_free(key: int) -> bool:
    with connection.cursor() as cursor:
        cursor.execute(TRY_LOCK_SQL, [key])
        return bool(cursor.fetchone()[0])


def own_identity() -> tuple[str, int] | None:
    """Return the metadata database's system identifier and OID, or None if access is denied."""
    try:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(IDENTITY_SQL)
            identifier, oid = cursor.fetchone()
    except Error as error:
        if is_outage(error):  # The caller retries. Returning None would skip the replica check.
            raise
        return None
    return str(identifier), int(oid)
