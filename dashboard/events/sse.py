"""The response body that sends a mailbox's events as Server-Sent Events.

A stream ends when the browser disconnects, when it reaches its maximum age, when the process stops, or
when its API token is no longer valid.
"""

from __future__ import annotations

import json
import random
import socket
import time
from collections.abc import Iterator
from contextlib import suppress

from django.conf import settings
from django.db import connections

from dashboard.events.hub import Hub
from dashboard.events.mailbox import Mailbox, StreamMessage
from dashboard.events.token_filter import TokenFilter
from dashboard.server.pool import leave_pool

# After this time the browser must reconnect, which checks its session again. The time varies by 10% so that
# streams that started together do not end together.
MAX_STREAM_SECONDS = 900.0
RETRY_SECONDS = 2.0  # The browser waits between one and two times this long before reconnecting.
SEND_TIMEOUT_SECONDS = 10.0  # A client that does not read for this long is disconnected.
CLOSE_TIMEOUT_SECONDS = 1.0
SEND_BUFFER = 65536
KEEP_ALIVE = b":\n\n"


class EventStream:
    """The HTTP response body that sends job events to one browser as Server-Sent Events.

    The same thread must iterate over it and close it.
    """

    def __init__(
        self, hub: Hub, box: Mailbox, sock: socket.socket | None, limits: TokenFilter | None = None
    ) -> None:
        self._limits = limits
        self._hub = hub
        self._box = box
        self._sock = sock
        self._closed = False

    def __iter__(self) -> Iterator[bytes]:
        close_db_connections()  # Done here because middleware may have used a connection after the view.
        leave_pool()
        if self._sock is not None:
            _set_send_timeouts(self._sock)
        # The jitter spreads out reconnects. It does not need to be unpredictable.
        pause = RETRY_SECONDS * random.uniform(1000, 2000)  # noqa: S311  # nosec B311
        yield f"retry: {pause:.0f}\n\n".encode()
        end = time.monotonic() + MAX_STREAM_SECONDS * random.uniform(0.9, 1.1)  # noqa: S311  # nosec B311
        if self._limits is not None:
            end = min(end, time.monotonic() + self._limits.seconds_left())
        while (left := end - time.monotonic()) > 0:
            messages = self._take(min(left, settings.SSE_PING_SECONDS))
            if messages is None:
                return
            yield b"".join(map(encode_message, messages)) or KEEP_ALIVE

    def _take(self, seconds: float) -> list[StreamMessage] | None:
        """Return the next messages like `Mailbox.take`. Hidden ones do not end the wait."""
        if self._limits is None:
            return self._box.take(seconds)
        end = time.monotonic() + seconds
        while (messages := self._box.take(end - time.monotonic())) is not None:
            allowed = self._limits.apply(messages)
            close_db_connections()
            if allowed != [] or time.monotonic() >= end:
                return allowed
        return None

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._hub.unsubscribe(self._box, self._sock)
            if self._sock is not None:
                _close_gracefully(self._sock)


def encode_message(message: StreamMessage) -> bytes:
    if message.event is None:
        return f"id: {message.token}\nevent: refresh\ndata: {{}}\n\n".encode()
    data = message.event._asdict()
    if not message.event.unfinished:
        del data["unfinished"]
    return f"id: {message.token}\ndata: {json.dumps(data)}\n\n".encode()


def close_db_connections() -> None:
    """Close this thread's database connections, so that a long response does not hold one."""
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block:
            connection.close()


def _set_send_timeouts(sock: socket.socket) -> None:
    sock.settimeout(SEND_TIMEOUT_SECONDS)
    with suppress(OSError):
        # A smaller send buffer reveals sooner that a client has stopped reading.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER)
    if hasattr(socket, "TCP_USER_TIMEOUT") and sock.family in (socket.AF_INET, socket.AF_INET6):
        milliseconds = int(1000 * (settings.SSE_PING_SECONDS + SEND_TIMEOUT_SECONDS))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, milliseconds)


def _close_gracefully(sock: socket.socket) -> None:
    """Shut down the socket and wait for the peer to close it.

    Gunicorn would otherwise do this in its main thread, one client at a time.
    """
    deadline = time.monotonic() + CLOSE_TIMEOUT_SECONDS
    with suppress(OSError):
        sock.shutdown(socket.SHUT_WR)
        while (left := deadline - time.monotonic()) > 0:
            sock.settimeout(left)
            if not sock.recv(4096):
                break
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)
