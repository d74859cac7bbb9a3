from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed, InvalidConninfo, ToolFailed
from tests import servers
from tests.pgbr.postgres.conftest import Place

MISLEADING = {
    "PGHOST": "127.0.0.2",
    "PGHOSTADDR": "127.0.0.2",
    "PGPORT": "1",
    "PGUSER": "nobody",
    "PGDATABASE": "nowhere",
    "PGSSLMODE": "verify-full",
    "PGSSLROOTCERT": "/nowhere/root.crt",
    "PGREQUIREAUTH": "none",
    "PGCHANNELBINDING": "require",
    "PGTARGETSESSIONATTRS": "standby",
    "PGOPTIONS": "-c nonsense=1",
    "PGREQUIREPEER": "nobody",
    "PGCLIENTENCODING": "LATIN1",
    "PGAPPNAME": "theirs",
    "PGGSSENCMODE": "require",
}


def test_connection_ignores_libpq_environment_variables(shop: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in MISLEADING.items():
        monkeypatch.setenv(name, value)
    with shop.connect() as conn:
        row = conn.execute(
            "SELECT current_user, current_setting('application_name'), current_setting('client_encoding')"
        ).fetchone()
    assert row == (servers.APP, "pgbr/test", "UTF8")


def test_connections_never_use_the_workers_pgpass_file_or_pgpassword(
    shop: Place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    password = servers.PASSWORDS[servers.APP].replace("\\", "\\\\").replace(":", "\\:")
    (tmp_path / ".pgpass").write_text(f"*:*:*:*:{password}\n")
    (tmp_path / ".pgpass").chmod(0o600)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PGPASSWORD", servers.PASSWORDS[servers.APP])
    without = shop.as_user(servers.APP, "")
    with pytest.raises(ConnectionFailed, match="no password supplied"):
        without.connect(shop.folder, "pgbr/test")
    with pytest.raises(ToolFailed, match="no password supplied"):
        shop.dump({}, without)


def test_client_tool_gets_the_password_by_passfile_and_no_other_worker_variables(
    shop: Place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "x")
    environment = shop.conninfo.environment(tmp_path, "pgbr/7")
    assert set(environment) - {"PATH", "LC_ALL", "KRB5CCNAME"} == {n for n in environment if n[:2] == "PG"}
    assert environment["PGAPPNAME"] == "pgbr/7"
    assert not [value for value in environment.values() if servers.PASSWORDS[servers.APP] in value]
    assert oct(os.stat(environment["PGPASSFILE"]).st_mode)[-3:] == "600"


def test_connection_error_names_host_database_and_user_but_not_the_password(
    shop: Place, tmp_path: Path
) -> None:
    wrong = shop.as_user(servers.APP, "wr0ng-secret")
    place = f'127.0.0.1:{shop.server.port}, database "{shop.name}", as "app"'
    with pytest.raises(ConnectionFailed, match=f"^Cannot connect to {place}: password") as caught:
        wrong.connect(tmp_path, "pgbr/test")
    assert "wr0ng-secret" not in str(caught.value)
    assert caught.value.__context__ is None
    with pytest.raises(ConnectionFailed, match='database "gone" does not exist'):
        shop.conninfo.replace_database("gone").connect(tmp_path, "pgbr/test")
    with pytest.raises(ConnectionFailed, match="Check the host name"):
        Conninfo.parse("postgresql://u@nowhere.invalid/d").connect(tmp_path, "pgbr/test")
    with pytest.raises(ConnectionFailed, match=r"Connection refused. Check that PostgreSQL is running"):
        Conninfo.parse("postgresql://u@127.0.0.1:1/d").connect(tmp_path, "pgbr/test")


def test_multi_host_url_connects_to_the_reachable_host(shop: Place, tmp_path: Path) -> None:
    url = shop.url.replace(f"127.0.0.1:{shop.server.port}", f"127.0.0.1:1,127.0.0.1:{shop.server.port}")
    conninfo = Conninfo.parse(url)
    conninfo.connect(tmp_path, "pgbr/test").close()
    assert shop.dump({"schema_only": True}, conninfo)[0].startswith(b"PGDMP")


def test_only_superusers_may_connect_with_a_unix_socket_and_a_passfile(shop: Place, tmp_path: Path) -> None:
    theirs = tmp_path / "theirs"
    password = servers.PASSWORDS[servers.APP].replace("\\", "\\\\").replace(":", "\\:")
    theirs.write_text(f"*:*:*:*:{password}\n")
    theirs.chmod(0o600)
    url = f"postgresql://app@/{shop.name}?host={shop.server.host}&port={shop.server.port}&passfile={theirs}"
    conninfo = Conninfo.parse(url, trusted=True)
    conninfo.connect(tmp_path, "pgbr/test").close()
    assert shop.dump({"schema_only": True}, conninfo)[0].startswith(b"PGDMP")
    with pytest.raises(InvalidConninfo, match="superusers"):
        Conninfo.parse(url)


@pytest.mark.parametrize(
    ("fields", "complaint"),
    [
        ({"sslmode": "verify-full"}, "Provide the CA certificate"),
        ({"sslmode": "sometimes"}, "TLS mode must be one of"),
        ({"ca_pem": "not pem"}, "CA certificate is not in PEM"),
        ({"cert_pem": "x"}, "Provide both"),
        ({"cert_pem": "x", "key_pem": "y"}, "client certificate is not in PEM"),
    ],
)
def test_invalid_or_incomplete_connection_tls_settings_are_refused(
    fields: dict[str, str], complaint: str
) -> None:
    with pytest.raises(InvalidConninfo, match=complaint):
        Conninfo.parse("postgresql://u@h/d", **fields)  # type: ignore[arg-type]


def test_sslrootcert_system_requires_verify_full_and_uses_the_public_ca_bundle(tmp_path: Path) -> None:
    with pytest.raises(InvalidConninfo, match="sslrootcert=system needs sslmode=verify-full"):
        Conninfo.parse("postgresql://u@h/d?sslrootcert=system&sslmode=require")
    conninfo = Conninfo.parse("postgresql://u@h/d?sslrootcert=system")
    assert conninfo.options["sslmode"] == "verify-full"
    bundle = conninfo.environment(tmp_path, "pgbr/test")["PGSSLROOTCERT"]
    assert b"BEGIN CERTIFICATE" in Path(bundle).read_bytes()


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u:p%40ss%2F%3A%20w@db.example.com/shop",
        "postgresql://u@h1:1,h2:2,[2001:db8::1]:3/shop?target_session_attrs=primary",
        "postgresql://u:secret@%2Ftmp%2Fsock:5433/shop?sslmode=disable",
        "postgresql://u@/shop?hostaddr=10.0.0.1&options=-c%20statement_timeout%3D0%20-c%20a%3Db%2Bc",
        "postgresql://u@h/shop?sslmode=verify-full&sslrootcert=system",
    ],
)
def test_connection_url_survives_a_parse_and_format_round_trip(url: str) -> None:
    given = Conninfo.parse(url, trusted=True)
    again = Conninfo.parse(given.url(), trusted=True)

    assert (again.server, again.user, again.password, again.dbname) == (
        given.server, given.user, given.password, "shop",
    )  # fmt: skip
    assert again.options == given.options
    assert given.password not in given.masked() or not given.password


def test_passfile_is_written_as_utf8_regardless_of_the_locale(tmp_path: Path) -> None:
    written = (
        "from pathlib import Path; from pgbr.postgres.client.connection.conninfo import Conninfo;"
        f"Conninfo.parse('postgresql://a:gr%C3%BCn@h/d').environment(Path({str(tmp_path)!r}), 'x')"
    )
    strict = ["-X", "warn_default_encoding", "-W", "error::EncodingWarning"]  # fail if the locale is used
    subprocess.run([sys.executable, *strict, "-c", written], check=True)
    assert "grün" in (tmp_path / "passfile").read_text(encoding="utf-8")
