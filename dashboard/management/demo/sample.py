"""The demo's two databases on the embedded server, owned by an unprivileged role.

Only databases owned by that role are ever dropped. Nothing else on the server is touched.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg import sql

from pgbr.embedded import server as embedded
from pgbr.embedded.home import Connection
from pgbr.postgres.client.connection.session import fetch_value

ROLE = "pgbr_demo"
SOURCE, COPY = "pgbr_demo", "pgbr_demo_copy"
SCRIPT = Path(__file__).with_name("sample.sql")
COMPLETE_COMMENT = "The sample of `make demo`, version 1"
LOCK_KEY = 0x70676272  # "pgbr" in ASCII.

COMMENT_SQL = "SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = %s"
OWNER_SQL = "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = %s"

Session = psycopg.Connection[tuple[object, ...]]


class DemoFailed(Exception):
    """The demo could not finish. The message gives the reason."""


@dataclass(frozen=True)
class DemoServer:
    """The embedded server and the password of the demo role, which is new for each run."""

    superuser: Connection
    password: str

    def role_connection(self, database: str) -> Connection:
        return Connection(self.superuser.host, self.superuser.port, ROLE, self.password, database)


@contextmanager
def prepare_server(home: Path) -> Iterator[DemoServer]:
    """Set up the demo's sample database and role on the embedded server, and yield the server.

    The role can create the database to restore into. An advisory lock allows only one demo at a time.
    """
    server = DemoServer(embedded.superuser(home), secrets.token_urlsafe(24))
    with connect(server.superuser) as session:
        if fetch_value(session, "SELECT pg_try_advisory_lock(%s)", LOCK_KEY) is not True:
            raise DemoFailed("Another demo is running on this instance. Wait for it to finish.")
        _create_role(session, server.password)
        if fetch_value(session, COMMENT_SQL, SOURCE) != COMPLETE_COMMENT:
            _create_database(session, SOURCE)
            with connect(server.role_connection(SOURCE)) as sample:
                sample.execute(SCRIPT.read_bytes())
            session.execute(_compose("COMMENT ON DATABASE {} IS {}", SOURCE, sql.Literal(COMPLETE_COMMENT)))
        _require_demo_owner(session, COPY)
        yield server


def database_exists(server: DemoServer, name: str) -> bool:
    with connect(server.superuser) as session:
        return fetch_value(session, OWNER_SQL, name) is not None


def revoke_public(server: DemoServer, name: str) -> None:
    """Revoke PUBLIC's privileges on a database, so that only its owner can connect."""
    with connect(server.superuser) as session:
        session.execute(_compose("REVOKE ALL ON DATABASE {} FROM PUBLIC", name))


def connect(connection: Connection) -> Session:
    return connection.connect(application_name="pgbr demo")


def _create_role(session: Session, password: str) -> None:
    encrypted = session.pgconn.encrypt_password(password.encode(), ROLE.encode(), b"scram-sha-256").decode()
    if fetch_value(session, "SELECT 1 FROM pg_roles WHERE rolname = %s", ROLE) is None:
        session.execute(_compose("CREATE ROLE {}", ROLE))
    alter_role = "ALTER ROLE {} LOGIN NOSUPERUSER CREATEDB NOCREATEROLE PASSWORD {}"
    session.execute(_compose(alter_role, ROLE, sql.Literal(encrypted)))


def _require_demo_owner(session: Session, name: str) -> None:
    owner = fetch_value(session, OWNER_SQL, name)
    if owner not in (None, ROLE):
        raise DemoFailed(f"Database {name} on the embedded server belongs to {owner}, so it was not changed.")


def _create_database(session: Session, name: str) -> None:
    _require_demo_owner(session, name)
    session.execute(_compose("DROP DATABASE IF EXISTS {} WITH (FORCE)", name))
    session.execute(_compose("CREATE DATABASE {} OWNER {} TEMPLATE template0", name, sql.Identifier(ROLE)))
    session.execute(_compose("REVOKE ALL ON DATABASE {} FROM PUBLIC", name))


def _compose(statement: str, name: str, *others: sql.Composable) -> sql.Composed:
    return sql.SQL(statement).format(sql.Identifier(name), *others)
