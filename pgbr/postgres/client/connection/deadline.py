"""Client-side time and size limits for sessions on a server that hangs or sends endless data.

libpq waits for a result as long as the TCP connection is alive, and buffers all of it until it is complete.
statement_timeout does not help, because it relies on the server to enforce it.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
import threading
import time
from contextlib import suppress
from typing import Any, Self

import psycopg

# The limit per watched session. Normal results have kilobytes, or a few megabytes with hundreds of thousands
# of tables.
MAX_RECEIVED_BYTES = 256 << 20
POLL_SECONDS = 0.2
STUCK_HINT = "The server, or a proxy in front of it, may be stuck."
# The socket option, the buffer size and the offset of tcpi_bytes_received, from linux/tcp.h.
TCP_INFO, TCP_INFO_BYTES, BYTES_RECEIVED_OFFSET = 11, 192, 128


def disconnect_session(session: psycopg.Connection[Any]) -> None:
    """Shut down a session's socket, so that another thread waiting on it gets a psycopg error."""
    with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(session.fileno())) as connected:
        _abort(connected)


def _abort(connected: socket.socket) -> None:
    """Shut down a socket, and make closing it send a reset.

    A server that is blocked in sending does not see an orderly close, and would keep its session for minutes.
    """
    connected.shutdown(socket.SHUT_RDWR)
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class SessionDeadline:
    """A context manager that disconnects watched sessions when a time or size limit is exceeded.

    The limits are `seconds` in total and `MAX_RECEIVED_BYTES` received per session. The sockets are shut
    down, which is safe while another thread reads from them. That thread gets a psycopg error.
    """

    def __init__(self, seconds: float) -> None:
        self.reason = ""  # why the sessions were disconnected
        self._seconds = seconds
        self._until = time.monotonic() + seconds
        self._lock = threading.Lock()
        self._sockets: dict[socket.socket, int] = {}  # bytes received before watching began
        self._exited = threading.Event()
        self._thread = threading.Thread(target=self._monitor, name="limit", daemon=True)

    def watch(self, session: psycopg.Connection[Any]) -> None:
        with self._lock:
            duplicate = socket.socket(fileno=os.dup(session.fileno()))
            self._sockets[duplicate] = bytes_received(duplicate)
            if self.reason:
                self._disconnect_all()

    @property
    def exceeded(self) -> bool:
        return self.reason != ""

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._exited.set()
        self._thread.join()
        for duplicate in self._sockets:
            duplicate.close()
        self._sockets.clear()

    def _monitor(self) -> None:
        while not self._exited.wait(min(POLL_SECONDS, max(self._until - time.monotonic(), 0))):
            with self._lock:
                if any(
                    bytes_received(one) - before > MAX_RECEIVED_BYTES for one, before in self._sockets.items()
                ):
                    self.reason = (
                        f"the responses are larger than {MAX_RECEIVED_BYTES >> 20} MB. Check that this is a "
                        "PostgreSQL server."
                    )
                elif time.monotonic() >= self._until:
                    self.reason = f"it did not finish within {self._seconds:.0f} s. {STUCK_HINT}"
                if self.reason:
                    self._disconnect_all()
                    return

    def _disconnect_all(self) -> None:
        for duplicate in self._sockets:
            with suppress(OSError):
                _abort(duplicate)


def bytes_received(connected: socket.socket) -> int:
    """Return the number of bytes received on a socket, or 0 if the system does not report it."""
    if sys.platform != "linux":
        return 0
    try:
        info = connected.getsockopt(socket.IPPROTO_TCP, TCP_INFO, TCP_INFO_BYTES)
        return int(struct.unpack_from("=Q", info, BYTES_RECEIVED_OFFSET)[0])
    except OSError, struct.error:  # a Unix socket, or an older kernel
        return 0
