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
from functools import cache
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, Self
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from jobs.util.metadata_guard import is_metadata_address

TIMEOUT_SECONDS = 10.0
MAX_REDIRECTS = 3
REDIRECT_STATUSES = frozenset({301, 302, 303, 307, 308})
DEFAULT_HEADERS = {"User-Agent": "pgbr", "Connection": "close", "Content-Type": "text/plain; charset=utf-8"}
URL_SAFE_CHARS = "%/:;=&?~#+!$,'@()*[]"
METADATA_REFUSAL = "points to this host's cloud metadata service, which is not allowed"


class RequestFailed(Exception):
    """An HTTP request failed.

    The message is meant for users. It names only the host, because the rest of the URL is often a secret.
    """


class RequestTimeout(RequestFailed):
    """The server did not respond within the time limit."""


def post_text(
    url: str,
    body: str,
    *,
    headers: Mapping[str, str] | None = None,
    seconds: float | None = None,
    read_bytes: int = 0,
) -> str:
    """POST a text body to `url`. Raise `RequestFailed` unless the response has a 2xx status.

    `headers` add to or override the default headers. `seconds` limits the total time, and defaults to
    `TIMEOUT_SECONDS`.

    Return the first `read_bytes` of the response body. By default the body is not read.
    """
    method, sent = "POST", DEFAULT_HEADERS | dict(headers or {})
    with _Deadline(seconds or TIMEOUT_SECONDS) as deadline:
        for _ in range(MAX_REDIRECTS + 1):
            parts = parse_http_url(url)
            status, reason, location, response = _send_request(
                parts, method, body, sent, deadline, read_bytes
            )
            if status // 100 == 2:
                return response
            if status not in REDIRECT_STATUSES or not location:
                raise RequestFailed(f"{parts.hostname} answered {status} {reason}".strip() + ".")
            url = _redirect_url(url, location)
            method = "GET" if status == 303 else method
    raise RequestFailed(f"{parts.hostname} redirected more than {MAX_REDIRECTS} times.")


def parse_http_url(url: str) -> SplitResult:
    """Split a URL. Raise `RequestFailed` unless it is a valid HTTP(S) URL without credentials."""
    try:
        parts = urlsplit(url)
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        usable = False
    if not usable or not url.isprintable() or " " in url:
        raise RequestFailed("The URL must look like https://monitor.example.com/path.")
    if "@" in parts.netloc:
        raise RequestFailed("The URL must not contain a user or password.")
    return parts


def _redirect_url(url: str, location: str) -> str:
    parts = parse_http_url(url)
    try:
        target = urljoin(url, location)
        scheme = urlsplit(target).scheme
    except ValueError:
        raise RequestFailed(f"{parts.hostname} redirected to an invalid URL.") from None
    if scheme != parts.scheme:
        raise RequestFailed(
            f"{parts.hostname} redirected from {parts.scheme} to another scheme, which pgbr does not "
            "follow. Enter the final URL instead."
        )
    return target


def _send_request(
    parts: SplitResult,
    method: str,
    body: str,
    headers: Mapping[str, str],
    deadline: _Deadline,
    read_bytes: int,
) -> tuple[int, str, str, str]:
    """Send one HTTP request and return its status, reason, redirect target and start of the body."""
    host = parts.hostname or ""
    query = f"?{quote(parts.query, URL_SAFE_CHARS)}" if parts.query else ""
    target = quote(parts.path or "/", URL_SAFE_CHARS) + query
    content = body.encode() if method == "POST" else None
    if parts.scheme == "https":
        connection: _DeadlineHTTP = _DeadlineHTTPS(host, parts.port, context=_tls_context())
    else:
        connection = _DeadlineHTTP(host, parts.port)
    connection.deadline = deadline
    try:
        connection.request(method, target, content, headers)
        answer = connection.getresponse()
        if deadline.expired:  # Truncated headers look like complete ones.
            raise TimeoutError
        reason = "".join(letter for letter in answer.reason[:80] if letter.isprintable())
        response = b""
        if read_bytes and answer.status // 100 == 2:
            with suppress(OSError, HTTPException):  # the status stands even if the body never arrives
                response = answer.read(read_bytes)
        location = answer.headers.get("Location", "")[:4000]
        return answer.status, reason, location, response.decode(errors="replace")
    except (OSError, HTTPException, ValueError) as error:
        if deadline.expired or isinstance(error, TimeoutError):
            raise RequestTimeout(f"{host} did not respond within {deadline.seconds:.0f} s.") from error
        raise RequestFailed(
            f"The request to {host} failed: {str(error)[:200] or type(error).__name__}"
        ) from error
    finally:
        connection.close()


class _DeadlineHTTP(HTTPConnection):
    deadline: _Deadline

    def connect(self) -> None:
        self.sock = self.deadline.connect(self.host, self.port)


class _DeadlineHTTPS(HTTPSConnection, _DeadlineHTTP):
    """An HTTPS connection whose connect() wraps the socket created by `_DeadlineHTTP` in TLS."""


@cache
def _tls_context() -> ssl.SSLContext:
    return ssl.create_default_context()


class _Deadline:
    """A time limit that shuts down all sockets opened through it when it expires.

    Unlike a socket timeout, it also stops a server that sends its response very slowly.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.expired = False
        self._until = time.monotonic() + seconds
        self._lock = threading.Lock()
        self._sockets: list[socket.socket] = []
        self._timer = threading.Timer(seconds, self._expire)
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
        """Open a socket to the host. Raise `OSError`, or `RequestFailed` for a metadata address."""
        addresses = self._resolve(host, port)
        if any(is_metadata_address(str(entry[4][0])) for entry in addresses):
            raise RequestFailed(f"{host} {METADATA_REFUSAL}.")
        error = OSError("the host name has no IP address")
        for family, kind, protocol, _, address in addresses:
            sock = socket.socket(family, kind, protocol)
            try:
                sock.settimeout(self._seconds_left())
                sock.connect(address)
            except OSError as failure:
                error = failure
                sock.close()
            else:
                self._watch(sock)
                return sock
        raise error

    def _resolve(self, host: str, port: int) -> list[Any]:
        """Resolve a host name in a thread that is abandoned on timeout.

        getaddrinfo() cannot be interrupted.
        """
        answer: Future[list[Any]] = Future()

        def resolve() -> None:
            try:
                answer.set_result(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
            except Exception as error:  # noqa: BLE001  # re-raised by result()
                answer.set_exception(error)

        threading.Thread(target=resolve, daemon=True).start()
        return answer.result(self._seconds_left())

    def _seconds_left(self) -> float:
        left = self._until - time.monotonic()
        if left <= 0:
            raise TimeoutError("the time limit was reached")
        return left

    def _watch(self, sock: socket.socket) -> None:
        sock.settimeout(self._seconds_left())
        with self._lock:
            self._sockets.append(sock.dup())
        if self.expired:
            self._expire()

    def _expire(self) -> None:
        self.expired = True
        with self._lock:
            for one in self._sockets:
                with suppress(OSError):
                    one.shutdown(socket.SHUT_RDWR)
