"""The fault-injecting TCP proxy that other tests use produces each requested fault."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import suppress

import pytest

from tests.proxy import Proxy
from tests.waiting import until

BODY = b"x" * 2000
REQUEST = b"PUT /key HTTP/1.1\r\nHost: x\r\nContent-Length: 2000\r\n\r\n"
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2000\r\n\r\n"


class Echo:
    """An echo server. `heard` holds the received bytes, and `ended` counts closed connections."""

    def __init__(self) -> None:
        self.heard, self.ended = b"", 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._echo, args=(self.listener.accept()[0],), daemon=True).start()

    def _echo(self, sock: socket.socket) -> None:
        with suppress(OSError):
            while data := sock.recv(65536):
                self.heard += data
                sock.sendall(data)
        self.ended += 1


@pytest.fixture
def echo() -> Iterator[Echo]:
    server = Echo()
    yield server
    server.listener.close()


@pytest.fixture
def proxy(echo: Echo) -> Iterator[Proxy]:
    with Proxy(echo.listener.getsockname()) as between:
        yield between


@pytest.fixture
def client(proxy: Proxy) -> Iterator[socket.socket]:
    with socket.create_connection(("127.0.0.1", proxy.port), timeout=60) as sock:
        sock.sendall(b"hello")
        assert sock.recv(100) == b"hello"
        yield sock


def test_half_open_fault_proxy_drops_client_data_and_the_close_until_healed(
    echo: Echo, proxy: Proxy, client: socket.socket
) -> None:
    proxy.swallow(upwards=True)
    client.sendall(b"lost")
    until(lambda: proxy.bites["swallow"], "it was swallowed")
    client.close()
    until(lambda: proxy.bites["swallow"] > 1, "the end was swallowed")
    assert (echo.heard, echo.ended) == (b"hello", 0)
    proxy.heal()
    until(lambda: echo.ended, "the server learns of it in the end")


def test_half_open_fault_proxy_forwards_requests_but_drops_responses(
    echo: Echo, proxy: Proxy, client: socket.socket
) -> None:
    proxy.swallow(upwards=False)
    client.sendall(b"heard")
    until(lambda: proxy.bites["swallow"], "the answer was swallowed")
    assert echo.heard == b"hello" + b"heard"
    proxy.heal()
    assert client.recv(100) == b""


def test_fault_proxy_cuts_the_connection_halfway_through_a_request_body(
    echo: Echo, proxy: Proxy, client: socket.socket
) -> None:
    proxy.halve(upwards=True)
    client.sendall(REQUEST + BODY)
    until(lambda: echo.ended, "the connection is broken")
    assert echo.heard == b"hello" + REQUEST + BODY[:1000]
    assert proxy.bites["halve"] == 1


def test_fault_proxy_cuts_the_connection_halfway_through_a_response_body(
    proxy: Proxy, client: socket.socket
) -> None:
    proxy.halve(upwards=False)
    client.sendall(ANSWER + BODY)
    assert _read_until_closed(client) == ANSWER + BODY[:1000]
    assert proxy.bites["halve"] == 1


def test_fault_proxy_forwards_one_byte_at_a_time_until_healed(proxy: Proxy, client: socket.socket) -> None:
    proxy.trickle(20)
    client.sendall(b"0123456789")
    assert client.recv(100) == b"0"
    proxy.heal()
    rest = b""
    while len(rest) < 9:
        rest += client.recv(100)
    assert rest == b"123456789"


@pytest.mark.parametrize("status", [500, 503])
def test_fault_proxy_returns_an_http_error_without_forwarding_the_request(
    echo: Echo, proxy: Proxy, client: socket.socket, status: int
) -> None:
    proxy.answer(status)
    client.sendall(REQUEST)
    assert _read_until_closed(client).startswith(b"HTTP/1.1 %d " % status)
    assert echo.heard == b"hello"


def test_fault_proxy_refuses_connections_until_healed(proxy: Proxy, client: socket.socket) -> None:
    proxy.refuse()
    assert client.recv(100) == b""
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", proxy.port), timeout=60)
    proxy.heal()
    socket.create_connection(("127.0.0.1", proxy.port), timeout=60).close()


def _read_until_closed(client: socket.socket) -> bytes:
    found = b""
    while data := client.recv(65536):
        found += data
    return found
