"""Detection of disconnected event stream clients.

One selector watches the sockets of all open streams, so a disconnect is noticed before the next write.
"""

from __future__ import annotations

import selectors
import socket
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from weakref import WeakMethod

DisconnectCallback = WeakMethod[Callable[[], None]]


class DisconnectWatcher:
    """A selector that reports closed client sockets.

    `watch` and `unwatch` may be called from any thread. Only one thread may call `wait`.
    """

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._scheduled: deque[Callable[[], None]] = deque()
        self._wake_writer, self._wake_reader = socket.socketpair()
        for end in (self._wake_writer, self._wake_reader):
            end.setblocking(False)
        self._selector.register(self._wake_reader, selectors.EVENT_READ)

    def watch(self, sock: socket.socket, callback: DisconnectCallback) -> None:
        """Call `callback` when the peer closes the connection or the connection is lost."""
        # TLS sockets do not support MSG_PEEK. Their disconnects are detected by the next keep-alive comment.
        if not isinstance(sock, ssl.SSLSocket):
            self._schedule(partial(self._register, sock.fileno(), sock, callback))

    def unwatch(self, sock: socket.socket) -> None:
        """Stop watching a socket.

        Call this before closing it, because the next connection may reuse its file descriptor.
        """
        self._schedule(partial(self._unregister, sock.fileno()))

    def wait(self, seconds: float) -> None:
        """Block until a wake-up, a disconnect or the timeout."""
        self._run_scheduled()
        for key, _ in self._selector.select(seconds):
            if key.fileobj is self._wake_reader:
                self._drain_wakeups()
            else:
                self._check_closed(key.fd, *key.data)

    def wake(self) -> None:
        """Interrupt the thread that is blocked in `wait`, so that the call returns immediately."""
        with suppress(OSError):  # If the buffer is full, a wake-up is already pending.
            self._wake_writer.send(b".")

    def close(self) -> None:
        self._selector.close()
        self._wake_writer.close()
        self._wake_reader.close()

    def _schedule(self, call: Callable[[], None]) -> None:
        self._scheduled.append(call)
        self.wake()

    def _run_scheduled(self) -> None:
        while self._scheduled:
            self._scheduled.popleft()()

    def _drain_wakeups(self) -> None:
        with suppress(BlockingIOError):
            while self._wake_reader.recv(4096):
                pass

    def _register(self, fd: int, sock: socket.socket, callback: DisconnectCallback) -> None:
        # It may still be registered for a connection that was closed without `unwatch`.
        self._unregister(fd)
        try:
            self._selector.register(fd, selectors.EVENT_READ, (sock, callback))
        except ValueError, OSError:  # The socket is already closed.
            _call_if_alive(callback)

    def _unregister(self, fd: int) -> None:
        with suppress(KeyError, ValueError):
            self._selector.unregister(fd)

    def _check_closed(self, fd: int, sock: socket.socket, callback: DisconnectCallback) -> None:
        # Browsers send nothing on an event stream. A client that does is no longer watched, because its
        # socket would stay readable and wake the selector forever.
        self._unregister(fd)
        try:
            ended = not sock.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError:
            ended = True
        if ended:
            _call_if_alive(callback)


def _call_if_alive(callback: DisconnectCallback) -> None:
    method = callback()
    if method is not None:
        method()
