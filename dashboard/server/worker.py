"""A threaded Gunicorn worker with an elastic thread pool and timeouts for slow clients.

Ordinary requests share a few threads. An event stream or a download takes its thread out of the pool so that
it never blocks other requests, and the thread exits when the response ends. The number of threads, and with
it memory and database connections, therefore follows the load.
"""

from __future__ import annotations

import errno
import selectors
import time
from bisect import insort
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from gunicorn import util
from gunicorn.workers.gthread import ThreadWorker

from dashboard.server import slow_clients
from dashboard.server.pool import ThreadPool, has_left_pool
from pgbr import web_sizing

CLOSE_TIMEOUT_SECONDS = 2.0
MAX_CLOSING_CONNECTIONS = 100


class Worker(ThreadWorker):  # type: ignore[misc]
    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._at_stop: list[Callable[[], None]] = []
        self._closing: deque[Any] = deque()  # Connections being closed, earliest deadline first.
        slow_clients.patch_gunicorn()

    @classmethod
    def check_config(cls, cfg: Any, log: Any) -> None:
        problems = web_sizing.sizing_errors(cfg.threads, cfg.worker_connections)
        if problems:
            raise RuntimeError(" ".join(problems))
        super().check_config(cfg, log)

    def at_stop(self, call: Callable[[], None]) -> None:
        """Register a callback to run, possibly several times, while the worker drains its requests."""
        self._at_stop.append(call)

    def get_thread_pool(self) -> ThreadPool:
        return ThreadPool(self.cfg.threads - web_sizing.max_streams())

    def enqueue_req(self, connection: Any) -> None:
        """Give a connection to a thread once its request headers are complete.

        Browsers open connections in advance, and other clients send partial requests. These wait without a
        thread until a short timeout.
        """
        connection.close_gracefully = self._close_gracefully
        if connection.is_ready_to_read():
            super().enqueue_req(connection)
            return
        if not connection.is_waiting:
            connection.is_waiting = True
            connection.timeout = time.monotonic() + slow_clients.HEADER_TIMEOUT_SECONDS
        connection.sock.setblocking(False)
        # Keep the queue sorted by deadline, however much each client has sent since.
        insort(self.pending_conns, connection, key=lambda one: one.timeout)
        readable = partial(self.on_pending_socket_readable, connection)
        self.poller.register(connection.sock, selectors.EVENT_READ, readable)

    def _close_gracefully(self, connection: Any) -> None:
        """Wait, without blocking, for the peer to close the connection.

        Gunicorn would block its main thread on each connection in turn. If too many are waiting, the oldest
        is closed immediately.
        """
        if not self.alive:  # The worker is stopping, so blocking delays nothing else.
            util.close_graceful(connection.sock)
            return
        if len(self._closing) >= MAX_CLOSING_CONNECTIONS:
            self._close(self._closing[0])
        connection.timeout = time.monotonic() + CLOSE_TIMEOUT_SECONDS
        self._closing.append(connection)
        readable = partial(self._drain_until_closed, connection)
        self.poller.register(connection.sock, selectors.EVENT_READ, readable)

    def _drain_until_closed(self, connection: Any, sock: Any) -> None:
        if connection not in self._closing:  # It was closed after the poller reported it.
            return
        try:
            if sock.recv(65536):
                return
        except BlockingIOError:
            return
        except OSError:
            pass
        self._close(connection)

    def _close(self, connection: Any) -> None:
        self._closing.remove(connection)
        with suppress(OSError, KeyError, ValueError):
            self.poller.unregister(connection.sock)
        connection.close()

    def murder_pending(self) -> None:
        super().murder_pending()
        while self._closing and self._closing[0].timeout <= time.monotonic():
            self._close(self._closing[0])

    def wait_for_and_dispatch_events(self, timeout: float) -> None:
        super().wait_for_and_dispatch_events(timeout)
        if not self.alive:
            self._notify_stopping()

    def is_parent_alive(self) -> bool:
        alive = bool(super().is_parent_alive())
        if not alive:
            self._notify_stopping()
        return alive

    def _notify_stopping(self) -> None:
        for connection in self.pending_conns:
            connection.timeout = min(connection.timeout, time.monotonic() + 1)
        for call in self._at_stop:
            call()

    def handle(self, connection: Any) -> Any:
        try:
            return super().handle(connection)
        finally:
            connection.done()

    def handle_request(self, request: Any, connection: Any) -> bool:
        connection.expect_body()
        # Announce that the connection will close, or a client would send its next request on it.
        should_close = request.should_close
        request.should_close = lambda: has_left_pool() or should_close()
        try:
            return bool(super().handle_request(request, connection)) and not has_left_pool()
        except TimeoutError as error:
            # Treat it as a disconnected client, which Gunicorn does not log as an error.
            raise BrokenPipeError(errno.EPIPE, "Timed out writing to the client.") from error
        finally:
            del request.should_close  # Breaks the reference cycle.
