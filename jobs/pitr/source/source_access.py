"""Access to a streamed server, and the errors that interrupt streaming."""

from __future__ import annotations

from jobs.connections.conninfo import conninfo_for
from jobs.errors import ServiceError
from jobs.models.pitr import PitrServer
from jobs.runtime import scratch
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.error_messages import UNREACHABLE, got_no_answer
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.servers.server_tools import ClusterError
from pgbr.postgres.wal.replication import is_physical
from pgbr.storage.base import StoreError

# Their messages are meant for users and contain no secrets.
EXPECTED_ERRORS = (ServiceError, PgToolsError, StoreError, CannotDecrypt, ClusterError, OSError)


def describe(error: Exception) -> str:
    """Return the message for one of `EXPECTED_ERRORS`."""
    return scratch.error_message(error) if isinstance(error, OSError) else str(error)


def describe_interruption(error: Exception) -> str:
    """Return the message for `PitrServer.error`, which says if the server did not answer."""
    message = describe(error)
    if got_no_answer(error) and UNREACHABLE not in message:
        return f"{UNREACHABLE} {message}"
    return message


def is_unreachable(server: PitrServer) -> bool:
    """Return whether the last attempt to stream found no server at its address."""
    return UNREACHABLE in server.error


def source_conninfo(server: PitrServer) -> Conninfo:
    if server.database is None:
        raise ServiceError(
            f"No registered database leads to this server. Add one and run `{command('pitr enable')}`."
        )
    return conninfo_for(server.database)


def start_time(conn: Session) -> str:
    """Return when the server was started, which tells it from a copy. A replication connection returns ""."""
    if is_physical(conn):
        return ""
    return str(conn.execute("SELECT extract(epoch FROM pg_postmaster_start_time())::text").fetchall()[0][0])


def check_identifier(server: PitrServer, found: str) -> None:
    """Raise `ServiceError` unless `found` is the system identifier of the server's cluster."""
    if found != server.system_identifier:
        raise ServiceError(
            f"Another PostgreSQL cluster answers at this address: its system identifier is {found}, not "
            f"{server.system_identifier}. Correct the database's URL. If the server was upgraded or rebuilt, "
            f"run `{command('pitr disable')}` and then `{command('pitr enable')}`."
        )
