"""A recovery drill loads a sample of every table under the source's settings, and compares the values."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from dashboard.health.pitr_status import status_with_problems
from jobs.drill.recovery import sample as drill_load
from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.drill.summary import describe_comparison
from jobs.restore.preflight.money import FormatCheck
from pgbr.postgres.dumpfiles.archive import sample
from pgbr.postgres.servers import server_tools
from tests import add_ons, servers
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import Protected, run_queued
from tests.servers import TestServer

pytestmark = pytest.mark.slow
ARGENTINE, GERMAN = "es_AR.UTF-8", "de_DE.UTF-8"
PRICES = "CREATE TABLE prices AS SELECT id, 19.99::money AS price FROM generate_series(1, 5000) id;"
AWKWARD = """
    CREATE TYPE mood AS ENUM ('sad', 'fine', 'glad');
    CREATE TYPE pair AS (mood mood, price money);
    CREATE TABLE types AS SELECT '{glad}'::mood[] AS moods, ROW('sad', 1.5)::pair AS pair,
        '{a,NULL}'::text[] AS t, 'prices'::regclass AS class, 'Infinity'::float8 - 'Infinity' AS nan,
        0.1::float8 + 0.2 AS sum, now() AS at, '-1 day 2 hours'::interval AS span,
        E'\\\\.\\n\\t' AS "Größe %s", NULL::int AS nothing;
    CREATE TABLE grants AS SELECT acldefault('r', 'app'::regrole) AS acl, 1 AS id;
    CREATE TABLE hashed (mood mood) PARTITION BY HASH (mood);
    CREATE TABLE even PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE odd PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    INSERT INTO hashed VALUES ('sad'), ('fine'), ('glad');
    CREATE TABLE parent (gone int, id int, twice int GENERATED ALWAYS AS (id * 2) STORED);
    CREATE TABLE child () INHERITS (parent);
    INSERT INTO parent (id) VALUES (1); INSERT INTO child (id) VALUES (2);
    ALTER TABLE parent DROP gone;
    CREATE TABLE empty (id int);
    CREATE TABLE no_columns (); INSERT INTO no_columns DEFAULT VALUES;
    CREATE UNLOGGED TABLE cache AS SELECT 1 AS id;
    ALTER TABLE prices ADD PRIMARY KEY (id), ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY everyone ON prices USING (true);
    CREATE TABLE orders (id int REFERENCES prices); INSERT INTO orders VALUES (5000);
    CREATE TABLE long AS SELECT repeat(md5(id::text), 20000) AS body FROM generate_series(1, 5) id;
    SELECT lo_from_bytea(0, 'content')
"""
# The planner would call it for a SELECT on the table, and the load does for the constraint.
UNTRUSTED = """
    CREATE FUNCTION harmless(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('is_superuser')::bool THEN RAISE 'called by a superuser'; END IF;
        RETURN $1;
    END $$;
    CREATE INDEX ON prices ((id + harmless(1)));
    ALTER TABLE prices ADD CHECK (harmless(id) > 0)
"""


@pytest.fixture(scope="module")
def source() -> Iterator[TestServer]:
    with add_ons.private_server(17, locales=[ARGENTINE, GERMAN]) as server:
        own = {"wal_keep_size": "1GB", "autovacuum": "off", "lc_monetary": ARGENTINE}
        sources.configure(server, **sources.SETTINGS, **own, intervalstyle="sql_standard")
        server.execute(b"ALTER ROLE app REPLICATION")
        yield server


@pytest.fixture
def shop(transactional_db, source, superuser, tmp_path, settings, monkeypatch) -> Protected:
    settings.PGTOOLS_FOLDER = servers.cache()
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    protected = Protected(source, superuser, tmp_path)
    protected.run(PRICES)
    return protected


def drill(shop):
    if not hasattr(shop, "follower"):
        shop.back_up()
        shop.store()
    request_pitr_drill(shop.server)
    row = run_queued()
    shop.server.refresh_from_db()
    return row


def test_pitr_drill_compares_sample_rows_of_every_kind_of_table_as_a_non_superuser(shop):
    shop.run(AWKWARD)
    shop.run(UNTRUSTED)
    shop.admin("ALTER DATABASE shop SET array_nulls = off")
    for encoding in ("LATIN1", "SQL_ASCII"):
        shop.admin(f"CREATE DATABASE {encoding} ENCODING {encoding} LOCALE 'C' TEMPLATE template0")
        create = "DO $$ BEGIN EXECUTE format('CREATE TABLE %I AS SELECT %1$L %1$I', E'caf\\351'); END $$"
        shop.admin(create, encoding.lower())

    row = drill(shop)

    assert row.proof == "proven", (row.error, row.warnings)
    # Of prices 1,000 rows count, and of the long ones 2.
    assert describe_comparison(row).startswith("1,013 rows in 12 tables, as a sample."), row.log
    assert [warning for warning in row.warnings if "unlogged" not in warning] == []
    assert status_with_problems(shop.server)["tested"]


def test_pitr_drill_fails_if_lc_monetary_makes_money_values_load_incorrectly(shop, monkeypatch):
    monkeypatch.setattr(FormatCheck, "_loadable", lambda _self, _written, source: source)
    shop.source.create_database("german")
    shop.admin(f"ALTER DATABASE german SET lc_monetary = '{GERMAN}'")
    shop.run(PRICES, "german")

    row = drill(shop)
    assert row.proof == "failed"
    assert 'database "german"' in row.error
    assert "invalid input syntax for type money" in row.error

    shop.source.drop_database("german")
    shop.store()
    row = drill(shop)
    assert row.proof == "failed"
    assert "The table public.prices has other values in price." in row.error
    assert not status_with_problems(shop.server)["tested"]


def test_pitr_drill_passes_with_gaps_and_names_tables_and_locales_it_cannot_test(shop, monkeypatch):
    shop.admin(
        """CREATE EXTENSION file_fdw;
        CREATE FUNCTION size(text) RETURNS int IMMUTABLE LANGUAGE internal AS 'textlen';
        CREATE TABLE needy (name text CHECK (size(name) > 0)); INSERT INTO needy VALUES ('a');
        CREATE TABLE huge AS SELECT repeat('x', 5000000) AS body"""
    )
    monkeypatch.setattr(sample, "MAX_ROW_BYTES", 1000)
    take_sample = drill_load.take_sample

    def with_unknown_locale(*arguments):
        found = take_sample(*arguments)
        return replace(found, settings=found.settings | {"lc_monetary": "xx_XX.UTF-8"})

    monkeypatch.setattr("jobs.drill.recovery.processor.take_sample", with_unknown_locale)

    row = drill(shop)

    assert row.proof == "partly", row.error
    not_loaded, too_long, no_locale = row.warnings
    assert "The values of public.needy were not compared" in not_loaded
    assert "public.huge are too long" in too_long
    assert "not tested with the source's lc_monetary = xx_XX.UTF-8" in no_locale
    assert describe_comparison(row).startswith("1,000 rows in 1 table,")
