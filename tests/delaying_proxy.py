"""A TCP proxy that makes a local server seem distant, and counts the round trips to it."""

from __future__ import annotations

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from tests.proxy import Proxy


class DelayingProxy(Proxy):
    """A proxy that delays all responses. As on a real network, the delays of pipelined ones overlap.

    `round_trips` counts, over all connections, how often a server answered a client that had spoken last.
    """

    def __init__(self, port: int, seconds: float) -> None:
        self._seconds = seconds
        self._asking: set[Any] = set()
        self.round_trips = 0
        super().__init__(("127.0.0.1", port))

    def _upwards(self, pair: Any, data: bytes) -> bool:
        with self._lock:
            self._asking.add(pair)
        return super()._upwards(pair, data)

    def _pump(self, pair: Any, upwards: bool) -> None:
        sink = pair.server if upwards else pair.client
        with suppress(OSError):  # Nagle's algorithm would add another delay.
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if upwards:
            super()._pump(pair, upwards)
            return
        with ThreadPoolExecutor(1) as line, suppress(OSError):
            while data := pair.server.recv(65536):
                line.submit(self._answer_at, time.monotonic() + self._seconds, pair, data)
        pair.close()

    def _answer_at(self, due: float, pair: Any, data: bytes) -> None:
        time.sleep(max(due - time.monotonic(), 0))
        with self._lock:
            if pair in self._asking:
                self._asking.remove(pair)
                self.round_trips += 1
        pair.client.sendall(data)
