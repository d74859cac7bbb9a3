"""Keep other roles out of a refresh's temporary database until the swap, and out of the previous one."""

from __future__ import annotations

from dataclasses import replace

from psycopg import sql

from jobs.runtime.interface import JobFailed
from jobs.target.create import owner_of
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.database_settings import changes, read_settings

# One message is one transaction. The two users differ if the login has a default `role`.
ADMIT_LOGIN = sql.SQL("""
REVOKE CONNECT ON DATABASE {0} FROM PUBLIC, CURRENT_USER;
GRANT CONNECT ON DATABASE {0} TO SESSION_USER;
ALTER DATABASE {0} ALLOW_CONNECTIONS true
""")
CHANGE_OWNER = sql.SQL("ALTER DATABASE {} OWNER TO {}")
ALLOW_CONNECTIONS = sql.SQL("ALTER DATABASE {} ALLOW_CONNECTIONS {}")


def admit_own_role(session: Session, name: str) -> None:
    """Open a database that was created without connections to the session's login only."""
    session.execute(ADMIT_LOGIN.format(sql.Identifier(name)))


def copy_access(session: Session, target: str, name: str) -> None:
    """Give the database `name` the owner and grants of `target`, and close `target`.

    The owner becomes the grantor of all. Call this in the transaction that swaps them.
    """
    session.execute(CHANGE_OWNER.format(sql.Identifier(name), sql.Identifier(owner_of(session, target))))
    wanted, actual = read_settings(session, target), read_settings(session, name)
    if wanted is None or actual is None:
        raise JobFailed(f'The database "{target}" was dropped or renamed while the job was running.')
    for change in changes(actual, replace(actual, grants=wanted.grants), name):
        session.execute(change.sql.encode(), prepare=False)
    switch_connections(session, target, name)


def switch_connections(session: Session, outgoing: str, incoming: str) -> None:
    """Close the database that a swap sets aside, which may have unscrubbed values, and open the other."""
    allow_connections(session, outgoing, allowed=False)
    allow_connections(session, incoming, allowed=True)


def allow_connections(session: Session, name: str, *, allowed: bool) -> None:
    session.execute(ALLOW_CONNECTIONS.format(sql.Identifier(name), allowed))
