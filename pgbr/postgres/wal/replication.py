"""Commands of a physical replication connection, which belongs to no database and runs no SQL.

The functions raise `psycopg.Error`, and wait for the server without a limit, so watch the connection with a
`SessionDeadline`.
"""

from __future__ import annotations

import select
import struct
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import psycopg
from psycopg import pq, sql

from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.wal.lsn import format_lsn, parse_lsn

READ_SLOT_SINCE = 150000
SILENT_SECONDS = 60  # The longest wait within a stream.
EPOCH = datetime(2000, 1, 1, tzinfo=UTC)
# The written, flushed and applied positions, the client's clock, and a request for an immediate reply.
STATUS_UPDATE = struct.Struct("!cQQQq?")
# The server's clock in a keepalive and in a message with WAL, in microseconds since `EPOCH`.
SEND_TIME = {b"k": struct.Struct("!9xq"), b"w": struct.Struct("!17xq")}


class System(NamedTuple):
    identifier: str
    timeline: int
    flush_lsn: int


def physical(conninfo: Conninfo) -> Conninfo:
    """Return the parameters of a replication connection to the same server.

    No database's or role's settings apply to it. The timeout ends the session of a client that hangs.
    """
    options = f"{conninfo.options.get('options', '')} -c idle_session_timeout=5min".strip()
    return replace(conninfo, options={**conninfo.options, "replication": "true", "options": options})


def is_physical(conn: Session) -> bool:
    return any(option.keyword == b"replication" and option.val == b"true" for option in conn.pgconn.info)


def is_standby(conn: Session) -> bool:
    """Return whether the server of any kind of connection is a standby. This needs no round trip."""
    return conn.info.parameter_status("in_hot_standby") == "on"


def command_row(conn: Session, command: str | sql.Composed) -> list[str]:
    """Return the row of a replication command. The types of its columns vary, so it is read as raw text."""
    result = conn.execute(command.encode() if isinstance(command, str) else command).pgresult
    if result is None or not result.ntuples:
        raise psycopg.OperationalError("a replication command returned nothing")
    return [(result.get_value(0, column) or b"").decode(errors="replace") for column in range(result.nfields)]


def identify_system(conn: Session) -> System:
    identifier, timeline, lsn, _ = command_row(conn, "IDENTIFY_SYSTEM")
    return System(identifier, int(timeline), parse_lsn(lsn))


def show(conn: Session, setting: str) -> str:
    return command_row(conn, _named("SHOW {}", setting))[0]


def server_clock(conn: Session) -> datetime:
    return _report(conn, "", 0)


def create_slot(conn: Session, name: str, *, temporary: bool = False) -> None:
    """Create a slot that retains WAL from the last checkpoint on. Any later error drops a temporary one."""
    kind = "TEMPORARY PHYSICAL" if temporary else "PHYSICAL"
    conn.execute(_named(f"CREATE_REPLICATION_SLOT {{}} {kind} RESERVE_WAL", name))


def drop_slot(conn: Session, name: str) -> None:
    conn.execute(_named("DROP_REPLICATION_SLOT {}", name))


def read_slot(conn: Session, name: str, assumed_lsn: int) -> int | None:
    """Return the oldest position that a slot retains, 0 if it was invalidated, or None if it is missing.

    PostgreSQL 14 tells only whether it exists, so there the position is `assumed_lsn`.
    """
    if conn.info.server_version >= READ_SLOT_SINCE:
        kind, restart, _ = command_row(conn, _named("READ_REPLICATION_SLOT {}", name))
        return parse_lsn(restart or "0/0") if kind else None
    try:
        _report(conn, name, 0)
    except psycopg.errors.UndefinedObject:
        return None
    return assumed_lsn


def move_slot(conn: Session, name: str, lsn: int) -> bool:
    """Move a slot to `lsn`, and return whether that was safe to do.

    It takes a confirmation of that position, which the server could accept in place of a synchronous
    standby's.
    """
    standbys = show(conn, "synchronous_standby_names").lower()
    if "*" in standbys or (conn.info.parameter_status("application_name") or "").lower() in standbys:
        return False
    _report(conn, name, lsn)
    return True


def _named(command: str, name: str) -> sql.Composed:
    return sql.SQL(command).format(sql.Identifier(name))


def _report(conn: Session, slot_name: str, flushed_lsn: int) -> datetime:
    """Stream just long enough to report a position, or none with 0, and return the server's clock."""
    start = f"PHYSICAL {format_lsn(identify_system(conn).flush_lsn)}"
    through = _named("SLOT {} ", slot_name).as_string() if slot_name else ""
    pgconn = conn.pgconn
    pgconn.send_query(f"START_REPLICATION {through}{start}".encode())
    read_results(pgconn)
    pgconn.put_copy_data(STATUS_UPDATE.pack(b"r", flushed_lsn, flushed_lsn, 0, 0, True))
    reply = read_message(pgconn)
    if reply:
        pgconn.put_copy_end()
        while read_message(pgconn):
            pass
    read_results(pgconn)
    try:
        return EPOCH + timedelta(microseconds=SEND_TIME[reply[:1]].unpack_from(reply)[0])
    except KeyError, struct.error, OverflowError:
        raise psycopg.OperationalError("the server did not send its time") from None


def read_results(pgconn: pq.abc.PGconn) -> None:
    """Read until the command has ended or streams, and raise its error."""
    while (result := next_result(pgconn)) is not None and result.status == pq.ExecStatus.COMMAND_OK:
        pass


def next_result(pgconn: pq.abc.PGconn, seconds: int | None = SILENT_SECONDS) -> pq.abc.PGresult | None:
    """Return the command's next result, or None at its end. After an error, read to the end and raise it."""
    while pgconn.is_busy():
        wait_for_server(pgconn, seconds)
    result = pgconn.get_result()
    if result is not None and result.status == pq.ExecStatus.FATAL_ERROR:
        with suppress(psycopg.Error):  # The server may have closed the connection.
            read_results(pgconn)
        raise psycopg.errors.error_from_result(result)
    return result


def read_message(pgconn: pq.abc.PGconn, seconds: int | None = SILENT_SECONDS) -> bytes:
    """Return the next message of the stream, or b"" at its end."""
    while True:
        size, data = pgconn.get_copy_data(1)
        if size:
            return bytes(data) if size > 0 else b""
        wait_for_server(pgconn, seconds)


def wait_for_server(pgconn: pq.abc.PGconn, seconds: int | None) -> None:
    """Wait until something was sent or received, for at most `seconds` unless that is None."""
    poll = select.poll()
    poll.register(pgconn.socket, select.POLLIN | (select.POLLOUT if pgconn.flush() else 0))
    if not poll.poll(seconds and seconds * 1000):
        raise psycopg.OperationalError(f"the server sent nothing for {seconds} seconds")
    pgconn.consume_input()
