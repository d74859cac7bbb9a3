"""What people paste for an address, and its parts one by one."""

from __future__ import annotations

import pytest

from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.connection.user_input import build_url, normalize_url

PLAIN = "postgresql://app:p%40ss@db.test:5433/shop?sslmode=require"


@pytest.mark.parametrize(
    "pasted",
    [
        PLAIN,
        f"  {PLAIN}\n",
        f'"{PLAIN}"',
        f"DATABASE_URL={PLAIN}",
        f"export DATABASE_URL='{PLAIN}'",
        f'DATABASE_URL: "{PLAIN}"',
        f"psql {PLAIN}",
        f'psql "{PLAIN}"',
        PLAIN.replace("postgresql://", "postgresql+psycopg://"),
        "jdbc:postgresql://db.test:5433/shop?user=app&password=p%40ss&sslmode=require",
        "host=db.test port=5433 dbname=shop user=app password=p@ss sslmode=require",
        "psql 'host=db.test port=5433 dbname=shop user=app password=p@ss sslmode=require'",
    ],
)
def test_the_address_is_understood_as_other_programs_write_it(pasted: str) -> None:
    found = Conninfo.parse(normalize_url(pasted))
    assert (found.host, found.port, found.dbname, found.user) == ("db.test", "5433", "shop", "app")
    assert found.password == "p@ss"
    assert found.options == {"sslmode": "require"}


@pytest.mark.parametrize("text", ["", "shop", "https://db.test/shop", "mysql://a@b/c", "a=b=c", "host="])
def test_what_is_no_address_comes_back_to_be_refused(text: str) -> None:
    assert normalize_url(text) == text


def test_a_url_with_an_equals_sign_in_it_is_left_alone() -> None:
    url = "postgres://app:a=b@db.test/shop?options=-csearch_path%3Dshop"
    assert normalize_url(url) == url


PARTS = [
    {"host": "db.test", "port": "5433", "dbname": "shop", "user": "app", "password": "p@ss:w/ %41?#"},
    {"host": "2001:db8::1", "port": "", "dbname": "a shop/b", "user": "a@b", "password": ""},
    {"host": "a.test,b.test", "port": "5432,5433", "dbname": "shop", "user": "app", "password": "x"},
    {"host": "a.test,b.test", "port": "6432", "dbname": "shop", "user": "app", "password": "x"},
    {"host": "/run/postgresql", "port": "", "dbname": "shop", "user": "app", "password": ""},
]


@pytest.mark.parametrize("parts", PARTS)
def test_parts_mean_what_was_typed(parts: dict[str, str]) -> None:
    found = Conninfo.parse(build_url(parts), trusted=True)
    read = (found.host, found.dbname, found.user, found.password)
    assert read == (parts["host"], parts["dbname"], parts["user"], parts["password"])
    assert found.port in (parts["port"], "5432", ",".join([parts["port"]] * 2))
