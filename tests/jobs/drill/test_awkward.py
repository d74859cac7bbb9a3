"""Objects that a drill cannot restore neither fail a healthy backup nor hide a broken one."""

from __future__ import annotations

import shutil

import psycopg
import pytest
from pytest_django.fixtures import Settings

from jobs.models.history import DrillOutcome
from pgbr.postgres.servers import conda, server_tools
from tests.jobs.backup.conftest import MakeSource
from tests.jobs.drill.conftest import Drills

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

FOR_SUPERUSERS = """
CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE EVENT TRIGGER watcher ON ddl_command_end EXECUTE FUNCTION watch();
COMMENT ON EVENT TRIGGER watcher IS 'watches';
CREATE FUNCTION tight(int) RETURNS int IMMUTABLE LEAKPROOF LANGUAGE sql AS 'SELECT $1';
CREATE VIEW seen AS SELECT tight(1);
CREATE FOREIGN DATA WRAPPER wrap;
CREATE SERVER far FOREIGN DATA WRAPPER wrap;
CREATE FOREIGN TABLE "Far Rows" (n int) SERVER far;
"""
PREPARED = """
CREATE EXTENSION earthdistance CASCADE;
CREATE TABLE places AS SELECT ll_to_earth(1, 2) AS at;
"""
ELSEWHERE = """
CREATE SCHEMA extensions;
CREATE EXTENSION moddatetime SCHEMA extensions;
CREATE TABLE notes (changed timestamp);
CREATE TRIGGER stamp BEFORE UPDATE ON notes FOR EACH ROW EXECUTE FUNCTION extensions.moddatetime(changed);
"""
BROKEN = """
CREATE EXTENSION dblink;
CREATE FUNCTION fine(int) RETURNS bool LANGUAGE sql AS 'SELECT true';
CREATE TABLE orders (n int CHECK (fine(n)));
INSERT INTO orders VALUES (1);
CREATE OR REPLACE FUNCTION fine(int) RETURNS bool LANGUAGE sql AS 'SELECT false';
"""


@pytest.mark.parametrize("format", ["custom", "plain"])
@pytest.mark.parametrize(
    ("statements", "proof"),
    [(FOR_SUPERUSERS, "partly"), (PREPARED, "proven"), (ELSEWHERE, "proven"), (BROKEN, "failed")],
    ids=["for superusers", "an extension that needs another", "in a schema of its own", "broken"],
)
def test_drill_fails_for_invalid_rows_but_not_for_extensions_or_superuser_objects(
    drills: Drills, make_source: MakeSource, format: str, statements: str, proof: str
) -> None:
    source = make_source(17, "SELECT")
    url = source.server.superuser_url(source.name)
    with psycopg.connect(url) as session:
        session.execute(statements.encode())
    row = drills.take(drills.restores.backups.take(url, {"format": format}))
    assert row.proof == proof, (row.error, row.warnings)


@pytest.mark.parametrize("extension", ["citext", "moddatetime"])
def test_drill_passes_with_gaps_if_an_extensions_library_fails_to_load(
    drills: Drills,
    make_source: MakeSource,
    settings: Settings,
    monkeypatch: pytest.MonkeyPatch,
    extension: str,
) -> None:
    """This happens when an extension needs a system library that the machine lacks."""
    source = make_source(16, "CREATE TABLE notes AS SELECT 1 AS n")
    with psycopg.connect(source.server.superuser_url(source.name), autocommit=True) as session:
        session.execute(f"CREATE EXTENSION {extension}".encode())
    backup = drills.backup(source)
    # A copied build is installed again from the package cache, with its own library directory.
    original, copy = source.server.cluster.tools.bin.parent, drills.scratch.parent / "tools" / conda.CHANNEL
    shutil.copytree(original / "conda-meta", copy / original.name / "conda-meta")
    shutil.copy(original / conda.MARKER, copy / original.name)
    (copy / "packages").symlink_to(original.parent / "packages")
    (build,) = conda.builds(copy.parent, "postgresql")
    (library,) = [path for path in build.prefix.rglob(f"{extension}.*") if path.suffix in (".so", ".dylib")]
    library.unlink()  # It may be a hard link into the cache.
    library.write_bytes(b"")
    settings.PGTOOLS_FOLDER, settings.PGBR_PG_BIN = copy.parent, []
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    row = drills.take(backup)
    assert (row.status, row.error, row.proof) == ("completed", None, DrillOutcome.WITH_GAPS)
    assert extension in str(row.warnings)
