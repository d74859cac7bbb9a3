from __future__ import annotations

from pathlib import Path
from urllib.parse import urlsplit

import pytest
from django.contrib.auth.models import User

from jobs.access.secrets import decrypt
from jobs.connections.conninfo import conninfo_for
from jobs.models import Database
from pgbr.postgres.servers.free_port import free_port
from tests import servers
from tests.dashboard.management.conftest import Call
from tests.pgbr.postgres.client.connection.certificates import Authority

SECRET = "s3cret-passw0rd"


def test_add_database_tests_a_url_from_stdin_and_stores_it_encrypted(
    call: Call, superuser: User, url: str
) -> None:
    said = call("add_database", "shop", "--url", "-", stdin=f"{url}\n")

    assert said.code == 0
    assert "PostgreSQL 17" in said.out
    assert "a primary" in said.out
    database = Database.objects.get(name="shop", user=superuser)
    assert conninfo_for(database).dbname == urlsplit(url).path.strip("/")
    assert database.checked_at is not None
    password = urlsplit(url).password or "?"
    assert password not in said.out + said.err
    assert password not in database.sealed_url


def test_add_database_with_json_prints_only_one_json_object(call: Call, superuser: User, url: str) -> None:
    said = call("add_database", "shop", "--url", "-", "--json", stdin=url)

    (printed,) = said.objects
    assert printed["name"] == "shop"
    assert printed["facts"]["version"].startswith("17")
    assert printed["id"] == str(Database.objects.get().id)


def test_add_database_warns_about_a_password_on_the_command_line(
    call: Call, superuser: User, url: str
) -> None:
    said = call("add_database", "shop", "--url", url)

    assert said.code == 0
    assert "--url -" in said.err


def test_add_database_with_no_check_accepts_an_unreachable_server(call: Call, superuser: User) -> None:
    unreachable = f"postgresql://u:{SECRET}@127.0.0.1:{free_port()}/x"

    assert call("add_database", "later", "--url", "-", "--no-check", stdin=unreachable).code == 0
    assert Database.objects.get().facts is None


def test_add_database_user_option_sets_the_owner(call: Call, superuser: User, user: User) -> None:
    url = servers.get(17).superuser_url()
    assert call("add_database", "shop", "--url", "-", "--user", user.username, stdin=url).code == 0
    assert Database.objects.get().user == user


def _refusals() -> dict[str, tuple[str, str]]:
    """name -> (URL, where HOST is the real server's address; what the message must hold)"""
    return {
        "another scheme": (f"mysql://u:{SECRET}@HOST/pgbr", "postgresql://"),
        "nobody listens": (f"postgresql://u:{SECRET}@127.0.0.1:{free_port()}/x", "refused"),
        "unknown host": (f"postgresql://u:{SECRET}@nowhere.invalid/x", "nowhere.invalid"),
        "wrong password": (f"postgresql://pgbr:{SECRET}@HOST/pgbr", "password authentication failed"),
        "a socket of the machine": ("postgresql://u@/x?host=/tmp", "superuser"),
        "nothing": ("", "URL"),
    }


@pytest.mark.parametrize("case", _refusals())
def test_add_database_rejects_a_bad_url_and_saves_nothing(
    call: Call, user: User, url: str, case: str
) -> None:
    given, expected = _refusals()[case]
    address = urlsplit(url).netloc.rpartition("@")[2]

    said = call(
        "add_database", "shop", "--url", "-", "--user", user.username, stdin=given.replace("HOST", address)
    )

    assert said.code == 2, said
    assert expected in said.err
    assert SECRET not in said.out + said.err
    assert not Database.objects.exists()


def test_add_database_error_names_a_database_that_does_not_exist(
    call: Call, superuser: User, url: str
) -> None:
    said = call("add_database", "shop", "--url", "-", stdin=f"{url.rpartition('/')[0]}/dropped_meanwhile")

    assert said.code == 2
    assert "dropped_meanwhile" in said.err
    assert not Database.objects.exists()


def test_add_database_rejects_a_name_that_the_user_already_has(call: Call, shop: str, url: str) -> None:
    said = call("add_database", shop, "--url", "-", stdin=url)

    assert said.code == 2
    assert "'shop' already exists" in said.err
    assert Database.objects.count() == 1


def test_add_database_without_a_url_or_terminal_fails_instead_of_prompting(
    call: Call, superuser: User
) -> None:
    said = call("add_database", "shop")

    assert said.code == 2
    assert "--url -" in said.err


def test_add_database_error_names_a_missing_ca_file(
    call: Call, superuser: User, url: str, tmp_path: Path
) -> None:
    missing = str(tmp_path / "ca.pem")

    said = call("add_database", "shop", "--url", "-", "--ca-file", missing, stdin=url)

    assert said.code == 2
    assert "--ca-file: the file cannot be read" in said.err


def test_add_database_reads_the_connection_from_a_psql_command_on_stdin(
    call: Call, superuser: User, url: str
) -> None:
    pasted = f"# production\npsql \\\n  '{url}?schema=public'\n"

    said = call("add_database", "shop", "--url", "-", stdin=pasted)

    assert (said.code, "all schemas" in said.err) == (0, True)
    assert Database.objects.get().checked_at is not None


def test_failed_login_with_a_percent_sign_in_the_password_explains_url_encoding(
    call: Call, superuser: User, url: str
) -> None:
    wrong = url.replace(f":{urlsplit(url).password}@", ":p%41ss@")

    assert "write % as %25" in call("add_database", "shop", "--url", "-", stdin=wrong).err


def test_the_key_in_a_combined_pem_file_is_stored_only_encrypted(
    call: Call, superuser: User, tmp_path: Path
) -> None:
    certificate, key = Authority().issue("app")
    (path := tmp_path / "combined.pem").write_text(key + certificate)
    files = [f"--{name}-file={path}" for name in ("ca", "cert", "key")]

    said = call("add_database", "shop", "--url", "-", "--no-check", *files, stdin="postgresql://a@db.test/d")

    assert said.code == 0, said.err
    row = Database.objects.get()
    assert row.client_certificate == row.ca_certificate == certificate.strip()
    assert key.strip() in decrypt(row.sealed_client_key, "")
