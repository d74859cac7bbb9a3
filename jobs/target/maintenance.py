"""The choice of a maintenance database: one outside the target, from which to lock, create or rename it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psycopg

from jobs.target import names
from jobs.target.sessions import SessionWatcher, connect_direct
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, decode_name
from pgbr.postgres.client.errors import ConnectionFailed

PREFERRED = "postgres"
PROVIDER_DEFAULT = "defaultdb"  # on Aiven and DigitalOcean, which close "postgres" and "template1"
TEMPLATE = "template1"
MAX_CANDIDATES = 20  # pg_hba.conf may refuse each of them, which the server logs as a failed login.
# Only a role that can create databases has a use for another one. A database's settings would distort the
# facts about the server, and its owner may mind the session, so such databases come last.
CANDIDATES = r"""
SELECT pg_catalog.replace(d.datname::text, E'\\', E'\\\\')::bytea
FROM pg_catalog.pg_database d JOIN pg_catalog.pg_roles r ON r.rolname = current_user,
    LATERAL (SELECT (SELECT s.setconfig::text FROM pg_catalog.pg_db_role_setting s
        WHERE s.setdatabase = d.oid AND s.setrole = 0)) AS own (settings)
WHERE (r.rolsuper OR r.rolcreatedb) AND d.datallowconn AND NOT d.datistemplate AND d.datconnlimit <> -2
    AND pg_catalog.has_database_privilege(d.oid, 'CONNECT')
    AND COALESCE(own.settings, '') NOT LIKE '%%default_transaction_read_only%%'
ORDER BY d.datname <> %s, own.settings IS NOT NULL, d.datdba <> r.oid, d.oid LIMIT 1000
"""


def connect_maintenance(
    conninfo: Conninfo,
    target: str,
    folder: Path,
    application_name: str,
    watch: SessionWatcher,
    occupy: Callable[[Session], bool] | None = None,
) -> Session | None:
    """Open a session outside the target database, or return None if no other database accepts one.

    `watch` is called with each session before its first query. A job, whose session lasts, passes `occupy`,
    which may reject a database. It gets "template1" only as a last resort, because a session there blocks
    other clients' CREATE DATABASE. Raises `PoolerDetected`.
    """

    def connect(name: str) -> Session | None:
        with suppress(ConnectionFailed):
            return connect_direct(conninfo.replace_database(name), folder, application_name, watch)
        return None

    def enter(name: str) -> Session | None:
        session = connect(name)
        if session is None or occupy is None or occupy(session):
            return session
        session.close()
        return None

    def candidates() -> Iterator[str]:
        yield conninfo.dbname
        if occupy is None:
            yield TEMPLATE
        listing = connect(target) or connect(TEMPLATE)
        yield from _list_candidates(listing) if listing else [PROVIDER_DEFAULT]
        yield TEMPLATE

    if target != PREFERRED and (session := enter(PREFERRED)):
        return session
    tried = {target, PREFERRED}
    for name in candidates():
        if name in tried or names.is_own_name(name):
            continue
        tried.add(name)
        if session := enter(name):
            # The server accepts this role, so the first failure may have been a brief outage.
            if target != PREFERRED and (preferred := enter(PREFERRED)):
                session.close()
                return preferred
            return session
    return None


def _list_candidates(session: Session) -> list[str]:
    """Return the databases to try, and close the session."""
    with session, suppress(psycopg.Error):
        found = (decode_name(row[0]) for row in session.execute(CANDIDATES, [PROVIDER_DEFAULT]).fetchall())
        return [name for name in found if not names.is_own_name(name)][:MAX_CANDIDATES]
    return []
