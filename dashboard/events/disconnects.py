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
        self._orders: deque[Callable[[], None]] = deque()
        self._bell, self._ear = socket.socketpair()
        for end in (self._bell, self._ear):
            end.setblocking(False)
        self._selector.register(self._ear, selectors.EVENT_READ)

    def watch(self, sock: socket.socket, gone: DisconnectCallback) -> None:
        """Call `gone` when the peer closes the connection or the connection is lost."""
        # TLS sockets do not support MSG_PEEK. Their disconnects are detected by the next keep-alive comment.
        if not isinstance(sock, ssl.SSLSocket):
            self._schedule(partial(self._register, sock.fileno(), sock, gone))

    def unwatch(self, sock: socket.socket) -> None:
        """Stop watching a socket.

        Call this before closing it, because the next connection may reuse its file descriptor.
        """
        self._schedule(partial(self._unregister, sock.fileno()))

    def wait(self, seconds: float, beside: int | None) -> None:
        """Block until a wake-up, a disconnect, the timeout, or input on the descriptor `beside`."""
        self._run_scheduled()
        # Register it on every call: after a reconnect, a different connection may have the same descriptor.
        if beside is not None:
            self._unregister(
                beside
            )  # It may still be registered for a stream that was closed without `unwatch`.
            self._selector.register(beside, selectors.EVENT_READ)
        try:
            ready = [key for key, _ in self._selector.select(seconds)]
        finally:
            if beside is not None:
                self._selector.unregister(beside)
        for key in ready:
            if key.fileobj is self._ear:
                self._drain_wakeups()
            elif key.data is not None:
                self._check_closed(key.fd, *key.data)

    def wake(self) -> None:
        """Interrupt `wait`."""
        with suppress(OSError):  # If the buffer is full, a wake-up is already pending.
            self._bell.send(b".")

    def close(self) -> None:
        self._selector.close()
        self._bell.close()
        self._ear.close()

    def _schedule(self, order: Callable[[], None]) -> None:
        self._orders.append(order)
        self.wake()

    def _run_scheduled(self) -> None:
        while self._orders:
            self._orders.popleft()()

    def _drain_wakeups(self) -> None:
        with suppress(BlockingIOError):
            while self._ear.recv(4096):
                pass

    def _register(self, number: int, sock: socket.socket, gone: DisconnectCallback) -> None:
        self._unregister(
            number
        )  # It may still be registered for a connection that was closed without `unwatch`.
        try:
            self._selector.register(number, selectors.EVENT_READ, (sock, gone))
        except (ValueError, OSError):  # The socket is already closed.
            _call_if_alive(gone)

    def _unregister(self, number: int) -> None:
        with suppress(KeyError, ValueError):
            self._selector.unregister(number)

    def _check_closed(self, number: int, sock: socket.socket, gone: DisconnectCallback) -> None:
        # Browsers send nothing on an event stream. A client that does is no longer watched, because its
        # socket would stay readable and wake the selector forever.
        self._unregister(number)
        try:
            ended = not sock.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError:
            ended = True
        if ended:
            _call_if_alive(gone)


def _call_if_alive(gone: DisconnectCallback) -> None:
    method = gone()
    if method is not None:
        method()
