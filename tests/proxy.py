"""A TCP proxy that injects network faults: disconnects, stalls, throttling and lost data."""

from __future__ import annotations

import contextlib
import re
import socket
import threading
from collections import Counter
from collections.abc import Callable
from types import TracebackType
from typing import Self

_METHODS = (b"PUT ", b"POST ", b"GET ", b"HEAD ", b"DELETE ")
_BUSY = (
    b"HTTP/1.1 %d Trouble\r\nContent-Type: application/xml\r\nConnection: close\r\n"
    b"Content-Length: %d\r\n\r\n%s"
)
_BUSY_BODIES = {
    500: b"<Error><Code>InternalError</Code><Message>broken</Message></Error>",
    503: b"<Error><Code>ServiceUnavailable</Code><Message>busy</Message></Error>",
}
_LENGTH = re.compile(rb"\r\nContent-Length: *(\d+)\r\n", re.IGNORECASE)
_PIECE_SECONDS = 0.05  # interval between writes while throttled


class _Pair:
    """A client connection and the matching connection to the real server."""

    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.client, self.server = client, server
        self.lose_answer = False
        self.robbed = False  # some of its data was discarded
        self.listens = False  # the client has sent PostgreSQL's LISTEN
        self.forgotten = False
        self.left: dict[bool, int] = {}  # direction (True is to the server) -> bytes until the cut

    def close(self) -> None:
        for end in (self.client, self.server):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()


class Proxy:
    """A proxy that listens on 127.0.0.1:`port` and forwards to `target`.

    `heal` clears all faults. `bites` counts, by fault name, how often each one actually affected a
    connection. `upwards` means from the client to the server.
    """

    def __init__(self, target: tuple[str, int]) -> None:
        self._target = target
        self._lock = threading.Lock()
        self._flow = threading.Event()
        self._flow.set()
        self._whole = threading.Event()  # set while no data is discarded or throttled
        self._whole.set()
        self._pairs: set[_Pair] = set()
        self._busy_answers, self._busy_status = 0, 503
        self._losing = b""
        self._cut_after: int | None = None
        self._answers: int | None = None
        self._swallowed: set[bool] = set()  # values of `upwards` for which data is discarded
        self._halving: set[bool] = set()
        self._rate: int | None = None
        self._listener = self._listen(0)
        self.port: int = self._listener.getsockname()[1]
        self.lost = threading.Event()  # set when a response has been dropped
        self.when_lost: Callable[[], None] = lambda: None  # runs before the client can notice the loss
        self.connections = 0
        self.bites = Counter[str]()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.refuse()

    def redirect(self, target: tuple[str, int]) -> None:
        """Forward new connections to another server. Open connections stay with the previous one."""
        self._target = target

    def cut(self) -> None:
        """Close all open connections, but keep accepting new ones."""
        with self._lock:
            pairs, self._pairs = self._pairs, set()
            self.bites["cut"] += len(pairs)
        self._flow.set()
        for pair in pairs:
            pair.close()

    def refuse(self) -> None:
        """Close all open connections and refuse new ones."""
        self.refuse_new()
        self.cut()

    def refuse_new(self) -> None:
        """Refuse new connections, but keep the open ones."""
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def stall(self) -> None:
        """Keep connections open, but stop forwarding data."""
        self._flow.clear()

    def stall_after(self, answers: int) -> None:
        """Stall after `answers` more packets have arrived from the server."""
        self._answers = answers

    @property
    def stalled(self) -> bool:
        return not self._flow.is_set()

    @property
    def open(self) -> int:
        """Return the number of open connections."""
        return len(self._pairs)

    def trickle(self, rate: int) -> None:
        """Limit each connection to `rate` bytes per second in each direction."""
        self._whole.clear()
        self._rate = rate

    def swallow(self, *, upwards: bool) -> None:
        """Simulate half-open connections by silently discarding all traffic in one direction.

        That includes FIN and RST. `heal` closes the connections that lost data, as TCP keepalives eventually
        would.
        """
        self._whole.clear()
        self._swallowed.add(upwards)

    def forget(self, *, listeners_only: bool = False) -> None:
        """Discard all further data of the open connections, but keep their sockets open. New ones work."""
        with self._lock:
            for pair in self._pairs:
                if pair.listens or not listeners_only:
                    pair.forgotten = True

    @property
    def listeners(self) -> int:
        """Return the number of open connections that have sent LISTEN and are not forgotten."""
        with self._lock:
            return sum(pair.listens and not pair.forgotten for pair in self._pairs)

    def heal(self) -> None:
        """Clear all faults, including those that have not been triggered yet."""
        self._answers = self._cut_after = None
        self._busy_answers, self._losing, self.when_lost = 0, b"", lambda: None
        self._halving.clear()
        self.flow()

    def flow(self) -> None:
        """End the ongoing faults, but keep the one-time faults that have not been triggered yet."""
        self._rate = None
        with self._lock:
            self._swallowed.clear()
            robbed = [pair for pair in self._pairs if pair.robbed]
        for pair in robbed:
            pair.close()
        self._whole.set()
        self._flow.set()
        if self._listener.fileno() < 0:
            self._listener = self._listen(self.port)

    def answer(self, status: int, times: int = 1) -> None:
        """Answer the next HTTP requests with 500 or 503 instead of forwarding them."""
        self._busy_status, self._busy_answers = status, times

    def answer_503(self, times: int = 1) -> None:
        self.answer(503, times)

    def lose_answer(self, pattern: bytes) -> None:
        """Forward the next request that contains `pattern`, then disconnect instead of responding."""
        self.lost.clear()
        self._losing = pattern

    def cut_after(self, size: int) -> None:
        """Close the connection once, after `size` bytes have arrived from the server."""
        self._cut_after = size

    def halve(self, *, upwards: bool) -> None:
        """Close the connection halfway through the body of the next HTTP request or response."""
        self._halving.add(upwards)

    def _listen(self, port: int) -> socket.socket:
        listener = socket.create_server(("127.0.0.1", port), backlog=64)
        threading.Thread(target=self._accept, args=(listener,), daemon=True).start()
        return listener

    def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(self._target, timeout=10)
            except OSError:
                client.close()
                continue
            server.settimeout(None)
            pair = _Pair(client, server)
            with self._lock:
                self._pairs.add(pair)
                self.connections += 1
            threading.Thread(target=self._pump, args=(pair, True), daemon=True).start()
            threading.Thread(target=self._pump, args=(pair, False), daemon=True).start()

    def _pump(self, pair: _Pair, upwards: bool) -> None:
        source, sink = (pair.client, pair.server) if upwards else (pair.server, pair.client)
        news_go_up = upwards  # the direction in which the disconnect must be passed on
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                self._count(upwards=upwards)
                if not self._flow.is_set():
                    self._bite("stall")
                self._flow.wait()
                if pair.forgotten:
                    self._bite("forget")
                    continue
                if self._swallows(pair, upwards=upwards):
                    continue
                passed = self._upwards(pair, data) if upwards else self._downwards(pair, data)
                if not passed:
                    break
                some = self._until_break(pair, data, upwards=upwards)
                try:
                    self._send(sink, some)
                except OSError:
                    news_go_up = not upwards
                    break
                if len(some) < len(data):
                    break
        if self._swallows(pair, upwards=news_go_up):
            self._whole.wait()
        pair.close()
        with self._lock:
            self._pairs.discard(pair)

    def _swallows(self, pair: _Pair, *, upwards: bool) -> bool:
        """Return whether data in this direction is discarded. If so, mark the pair for `heal` to close."""
        with self._lock:
            if upwards not in self._swallowed:
                return False
            pair.robbed = True
            self.bites["swallow"] += 1
            return True

    def _send(self, sink: socket.socket, data: bytes) -> None:
        while data and (rate := self._rate) is not None:
            self._bite("trickle")
            piece = max(1, int(rate * _PIECE_SECONDS))
            sink.sendall(data[:piece])
            data = data[piece:]
            self._whole.wait(_PIECE_SECONDS)
        sink.sendall(data)

    def _count(self, *, upwards: bool) -> None:
        with self._lock:
            if self._answers is None or upwards:
                return
            self._answers -= 1
            if self._answers < 0:
                self._flow.clear()

    def _upwards(self, pair: _Pair, data: bytes) -> bool:
        with self._lock:
            pair.listens = pair.listens or b'LISTEN "' in data
            if self._busy_answers and data.startswith(_METHODS):
                self._busy_answers -= 1
                self.bites["answer"] += 1
                body = _BUSY_BODIES[self._busy_status]
                pair.client.sendall(_BUSY % (self._busy_status, len(body), body))
                return False
            if self._losing and self._losing in data:
                self._losing = b""
                pair.lose_answer = True
        return True

    def _downwards(self, pair: _Pair, data: bytes) -> bool:
        if pair.lose_answer and not data.startswith(b"HTTP/1.1 100"):
            self._bite("lose_answer")
            self.when_lost()
            self.lost.set()
            return False
        with self._lock:
            if self._cut_after is None:
                return True
            self._cut_after -= len(data)
            if self._cut_after > 0:
                return True
            self._cut_after = None
            self.bites["cut_after"] += 1
            return False

    def _until_break(self, pair: _Pair, data: bytes, *, upwards: bool) -> bytes:
        """Return the part of `data` to forward before the cut that `halve` requested."""
        with self._lock:
            head, end, _ = data.partition(b"\r\n\r\n")
            begins = head.startswith((b"PUT ", b"POST ") if upwards else b"HTTP/1.1 2")
            length = _LENGTH.search(head + b"\r\n") if end and begins else None
            if upwards in self._halving and length and int(length[1]) > 1:
                self._halving.discard(upwards)
                pair.left[upwards] = len(head) + len(end) + int(length[1]) // 2
            if upwards not in pair.left:
                return data
            some = data[: pair.left[upwards]]
            pair.left[upwards] -= len(some)
            if len(some) < len(data):
                self.bites["halve"] += 1
            return some

    def _bite(self, name: str) -> None:
        with self._lock:
            self.bites[name] += 1
