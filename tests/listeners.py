"""Simulates many browsers listening to /api/events in one thread, recording every byte received."""

from __future__ import annotations

import json
import selectors
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from tests.waiting import PATIENCE

LONGEST_MESSAGE = 400  # bytes


@dataclass(frozen=True)
class Event:
    """A server-sent event as a browser sees it. `kind` is "message" or "refresh"."""

    id: str
    kind: str
    data: dict[str, Any]


class Listener:
    """One connection to the event stream."""

    def __init__(self, port: int, headers: dict[str, str], seen: str = "", buffer: int = 0) -> None:
        self.raw = bytearray()
        self.ended = False
        self.sock = socket.socket()
        if buffer:
            self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer)
        self.sock.settimeout(30)
        self.sock.connect(("127.0.0.1", port))
        lines = [f"GET /api/events?seen={seen} HTTP/1.1", f"Host: 127.0.0.1:{port}"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        self.sock.sendall("\r\n".join([*lines, "", ""]).encode())
        self.sock.setblocking(False)

    @property
    def status(self) -> int:
        """Return the HTTP status, or 0 if the headers have not arrived yet."""
        return int(self.raw.split(b" ", 2)[1]) if b"\r\n\r\n" in self.raw else 0

    @property
    def head(self) -> str:
        return self.raw.partition(b"\r\n\r\n")[0].decode()

    @property
    def body(self) -> bytes:
        """Return the response body with any chunked transfer encoding removed."""
        rest, found = bytes(self.raw.partition(b"\r\n\r\n")[2]), b""
        if "chunked" not in self.head:
            return rest
        while b"\r\n" in rest:
            size, _, rest = rest.partition(b"\r\n")
            found += rest[: int(size, 16)]
            rest = rest[int(size, 16) + 2 :]
        return found

    @property
    def streaming(self) -> bool:
        return self.status == 200 and self.body.startswith(b"retry: ")

    @property
    def events(self) -> list[Event]:
        return [_event(block) for block in self.body.decode().split("\n\n") if "data: " in block]

    def read(self) -> bytes:
        """Read and return newly received bytes without blocking."""
        try:
            piece = self.sock.recv(65536)
        except BlockingIOError:
            return b""
        except OSError:
            piece = b""
        self.ended = self.ended or not piece
        self.raw += piece
        return piece

    def close(self) -> None:
        self.sock.close()


def _event(block: str) -> Event:
    fields = dict(line.split(": ", 1) for line in block.splitlines() if ": " in line)
    return Event(fields.get("id", ""), fields.get("event", "message"), json.loads(fields["data"]))


class Listeners:
    """A group of listeners that all disconnect at the end of the `with` block.

    Example: `with Listeners() as some: some.add(port, headers)`.
    """

    def __init__(self) -> None:
        self.all: list[Listener] = []
        self._selector = selectors.DefaultSelector()

    def __enter__(self) -> Listeners:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()
        self._selector.close()

    def add(self, port: int, headers: dict[str, str], seen: str = "", buffer: int = 0) -> Listener:
        one = Listener(port, headers, seen, buffer)
        self._selector.register(one.sock, selectors.EVENT_READ, one)
        self.all.append(one)
        return one

    def until(self, condition: Callable[[], bool], what: str, seconds: float = PATIENCE) -> None:
        """Keep reading from all streams until the condition is true."""
        deadline = time.monotonic() + seconds
        while not condition():
            self._read(0.05)
            assert time.monotonic() < deadline, f"waited {seconds:g} s in vain until {what}"

    def until_all_listen(self, seconds: float = PATIENCE) -> None:
        self.until(lambda: all(one.streaming for one in self.all), "all listen", seconds)

    def arrivals(self, mark: bytes, seconds: float = 10.0) -> list[float]:
        """Return the monotonic times at which `mark` arrived, omitting listeners that missed it."""
        found: dict[Listener, float] = {}
        deadline = time.monotonic() + seconds
        while len(found) < len(self.all) and time.monotonic() < deadline:
            for one, piece, moment in self._read(0.05):
                if one not in found and mark in one.raw[-len(piece) - LONGEST_MESSAGE :]:
                    found[one] = moment
        return list(found.values())

    def drop(self, one: Listener) -> None:
        """Disconnect one listener."""
        with suppress(KeyError):
            self._selector.unregister(one.sock)
        one.close()
        self.all.remove(one)

    def leave(self) -> None:
        for one in list(self.all):
            self.drop(one)

    def _read(self, seconds: float) -> list[tuple[Listener, bytes, float]]:
        found = []
        for key, _ in self._selector.select(seconds):
            piece = key.data.read()
            found.append((key.data, piece, time.monotonic()))
            if key.data.ended:
                self._selector.unregister(key.fileobj)
        return found
