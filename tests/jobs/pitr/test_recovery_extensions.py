"""Recoveries of databases whose extensions or locale the worker's usual programs lack."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.pitr.recovery import processor
from jobs.runtime import scratch
from pgbr.postgres.servers import conda, locales, server_tools
from tests import add_ons, servers
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import Protected, complete_queued

pytestmark = pytest.mark.slow
LOCALE = "de_DE.UTF-8"
TABLES = {
    "pgvector": """
        CREATE EXTENSION vector;
        CREATE TABLE items AS SELECT id, ARRAY[id, 0.5, -id]::vector(3) AS value
            FROM generate_series(1, 300) id;
        CREATE INDEX ON items USING ivfflat (value vector_l2_ops) WITH (lists = 2)""",
    "postgis": """
        CREATE EXTENSION postgis;
        CREATE TABLE items AS SELECT id,
            ST_Transform(ST_Point(id / 7.0, 50, 4326), 3857)::geometry(Point, 3857) AS value
            FROM generate_series(1, 300) id;
        CREATE INDEX ON items USING gist (value)""",
}
ROWS = "SELECT items::text FROM items ORDER BY id"


@pytest.fixture
def protect(transactional_db, superuser, tmp_path, settings, monkeypatch):
    settings.PGTOOLS_FOLDER = servers.cache()
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())

    @contextmanager
    def start(major, *names, **options) -> Iterator[Protected]:
        with add_ons.private_server(major, *names, **options) as source:
            sources.configure(source, **sources.SETTINGS, wal_keep_size="1GB", autovacuum="off")
            shop = Protected(source, superuser, tmp_path)
            shop.admin("ALTER ROLE app SUPERUSER")
            yield shop

    return start


@pytest.mark.parametrize(("major", "add_on"), [(17, "pgvector"), (17, "postgis")])
def test_an_extension_created_after_the_base_backup_is_recovered_and_drilled(protect, major, add_on):
    with protect(major, add_on) as shop:
        shop.back_up()
        shop.run(TABLES[add_on])
        shop.source.create_database("without")
        at, rows = shop.store(), shop.run(ROWS)
        shop.run("DELETE FROM items")

        shop.recover(at)
        request_pitr_drill(shop.server)
        drill = complete_queued()

        assert (len(rows), shop.run(ROWS, "copy")) == (300, rows)
        assert (drill.proof, drill.warnings) == ("proven", [])
        assert 'dumped "without"' in drill.log


def test_offline_recovery_names_the_missing_extension_package_and_works_once_installed(
    protect, settings, monkeypatch
):
    with protect(17, "pgvector") as shop, scratch.make_temporary_directory("programs") as empty:
        shop.run(TABLES["pgvector"])
        shop.back_up()
        at = shop.store()
        settings.PGTOOLS_FOLDER = empty
        monkeypatch.setenv(conda.MIRROR_VARIABLE, "file:///nonexistent")

        error = shop.attempt(at).error
        assert "pgvector could not be installed from conda-forge" in error
        assert "postgresql-17-pgvector" in error

        settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(shop.source.cluster.tools.bin)]
        shop.recover(at)
        assert shop.run(ROWS, "copy") == shop.run(ROWS)


def test_recovery_prefers_the_sources_locale_and_a_substitute_gives_the_same_rows(
    protect, tmp_path, monkeypatch
):
    orders, dump_database = [], processor.dump_database

    def sort_and_dump(job, recovered, name, *arguments):
        with recovered.login.replace_database(name).connect(tmp_path, "test") as session:
            orders.append(session.execute("SELECT min(word) FROM public.items").fetchone()[0])
        return dump_database(job, recovered, name, *arguments)

    monkeypatch.setattr(processor, "dump_database", sort_and_dump)
    with protect(17, locales=[LOCALE]) as shop:
        shop.admin(f"CREATE DATABASE german LOCALE '{LOCALE}' TEMPLATE template0")
        shop.admin(f"ALTER DATABASE german SET lc_monetary = '{LOCALE}'")
        shop.run(
            "CREATE TABLE items (id int, word text, price money);"
            "INSERT INTO items VALUES (1, 'Zug', 19.99), (2, 'apfel', 1234.5)",
            "german",
        )
        shop.back_up()
        at = shop.store()

        shop.recover(at, "real", source_database="german")
        monkeypatch.setattr(locales, "SOURCES", tmp_path / "absent")
        shop.recover(at, "stand_in", source_database="german")

        assert orders == ["apfel", "apfel" if locales.is_available(LOCALE) else "Zug"]
        for name in ("real", "stand_in"):
            assert shop.run("SELECT word || price::numeric FROM items ORDER BY id", name) == [
                "Zug19.99",
                "apfel1234.50",
            ]
