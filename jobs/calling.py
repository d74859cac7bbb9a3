"""HTTP requests to user-supplied URLs.

Every request has a hard time limit, however the server behaves, and is never sent to a cloud metadata
address. Requests are made directly, without a proxy.
"""

from __future__ import annotations

import socket
import ssl
import threading
import time
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import lru_cache
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, Self
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from jobs.addresses import is_metadata

LONGEST_SECONDS = 10.0
MOST_REDIRECTS = 3
REDIRECTS = frozenset({301, 302, 303, 307, 308})
HEADERS = {"User-Agent": "pgbr", "Connection": "close", "Content-Type": "text/plain; charset=utf-8"}
QUOTED = "%/:;=&?~#+!$,'@()*[]"
NOT_ALLOWED = "leads to this machine's own cloud services: not allowed"


class CallFailed(Exception):
    """An HTTP request failed.

    The message is meant for users. It names only the host, because the rest of the URL is often a secret.
    """


class NoAnswer(CallFailed):
    """The server did not respond within the time limit."""


def call(
    url: str,
    body: str,
    *,
    headers: Mapping[str, str] | None = None,
    seconds: float | None = None,
    read_bytes: int = 0,
) -> str:
    """POST a text body to `url`. Raise `CallFailed` unless the response has a 2xx status.

    `headers` add to or override the default headers. `seconds` limits the total time, and defaults to
    `LONGEST_SECONDS`.

    Return the first `read_bytes` of the response body. By default the body is not read.
    """
    method, sent = "POST", HEADERS | dict(headers or {})
    with _Deadline(seconds or LONGEST_SECONDS) as deadline:
        for _ in range(MOST_REDIRECTS + 1):
            parts = split(url)
            status, reason, location, response = _ask(parts, method, body, sent, deadline, read_bytes)
            if status // 100 == 2:
                return response
            if status not in REDIRECTS or not location:
                raise CallFailed(f"{parts.hostname} answered {status} {reason}".strip() + ".")
            url = _onward(url, location)
            method = "GET" if status == 303 else method
    raise CallFailed(f"{parts.hostname} redirected more than {MOST_REDIRECTS} times.")


def split(url: str) -> SplitResult:
    """Split a URL. Raise `CallFailed` unless it is a valid HTTP(S) URL without credentials."""
    try:
        parts = urlsplit(url)
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        usable = False
    if not usable or not url.isprintable() or " " in url:
        raise CallFailed("The address must look like https://monitor.example.com/path.")
    if "@" in parts.netloc:
        raise CallFailed("The address must hold no user and no password.")
    return parts


def _onward(url: str, location: str) -> str:
    parts = split(url)
    try:
        target = urljoin(url, location)
        scheme = urlsplit(target).scheme
    except ValueError:
        raise CallFailed(f"{parts.hostname} redirected to what is no address.") from None
    if scheme != parts.scheme:
        raise CallFailed(
            f"{parts.hostname} redirected from {parts.scheme} to another scheme, which is not followed: "
            "enter the address that it leads to."
        )
    return target


def _ask(
    parts: SplitResult,
    method: str,
    body: str,
    headers: Mapping[str, str],
    deadline: _Deadline,
    read_bytes: int,
) -> tuple[int, str, str, str]:
    """Return the status, the reason phrase, the redirect target and the start of the body."""
    host = parts.hostname or ""
    target = quote(parts.path or "/", QUOTED) + (f"?{quote(parts.query, QUOTED)}" if parts.query else "")
    content = body.encode() if method == "POST" else None
    connection = _connection(parts, deadline)
    try:
        connection.request(method, target, content, headers)
        answer = connection.getresponse()
        if deadline.over:  # Truncated headers look like complete ones.
            raise TimeoutError
        reason = "".join(letter for letter in answer.reason[:80] if letter.isprintable())
        response = b""
        if read_bytes and answer.status // 100 == 2:
            with suppress(OSError, HTTPException):  # the status stands even if the body never arrives
                response = answer.read(read_bytes)
        location = answer.headers.get("Location", "")[:4000]
        return answer.status, reason, location, response.decode(errors="replace")
    except (OSError, HTTPException, ValueError) as error:
        if deadline.over or isinstance(error, TimeoutError):
            raise NoAnswer(f"{host} did not answer within {deadline.seconds:.0f} s.") from error
        raise CallFailed(f"{host} could not be asked: {str(error)[:200] or type(error).__name__}") from error
    finally:
        connection.close()


def _connection(parts: SplitResult, deadline: _Deadline) -> HTTPConnection:
    host = parts.hostname or ""
    made = (
        _Secure(host, parts.port, context=_context()) if parts.scheme == "https" else _Plain(host, parts.port)
    )
    made.deadline = deadline
    return made


class _Plain(HTTPConnection):
    deadline: _Deadline

    def connect(self) -> None:
        self.sock = self.deadline.connect(self.host, self.port)


class _Secure(HTTPSConnection, _Plain):
    """An HTTPS connection whose connect() wraps the socket created by `_Plain` in TLS."""


@lru_cache(maxsize=1)
def _context() -> ssl.SSLContext:
    return ssl.create_default_context()


class _Deadline:
    """A time limit that shuts down all sockets opened through it when it expires.

    Unlike a socket timeout, it also stops a server that sends its response very slowly.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.over = False
        self._until = time.monotonic() + seconds
        self._lock = threading.Lock()
        self._sockets: list[socket.socket] = []
        self._timer = threading.Timer(seconds, self._cut)
        self._timer.daemon = True

    def __enter__(self) -> Self:
        self._timer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()
        with self._lock:
            while self._sockets:
                self._sockets.pop().close()

    def connect(self, host: str, port: int) -> socket.socket:
        """Open a socket to the host. Raise `OSError`, or `CallFailed` for a metadata address."""
        addresses = self._look_up(host, port)
        if any(is_metadata(str(entry[4][0])) for entry in addresses):
            raise CallFailed(f"{host} {NOT_ALLOWED}.")
        error = OSError("it has no address")
        for family, kind, protocol, _, address in addresses:
            made = socket.socket(family, kind, protocol)
            try:
                made.settimeout(self._left())
                made.connect(address)
            except OSError as failure:
                error = failure
                made.close()
            else:
                self._watch(made)
                return made
        raise error

    def _look_up(self, host: str, port: int) -> list[Any]:
        """Resolve a host name in a thread that is abandoned on timeout.

        getaddrinfo() cannot be interrupted.
        """
        answer: Future[list[Any]] = Future()

        def look() -> None:
            try:
                answer.set_result(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
            except Exception as error:  # noqa: BLE001  # re-raised by result()
                answer.set_exception(error)

        threading.Thread(target=look, daemon=True).start()
        return answer.result(self._left())

    def _left(self) -> float:
        left = self._until - time.monotonic()
        if left <= 0:
            raise TimeoutError("no time is left")
        return left

    def _watch(self, made: socket.socket) -> None:
        made.settimeout(self._left())
        with self._lock:
            self._sockets.append(made.dup())
        if self.over:
            self._cut()

    def _cut(self) -> None:
        self.over = True
        with self._lock:
            for one in self._sockets:
                with suppress(OSError):
                    one.shutdown(socket.SHUT_RDWR)
