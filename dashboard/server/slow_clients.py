"""Timeouts and limits for slow clients, whether malicious or not.

Request headers wait in the kernel, without using a thread, until they are complete. A request body is read by
a thread, which leaves the pool if it has to wait more than briefly, so that it does not block other requests.
Both waits have a timeout, as does sending each chunk of a response.
"""

from __future__ import annotations

import errno
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from gunicorn.http.unreader import SocketUnreader
from gunicorn.workers import gthread
from gunicorn.workers.gthread import TConn

from dashboard.server.pool import has_left_pool, leave_pool

HEADER_TIMEOUT_SECONDS = 10.0  # Timeout for the request line and headers.
# Total wait for the body, extended by a second for every `MIN_BYTES_PER_SECOND` bytes.
BODY_TIMEOUT_SECONDS = 60.0
MIN_BYTES_PER_SECOND = 500
SEND_TIMEOUT_SECONDS = 60.0  # Timeout for sending one chunk of a response.
POOL_WAIT_SECONDS = 0.2
MAX_SLOW_THREADS = 32  # Threads that may wait for request bodies outside the pool.
HEADER_END = b"\r\n\r\n"
MAX_HEADER_BYTES = 65536  # Bytes searched for the end of the headers.


class TimeoutReader(SocketUnreader):  # type: ignore[misc]
    """A socket reader with a time budget. Only time spent waiting for the client counts."""

    slow = threading.BoundedSemaphore(MAX_SLOW_THREADS)

    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock)
        self._left = 0.0  # Remaining wait, in seconds.
        self._rate = 0
        self._is_slow = False

    def expect_head(self) -> None:
        self._left, self._rate = HEADER_TIMEOUT_SECONDS, 0

    def expect_body(self) -> None:
        self._left, self._rate = BODY_TIMEOUT_SECONDS, MIN_BYTES_PER_SECOND

    def done(self) -> None:
        """Release this connection's place in the limit on slow clients, if it has one, after a request."""
        if self._is_slow:
            self._is_slow = False
            self.slow.release()

    def chunk(self, size_hint: int | None = None) -> bytes:
        """Read the next chunk from the client.

        Raises `ConnectionResetError` on timeout, so that Gunicorn and Django treat the client as
        disconnected.
        """
        start, original_timeout = time.monotonic(), self.sock.gettimeout()
        limit = SEND_TIMEOUT_SECONDS if original_timeout is None else original_timeout
        timeout = max(0.001, min(self._left, limit))
        try:
            data = self._receive(timeout, size_hint)
        except TimeoutError as error:
            raise ConnectionResetError(errno.ECONNRESET, "Timed out reading from the client.") from error
        finally:
            self.sock.settimeout(original_timeout)
        self._left -= time.monotonic() - start
        if self._rate:
            self._left += len(data) / self._rate
        return data

    def _receive(self, timeout: float, size_hint: int | None) -> bytes:
        if has_left_pool():
            return self._read_within(timeout, size_hint)
        try:
            return self._read_within(min(timeout, POOL_WAIT_SECONDS), size_hint)
        except TimeoutError:
            if timeout <= POOL_WAIT_SECONDS or not self.slow.acquire(blocking=False):
                raise
        self._is_slow = True
        leave_pool()
        return self._read_within(timeout - POOL_WAIT_SECONDS, size_hint)

    def _read_within(self, seconds: float, size_hint: int | None) -> bytes:
        self.sock.settimeout(seconds)
        data: bytes = super().chunk(size_hint)
        return data


class TimeoutConnection(TConn):  # type: ignore[misc]
    """Gunicorn's connection class, with a time-limited reader and a send timeout."""

    is_waiting = False  # True while the request headers are incomplete.
    seen = 0  # Header bytes received so far.
    close_gracefully: Callable[[Any], None]

    def init(self) -> None:
        """Prepare the connection for its next request."""
        super().init()
        self.sock.settimeout(SEND_TIMEOUT_SECONDS)
        if not self.is_http2:
            if not isinstance(self.parser.unreader, TimeoutReader):
                reader = TimeoutReader(self.sock)
                reader.buf = self.parser.unreader.buf
                self.parser.unreader = reader
            self.parser.unreader.expect_head()

    def expect_body(self) -> None:
        if isinstance(self._reader, TimeoutReader):
            self._reader.expect_body()

    def done(self) -> None:
        """Release the connection's place in the limit on slow clients at the end of a request."""
        if isinstance(self._reader, TimeoutReader):
            self._reader.done()

    @property
    def _reader(self) -> Any:
        return getattr(self.parser, "unreader", None)

    def close(self, graceful: bool = False) -> None:
        if not graceful:
            super().close()
            return
        try:
            self.sock.setblocking(False)
            self.sock.shutdown(socket.SHUT_WR)
        except OSError:
            super().close()
        else:
            self.close_gracefully(self)

    def is_ready_to_read(self) -> bool:
        """Return whether the request headers are complete or no more data will arrive.

        If not, raise the socket's low-water mark so that it becomes readable only when more data arrives.
        """
        if self.cfg.is_ssl or self.sock.family not in (socket.AF_INET, socket.AF_INET6):
            return bool(self.initialized or self.data_ready)
        if self.initialized and self.parser.unreader.buf.getvalue():
            return True
        try:
            received = self.sock.recv(MAX_HEADER_BYTES, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError as error:
            return not isinstance(error, BlockingIOError)
        before, self.seen = self.seen, len(received)
        complete = HEADER_END in received or len(received) in (0, before, MAX_HEADER_BYTES)
        if complete:
            self.seen, self.is_waiting = 0, False
        with suppress(OSError):  # macOS raises an error here if the connection has broken.
            self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, self.seen + 1)
        return complete


def patch_gunicorn() -> None:
    """Patch Gunicorn's threaded worker to use `TimeoutConnection`, since it has no setting for the class."""
    gthread.TConn = TimeoutConnection
