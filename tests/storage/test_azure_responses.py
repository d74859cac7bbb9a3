"""Responses that Azurite cannot give, and the guards on an endpoint. All servers are on 127.0.0.1."""

from __future__ import annotations

import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from jobs.storage.azure import transport
from jobs.storage.azure.blocks import MIN_BLOCK_BYTES
from jobs.storage.azure.store import AzureStore
from jobs.storage.base import FOREVER, PROBE_BYTES, AlreadyExists, ObjectMissing, StoreError
from tests.azurite.server import KEY
from tests.pgtools.connection.test_tls import Authority
from tests.storage.stores import fetch

Answer = tuple[int, dict[str, str], bytes]
BLOB = {"ETag": '"1"', "Last-Modified": "Sat, 26 Dec 2026 10:00:00 GMT", "x-ms-blob-type": "BlockBlob"}


class Handler(BaseHTTPRequestHandler):
    server: Mock

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(self)
        found = self.server.answers[self.command]
        status, headers, body = found(self) if callable(found) else found
        self.send_response(status)
        for name, value in ({"Content-Length": str(len(body))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_HEAD = do_GET = do_PUT = do_DELETE = answer

    def log_message(self, *_: Any) -> None:
        pass


class Mock(ThreadingHTTPServer):
    """A server that answers each method as `answers` says."""

    def __init__(self, answer: Answer, context: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers: dict[str, Any] = dict.fromkeys(("HEAD", "GET", "PUT", "DELETE"), answer)
        self.requests: list[Handler] = []
        self.url = f"{'https' if context else 'http'}://127.0.0.1:{self.server_port}/acme"
        if context:
            self.socket = context.wrap_socket(self.socket, server_side=True)

    def store(self, **changes: Any) -> AzureStore:
        return AzureStore(
            account="acme", container="backups", secret=KEY, endpoint=self.url, retry_seconds=0, **changes
        )


Serve = Callable[..., Mock]


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Iterator[Serve]:
    monkeypatch.setattr("jobs.storage.azure.writer.ABORT_SECONDS", 0.1)
    transport.get_client.cache_clear()
    with ExitStack() as stack:

        def start(answer: Answer = (200, BLOB, b""), context: ssl.SSLContext | None = None) -> Mock:
            server = stack.enter_context(Mock(answer, context))
            threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
            stack.callback(server.shutdown)
            return server

        yield start


def failure(status: int, code: str) -> Answer:
    body = f"<Error><Code>{code}</Code><Message>No.\nRequestId:1</Message></Error>".encode()
    return status, {"x-ms-error-code": code, "Content-Type": "application/xml"}, body


def errors_of(store: AzureStore) -> list[StoreError]:
    """Try each kind of request, and return the errors. All must fail."""
    found = []
    for use in (store.stat, store.delete, lambda key: fetch(store, key), lambda key: list(store.list(key))):
        with pytest.raises(StoreError) as raised:
            use("a")
        found.append(raised.value)
    with pytest.raises(StoreError) as raised:
        store.put_bytes("a", b"a")
    return [*found, raised.value]


@pytest.mark.parametrize("status", [301, 307])
def test_redirects_are_not_followed(serve: Serve, status: int) -> None:
    elsewhere = serve()
    for error in errors_of(serve((status, {"Location": elsewhere.url}, b"")).store()):
        assert "redirect" in str(error)
        assert not error.transient
    assert elsewhere.requests == []


@pytest.mark.parametrize("check", ["resolves_to_metadata", "is_metadata_address"])
def test_a_metadata_address_gets_no_request(
    serve: Serve, check: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The mock stands in for one, either at the lookup or only once it is connected."""
    server = serve()
    monkeypatch.setattr(transport, check, lambda address: address == "127.0.0.1")
    for error in errors_of(server.store()):
        assert "metadata service" in str(error)
        assert not error.transient
    assert server.requests == []


@pytest.mark.parametrize(
    ("answer", "transient"),
    [
        (failure(503, "ServerBusy"), True),
        (failure(500, "OperationTimedOut"), True),
        ((429, {}, b"private"), True),
        (failure(403, "AuthenticationFailed"), False),
        (failure(409, "BlobArchived"), False),
        ((404, {"Content-Type": "text/html"}, b"private"), False),
    ],
)
def test_only_outages_are_transient(serve: Serve, answer: Answer, transient: bool) -> None:
    for error in errors_of(serve(answer).store()):
        assert error.transient == transient, error
        assert not isinstance(error, ObjectMissing)
        assert "private" not in str(error)
        assert "\n" not in str(error)


@pytest.mark.parametrize("kind", ["text/html", "application/xml", "application/json"])
def test_another_web_server_is_not_an_empty_container(serve: Serve, kind: str) -> None:
    for error in errors_of(serve((200, {"Content-Type": kind}, b"<html>private</html>")).store()):
        assert "not from Azure Blob Storage" in str(error)
        assert not error.transient


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({}, None),
        ({"x-ms-legal-hold": "true"}, FOREVER),
        ({"x-ms-immutability-policy-until-date": "Wed, 01 Jan 2020 00:00:00 GMT"}, None),
        (
            {"x-ms-immutability-policy-until-date": "Fri, 01 Jan 2100 00:00:00 GMT"},
            datetime(2100, 1, 1, tzinfo=UTC),
        ),
    ],
)
def test_locks_are_reported(serve: Serve, headers: dict[str, str], expected: datetime | None) -> None:
    assert serve((200, BLOB | headers, b"")).store().locked_until("a") == expected


def test_an_immutable_container_passes_the_storage_test_again(serve: Serve) -> None:
    server, size = serve(failure(409, "BlobImmutableDueToPolicy")), len(PROBE_BYTES)
    stored = (206, BLOB | {"Content-Range": f"bytes 0-{size - 1}/{size}"}, PROBE_BYTES)
    server.answers |= {"GET": stored, "HEAD": (200, BLOB, PROBE_BYTES)}
    store = server.store()
    probe = store.probe()
    assert probe.usable
    assert "immutability policy protects" in str(probe.delete)
    with pytest.raises(AlreadyExists):
        store.put_bytes("a", PROBE_BYTES)
    with pytest.raises(StoreError, match="immutability policy protects"):
        store.put_bytes("a", PROBE_BYTES.upper(), overwrite=True)


@pytest.mark.parametrize("repeats_digests", [True, False])
def test_blocks_are_verified_if_the_storage_repeats_their_digests(
    serve: Serve, repeats_digests: bool
) -> None:
    server, size = serve(), MIN_BLOCK_BYTES + 1

    def put(request: Handler) -> Answer:
        digest = request.headers.get("Content-MD5") if repeats_digests else None
        return 201, {"Content-MD5": digest} if digest else {}, b""

    with server.store().writer("a") as writer:
        server.answers["PUT"] = put
        writer.write(bytes(size))
        stored = {"Content-Length": str(size), "x-ms-meta-pgbr_writer": writer.token}
        server.answers["HEAD"] = (200, BLOB | stored, b"")
        writer.commit()
    assert writer.verified == repeats_digests


def test_a_private_ca_is_trusted_by_its_storage_or_through_ssl_cert_file(
    serve: Serve, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, context = Authority(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "server.pem").write_text("".join(authority.issue("server")))
    (tmp_path / "ca.pem").write_text(authority.pem)
    context.load_cert_chain(tmp_path / "server.pem")
    server = serve(context=context)
    server.store(ca_certificate=authority.pem).stat("a")
    with pytest.raises(StoreError, match=r"TLS failed.*CA certificate") as raised:
        server.store().stat("a")
    assert not raised.value.transient
    transport.get_client.cache_clear()
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    server.store().stat("a")
