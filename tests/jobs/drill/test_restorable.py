"""Backups that exceed the limits for uploads, or whose names are not UTF-8, can be restored."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
from psycopg import sql

from jobs.migrate.enqueue import MigrationOrder
from jobs.models.history import DrillOutcome
from pgbr.postgres.dumpfiles.archive import contents, large_objects, tar, toc
from pgbr.postgres.dumpfiles.script import buffer
from tests import servers
from tests.jobs.backup.conftest import MakeSource
from tests.jobs.drill.conftest import Drills
from tests.jobs.restore.conftest import Restores, completed, number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

LARGE_OBJECTS = """
CREATE TABLE kept AS SELECT 1 AS n; CREATE TABLE omitted (n int);
DO $$ DECLARE made oid; BEGIN FOR n IN 1..150 LOOP
    made := lo_from_bytea(0, n::text::bytea);
    EXECUTE format('GRANT SELECT ON LARGE OBJECT %s TO PUBLIC', made);
    EXECUTE format('COMMENT ON LARGE OBJECT %s IS %L', made, n);
END LOOP; END $$;
"""
LARGE_OBJECT_DIGEST = """
SELECT md5(string_agg(concat(oid, lo_get(oid), lomacl, obj_description(oid, 'pg_largeobject')), ''
    ORDER BY oid)) FROM pg_largeobject_metadata
"""
LATIN_1 = """
CREATE SCHEMA "bücher";
CREATE TABLE "größe" ("länge" serial PRIMARY KEY); INSERT INTO "größe" DEFAULT VALUES;
CREATE TABLE "bücher"."äpfel" AS SELECT 'süß' AS "wört";
CREATE TABLE plain AS SELECT 1 AS n;
DO $$ BEGIN EXECUTE format('COMMENT ON DATABASE %I IS %L', current_database(), 'café'); END $$;
""".encode("latin-1")
LATIN_1_CHECK = """
SELECT (SELECT "länge" FROM "größe"), (SELECT "wört" = 'süß' FROM "bücher"."äpfel"),
    shobj_description(oid, 'pg_database') = 'café' FROM pg_database WHERE datname = current_database()
""".encode("latin-1")


@pytest.mark.parametrize("form", ["custom", "directory", "tar"])
def test_backup_with_more_large_objects_than_the_upload_limit_can_be_restored(
    restores: Restores, make_source: MakeSource, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    monkeypatch.setattr(toc, "MAX_ENTRIES", 100)
    monkeypatch.setattr(tar, "MAX_MEMBERS", 100)
    monkeypatch.setattr(contents, "MAX_SIZED_MEMBERS", 20)
    monkeypatch.setattr(large_objects, "UNFOLDED_ENTRIES", 10)
    source = make_source(16, LARGE_OBJECTS)
    server, name = source.server, restores.name()
    target = restores.at(server, name, servers.SUPERUSER)
    flags = {"exclude_tables": ["omitted"]}  # needs a list file, which must name the folded entries
    if form == "custom":
        moved = restores.name()
        copy = restores.at(server, moved, servers.SUPERUSER)
        completed(restores.migrate(MigrationOrder(source.url, copy, "new", moved, restore_flags=flags)))
        assert number(server, moved, LARGE_OBJECT_DIGEST) == number(server, source.name, LARGE_OBJECT_DIGEST)
    completed(restores.take(target, restores.backups.take(source.url, {"format": form}), "new", name, flags))
    assert number(server, name, LARGE_OBJECT_DIGEST) == number(server, source.name, LARGE_OBJECT_DIGEST)
    assert number(server, name, "SELECT to_regclass('omitted')") is None


def test_statement_over_the_upload_size_limit_restores_from_a_backup_not_an_upload(
    restores: Restores, make_source: MakeSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(buffer, "MAX_STATEMENT_BYTES", 1 << 20)
    source = make_source(17, "CREATE TABLE t AS SELECT repeat('x', 3000000) AS v")
    backup = restores.backups.take(source.url, {"format": "plain", "inserts": True})
    name = restores.name()
    target = restores.at(source.server, name, servers.SUPERUSER)
    upload = restores.upload(restores.backups.artifact(backup))
    assert "limit for uploads" in (restores.take(target, upload, "new", name).error or "")
    completed(restores.take(target, backup, "new", name))
    assert number(source.server, name, "SELECT length(v) FROM t") == 3_000_000


def test_latin_1_names_in_a_sql_ascii_database_survive_drill_restore_and_migration(
    drills: Drills, make_source: MakeSource
) -> None:
    restores, source = drills.restores, make_source(17)
    server = source.server
    server.drop_database(source.name)
    create = "CREATE DATABASE {} OWNER app ENCODING 'SQL_ASCII' TEMPLATE template0 LOCALE 'C'"
    server.execute(sql.SQL(create).format(sql.Identifier(source.name)))
    with psycopg.connect(source.url, client_encoding="SQL_ASCII") as session:
        session.execute(LATIN_1)

    def assert_restored(row: Any, name: str) -> None:
        # The access check cannot read these names, and says so.
        warnings = [one for one in completed(row).warnings if "Access check: it did not finish" not in one]
        assert [one for one in warnings if "encoding" in one or "could not" in one] == []
        with psycopg.connect(server.superuser_url(name), client_encoding="SQL_ASCII") as session:
            assert session.execute(LATIN_1_CHECK).fetchall() == [(1, True, True)]

    backup = drills.backup(source)
    assert completed(drills.take(backup)).proof == DrillOutcome.PASSED
    name, moved = restores.name(), restores.name()
    target = restores.at(server, name, servers.SUPERUSER)
    assert_restored(restores.take(target, backup, "new", name), name)
    assert_restored(restores.take(target, backup, "replace", name), name)
    assert_restored(restores.take(target, backup, "existing", name, {"tables": ["plain"]}), name)
    assert "not valid UTF-8" in str(
        restores.take(target, backup, "existing", name, {"tables": ["gr*"]}).error
    )
    order = MigrationOrder(source.url, restores.at(server, moved, servers.SUPERUSER), "new", moved)
    assert_restored(restores.migrate(order), moved)
