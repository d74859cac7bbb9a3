from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed, InvalidConninfo
from tests import servers
from tests.pgbr.postgres.client.connection.certificates import Authority
from tests.pgbr.postgres.conftest import Place, toolset


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority()


@contextmanager
def tls_server(authority: Authority) -> Iterator[servers.TestServer]:
    """A server with TLS that asks "app" for a client certificate and others for a password."""
    server = servers.private(17)
    data = server.cluster.data
    owner = data.stat()
    certificate, key = authority.issue("127.0.0.1")
    rules = (
        f"hostssl all app all cert\nhostssl all all all scram-sha-256\n{(data / 'pg_hba.conf').read_text()}"
    )
    settings = "ssl = on\nssl_ca_file = 'ca.crt'\n"
    written = {"server.crt": certificate, "server.key": key, "ca.crt": authority.pem, "pg_hba.conf": rules}
    written["postgresql.conf"] = (data / "postgresql.conf").read_text() + settings
    for name, text in written.items():
        (data / name).write_text(text)
        (data / name).chmod(0o600)
        os.chown(data / name, owner.st_uid, owner.st_gid)
    server.create_database("secured")
    server.stop()
    server.start()
    try:
        yield server
    finally:
        servers.discard(server)


@pytest.fixture(scope="module")
def place(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Place]:
    with tls_server(authority) as server:
        url = server.url("secured")
        yield Place(server, "secured", url, Conninfo.parse(url), toolset(17), tmp_path_factory.mktemp("tls"))


def over_tls(conninfo: Conninfo, folder: Path) -> bool:
    with conninfo.connect(folder, "pgbr/test") as conn:
        row = conn.execute("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").fetchone()
    return row == (True,)


@pytest.mark.parametrize("mode", ["require", "verify-ca", "verify-full"])
def test_given_ca_certificate_verifies_the_server_in_require_and_verify_sslmodes(
    place: Place, authority: Authority, mode: str, tmp_path: Path
) -> None:
    url = place.server.superuser_url("secured")
    good = Conninfo.parse(url, ca_pem=authority.pem, sslmode=mode)
    assert over_tls(good, tmp_path)
    assert place.dump({}, good)[0].startswith(b"PGDMP")
    other = Conninfo.parse(url, ca_pem=Authority().pem, sslmode=mode)
    with pytest.raises(ConnectionFailed, match=r"certificate verify failed.*not signed by the given CA"):
        other.connect(tmp_path, "pgbr/test")


def test_tls_is_used_without_a_ca_too(place: Place, tmp_path: Path) -> None:
    url = place.server.superuser_url("secured")
    assert over_tls(Conninfo.parse(url, sslmode="require"), tmp_path)
    assert over_tls(Conninfo.parse(url), tmp_path)


def test_a_pasted_client_certificate_logs_in_without_a_password(
    place: Place, authority: Authority, tmp_path: Path
) -> None:
    certificate, key = authority.issue("app")
    url = place.server.url("secured", servers.APP, "")
    with pytest.raises(ConnectionFailed, match="valid client certificate"):
        Conninfo.parse(url, sslmode="require").connect(tmp_path, "pgbr/test")
    conninfo = Conninfo.parse(url, sslmode="require", cert_pem=certificate, key_pem=key)
    assert over_tls(conninfo, tmp_path)
    assert place.dump({}, conninfo)[0].startswith(b"PGDMP")
    assert {oct(path.stat().st_mode)[-3:] for path in tmp_path.iterdir()} == {"600"}


def test_mismatched_passphrase_protected_or_invalid_tls_client_key_is_refused(authority: Authority) -> None:
    certificate, _ = authority.issue("app")
    _, another_key = authority.issue("app")
    _, protected = authority.issue("app", passphrase=b"words")
    for key, complaint in (
        (another_key, "does not match the client certificate"),
        (protected, "protected by a passphrase"),
        ("nothing", "not a private key"),
    ):
        with pytest.raises(InvalidConninfo, match=complaint):
            Conninfo.parse("postgresql://u@h/d", cert_pem=certificate, key_pem=key)
