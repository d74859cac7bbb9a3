"""Restores and migrations return the same binary values, whatever formats the two sides use for text."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest
from psycopg import sql

from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupJob, RestoreJob
from jobs.undo.operations import redo, undo
from tests import add_ons, exact_values, servers
from tests.deploy.pooler import run_pgbouncer
from tests.exact_values import binary_values, session_at
from tests.jobs.restore.conftest import Failing, Restores, completed, number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ARGENTINE, GERMAN, BRITISH, JAPANESE = LOCALES = ("es_AR.UTF-8", "de_DE.UTF-8", "en_GB.UTF-8", "ja_JP.UTF-8")
PRICES = "CREATE TABLE prices AS SELECT '19.99'::money AS price"
NESTED = """
CREATE DOMAIN cost AS money[]; CREATE TYPE offer AS (costs cost); CREATE TABLE offers (id int, offer offer);
INSERT INTO offers VALUES (1, ROW('{19.99}'))"""
OFFER = "(SELECT (offer).costs[1] FROM offers) AS offered"
ODD_FORMATS = {
    "DateStyle": "SQL, DMY", "IntervalStyle": "sql_standard", "TimeZone": "Australia/Sydney",
    "array_nulls": "off", "bytea_output": "escape", "client_encoding": "SJIS", "extra_float_digits": "-15",
    "standard_conforming_strings": "off", "timezone_abbreviations": "Australia", "xmloption": "document",
}  # fmt: skip
EXACT = "The stored values are exact"


@pytest.fixture(scope="module")
def localized() -> Iterator[servers.TestServer]:
    """The role that restores has the British format, and an odd value for every other setting."""
    with add_ons.private_server(17, locales=[*LOCALES, "en_US.UTF-8"]) as server:
        alter(server, "ROLE restorer", ODD_FORMATS | {"lc_monetary": BRITISH})
        yield server


@pytest.fixture(scope="module")
def kinds(localized: servers.TestServer) -> str:
    """The URL of a database with every type, whose owner has the Argentine format there."""
    url = localized.create_database("kinds")
    exact_values.create_table(url)
    exact_values.add_rows(url, 0)
    with session_at(url) as session:
        session.execute(f"{NESTED}; CREATE TABLE more AS TABLE kinds")
    alter(localized, "DATABASE kinds", ODD_FORMATS | {"lc_monetary": GERMAN})
    alter(localized, "ROLE app IN DATABASE kinds", {"lc_monetary": ARGENTINE})
    return url


@pytest.fixture
def pooler(localized: servers.TestServer) -> Iterator[int]:
    login = f"user={servers.RESTORER} password={servers.PASSWORDS[servers.RESTORER]}"
    with run_pgbouncer(f"* = host=127.0.0.1 port={localized.port} {login}\n", "session") as port:
        yield port


def alter(server: servers.TestServer, subject: str, settings: dict[str, str]) -> None:
    server.execute(sql.SQL("".join(f"ALTER {subject} SET {k} = '{v}';" for k, v in settings.items())))


def source(restores: Restores, server: servers.TestServer, statements: str, locale: str) -> str:
    """Return the URL of a new database whose locale is set in a way that a restore does not copy."""
    url = server.url(restores.target(server, statements))
    return f"{url}?options=-c%20lc_monetary%3D{locale}"


def restore(
    restores: Restores, server: servers.TestServer, backup: Any, mode: str = "new", **flags: Any
) -> tuple[RestoreJob, str]:
    name = restores.name() if mode == "new" else restores.target(server)
    # A script that creates its database also alters roles.
    at = restores.at(server, name, servers.SUPERUSER if mode == "replace" else servers.RESTORER)
    return completed(restores.take(at, backup, mode, name, flags)), server.url(name)


def assert_same(url: str, original: str) -> None:
    for table in ("kinds", OFFER):
        assert binary_values(url, table) == binary_values(original, table)


def without_record(backup: BackupJob) -> BackupJob:
    del backup.manifest_dict["database"]["lc_monetary"]
    backup.save(update_fields=["manifest"])
    return backup


@pytest.mark.parametrize(
    ("dump", "mode", "flags"),
    [
        ({"format": "directory"}, "new", {"jobs": 2}),
        ({}, "empty", {"single_transaction": True}),
        ({"format": "plain", "create": True}, "replace", {}),
    ],
    ids=["parallel", "directly", "script that reconnects"],
)
def test_restore_keeps_exact_values_despite_different_locale_and_format_settings(
    restores: Restores, localized: servers.TestServer, kinds: str, dump: dict, mode: str, flags: dict
) -> None:
    _, url = restore(restores, localized, restores.backups.take(kinds, dump), mode, **flags)
    assert_same(url, kinds)


def test_table_restore_undo_and_redo_keep_exact_values_despite_locale_settings(
    restores: Restores, localized: servers.TestServer
) -> None:
    name = restores.target(localized, f"{NESTED}; CREATE TABLE lists AS SELECT '{{NULL}}'::text[]")
    url = localized.url(name)
    backup = restores.backups.take(f"{url}?options=-c%20lc_monetary%3D{ARGENTINE}", {})
    with session_at(url) as session:
        stored, lists = binary_values(url, OFFER), binary_values(url, "lists")
        session.execute("UPDATE offers SET offer = ROW('{1234.56}')")
    changed, flags = binary_values(url, OFFER), {"tables": ["offers", "lists"]}
    row = completed(restores.take(restores.at(localized, name), backup, "existing", name, flags))
    assert (binary_values(url, OFFER), binary_values(url, "lists")) == (stored, lists)
    for action, expected in ((undo, changed), (redo, stored)):
        action(row, by=row.user)
        row.refresh_from_db()
        assert binary_values(url, OFFER) == expected


@pytest.mark.parametrize(
    ("staged", "jobs", "method"), [(False, 1, "a single pipe"), (False, 2, "parallel"), (True, 2, "staged")]
)
def test_migration_keeps_exact_values_when_the_target_lacks_the_monetary_locale(
    restores: Restores, kinds: str, staged: bool, jobs: int, method: str
) -> None:
    server, name = servers.get(17), restores.name()
    at = restores.at(server, name)
    row = restores.migrate(
        MigrationOrder(kinds, at, "new", name, restore_flags={"jobs": jobs}, staged=staged)
    )
    assert f"method: {method}" in completed(row).log
    assert_same(server.url(name), kinds)
    assert any(EXACT in one and f"Install {ARGENTINE}" in one for one in row.warnings)


@pytest.mark.parametrize(("mode", "flags"), [("new", {}), ("empty", {"single_transaction": True})])
def test_restore_through_a_pooler_keeps_exact_values_despite_format_settings(
    restores: Restores, localized: servers.TestServer, kinds: str, pooler: int, mode: str, flags: dict
) -> None:
    name = f"pooled_{mode}"
    restores.made.append((localized, name if mode == "new" else restores.target(localized, name=name)))
    at = restores.backups.register(f"postgresql://restorer:any@127.0.0.1:{pooler}/{name}")
    completed(restores.take(at, restores.backups.take(kinds, {}), mode, name, flags))
    assert_same(localized.url(name), kinds)


def test_migration_from_a_pooler_keeps_exact_values_despite_format_settings(
    restores: Restores, localized: servers.TestServer, kinds: str, pooler: int
) -> None:
    name = restores.name()
    at = restores.at(localized, name, servers.SUPERUSER)
    pooled = f"postgresql://restorer:any@127.0.0.1:{pooler}/kinds"
    completed(restores.migrate(MigrationOrder(pooled, at, "new", name)))
    assert_same(localized.url(name), kinds)


def test_migration_uses_the_sources_lc_monetary_and_warns_of_other_fraction_digits(
    restores: Restores, localized: servers.TestServer
) -> None:
    statements = """CREATE TABLE prices (price money CHECK (price::numeric >= 50));
        SET lc_monetary = 'ja_JP.UTF-8'; INSERT INTO prices VALUES (1999);
        CREATE MATERIALIZED VIEW amounts AS SELECT price::numeric FROM prices"""
    url, name = source(restores, localized, statements, JAPANESE), restores.name()
    row = restores.migrate(MigrationOrder(url, restores.at(localized, name, servers.SUPERUSER), "new", name))
    assert number(localized, name, "TABLE amounts") == 1999
    (warning,) = completed(row).warnings
    assert "2 fraction digits instead of 0, so every amount appears 100 times smaller" in warning
    localized.execute(sql.SQL(re.findall("ALTER DATABASE .*;", warning)[0]))
    assert number(localized, name, "SELECT price::numeric FROM prices") == 1999


@pytest.mark.parametrize("statements", [PRICES, NESTED], ids=["column", "nested"])
def test_a_missing_locale_stops_a_restore_of_money(
    failing: Failing, localized: servers.TestServer, statements: str
) -> None:
    """Read with lc_monetary C, 19,99 would be 1999.00."""
    backup = failing.restores.backups.take(source(failing.restores, localized, statements, ARGENTINE), {})
    failing.take(backup, "new", {}, f"Install {ARGENTINE}")


def test_restore_warns_of_a_missing_locale_for_a_money_column_late_in_a_script(
    restores: Restores, localized: servers.TestServer
) -> None:
    padding = f"CREATE TABLE a (); COMMENT ON TABLE a IS '{'x' * 70_000}'"
    for statements, is_reported in ((f"{padding}; {PRICES}", True), (padding, False)):
        backup = restores.backups.take(
            source(restores, localized, statements, ARGENTINE), {"format": "plain"}
        )
        row, _ = restore(restores, servers.get(17), backup)
        assert (f"lacks the locale {ARGENTINE}" in str(row.warnings)) == is_reported


def test_money_restores_without_the_source_locale_if_the_target_format_is_the_same(
    restores: Restores, localized: servers.TestServer
) -> None:
    original = source(restores, localized, PRICES, "en_US.UTF-8")
    row, url = restore(restores, servers.get(17), restores.backups.take(original, {}))
    (warning,) = row.warnings  # None is about money.
    assert warning.startswith("Existing roles lack the source's settings: DateStyle of restorer")
    assert binary_values(url, "prices") == binary_values(original, "prices")


def test_dump_without_recorded_lc_monetary_uses_the_targets_format_with_a_warning(
    restores: Restores, localized: servers.TestServer
) -> None:
    original = source(restores, localized, PRICES, BRITISH)
    backup = restores.backups.take(original, {})
    for dump in (restores.upload(restores.backups.artifact(backup)), without_record(backup)):
        row, url = restore(restores, localized, dump)
        assert binary_values(url, "prices") == binary_values(original, "prices")
        assert ["does not record the lc_monetary" in one for one in row.warnings] == [True]


def test_dump_without_recorded_lc_monetary_uses_its_dumped_database_setting(
    restores: Restores, localized: servers.TestServer
) -> None:
    name = restores.target(localized, PRICES)
    alter(localized, f'DATABASE "{name}"', {"lc_monetary": ARGENTINE})
    backup, copy = restores.backups.take(localized.url(name), {}), restores.name()
    upload = restores.upload(restores.backups.artifact(backup))
    completed(restores.take(restores.at(localized, copy, servers.SUPERUSER), upload, "new", copy))
    assert binary_values(localized.url(copy), "prices") == binary_values(localized.url(name), "prices")
