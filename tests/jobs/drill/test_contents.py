"""A drill compares the restored rows and large objects with the backup file."""

from __future__ import annotations

import subprocess
from collections.abc import Generator
from contextlib import closing
from typing import Any

import psycopg
import pytest
from pytest_django.fixtures import Settings

from jobs.catalog.encryption import set_encryption
from jobs.drill import processor
from jobs.drill.result import CONTENTS_COMPARED, FingerprintComparison, evaluate_drill
from jobs.models import Storage
from pgbr.postgres.client.connection.settings import pin_settings
from pgbr.postgres.fingerprint import dumped_data
from pgbr.postgres.fingerprint.restored_data import DataComparison, compare_data
from tests.jobs.backup.conftest import MakeSource, Source
from tests.jobs.backup.restore_tools import toolset
from tests.jobs.drill.awkward_values import AWKWARD, SESSIONS, url_with_settings
from tests.jobs.drill.conftest import Drills
from tests.jobs.restore.encrypted import KEY, PUBLIC
from tests.jobs.restore.encrypted import vault as vault

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

DIFFER = "it has the same number of rows, but their contents differ"
CHANGES = """
UPDATE odd.zones SET many[1] = many[1] + interval '1 microsecond' WHERE n = 7;
SELECT lo_put(7002, 50000, 'x')
"""


@pytest.fixture(scope="module")
def awkward(make_source: MakeSource) -> Source:
    source = make_source(17, AWKWARD)
    return Source(source.server, source.name, url_with_settings(source, SESSIONS[0]))


@pytest.mark.parametrize(
    ("flags", "encrypted"),
    [({}, False), ({}, True), ({"format": "plain", "compress": "gzip:1"}, True)],
    ids=str,
)
def test_one_changed_value_fails_the_drill_of_a_large_or_encrypted_backup(
    drills: Drills,
    awkward: Source,
    vault: Storage,
    settings: Settings,
    monkeypatch: pytest.MonkeyPatch,
    flags: dict[str, Any],
    encrypted: bool,
) -> None:
    if encrypted:
        set_encryption(vault, [PUBLIC], [KEY], by=drills.restores.backups.user)
    else:
        settings.FINGERPRINT_FULL_BYTES = 100
    backup = drills.restores.backups.take(awkward.url, flags, vault if encrypted else None)
    assert backup.manifest_dict["fingerprint"]["level"] == "counts"
    compare = processor.compare_fingerprint

    def change_first(manifest: Any, lock: Any, name: str, control: Any, **options: Any) -> Any:
        with lock.open_session(name) as session:
            session.execute(CHANGES)
        return compare(manifest, lock, name, control, **options)

    monkeypatch.setattr(processor, "compare_fingerprint", change_first)
    row = drills.take(backup)
    assert row.proof == "failed"
    assert f"source. large object 7002: it differs. table odd.zones: {DIFFER}." in str(row.error)
    assert str(row.error).count("table odd.") == 1
    assert f"{CONTENTS_COMPARED}51 rows in 6 tables" in row.log


def dump(source: Source, *options: str) -> bytes:
    command = [str(toolset(source.server.major).tool("pg_dump")), *options, source.url]
    return subprocess.run(command, check=True, capture_output=True).stdout


def compare(source: Source, script: bytes, change: str = "SELECT") -> DataComparison:
    """Compare a database with a script, which arrives in small pieces, after running `change` in it."""

    def pieces() -> Generator[bytes]:
        yield from (script[at : at + 97] for at in range(0, len(script), 97))

    with closing(psycopg.connect(source.url, autocommit=True, client_encoding="UTF8")) as session:
        session.execute(change.encode())
        session.execute("SET timezone = 'Pacific/Chatham'")
        pin_settings(session)
        return compare_data(session, pieces, lambda: None)


@pytest.mark.parametrize(
    "options", [[], ["--load-via-partition-root", "--quote-all-identifiers"], ["--encoding=LATIN1"]], ids=str
)
def test_drill_data_comparison_matches_equal_values_in_any_text_representation(
    awkward: Source, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    monkeypatch.setattr(dumped_data, "BLOCK_BYTES", 1000)
    assert compare(awkward, dump(awkward, *options)) == DataComparison(rows=51, tables=6)


@pytest.mark.parametrize(("encoding", "text"), [("SJIS", "表"), ("SQL_ASCII", "é")])
def test_drill_data_comparison_works_on_sjis_and_sql_ascii_dumps(
    make_source: MakeSource, encoding: str, text: str
) -> None:
    source = make_source(17, f"""CREATE TABLE "{text}" AS SELECT '{text}' AS "{text}", now()""")
    script = dump(source, f"--encoding={encoding}")
    assert compare(source, script) == DataComparison(rows=1, tables=1)
    found = compare(source, script, f"""UPDATE "{text}" SET "{text}" = ''""")
    assert list(map(str, found.differences)) == [f"table public.{text}: {DIFFER}"]


def test_drill_data_comparison_names_differing_objects_and_unreadable_tables(
    make_source: MakeSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dumped_data, "MAX_NAMED_OBJECTS", 1)
    source = make_source(17, AWKWARD)
    script = dump(source)
    assert compare(source, script).differences == []
    change = """
        DELETE FROM odd.zones WHERE n = 1; UPDATE odd.reordered SET at = NULL WHERE side = 'left';
        ALTER TABLE odd.child ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; DROP TABLE odd.no_columns;
        SELECT lo_unlink(7001), lo_put(7002, 0, 'x')"""
    found = compare(source, script, change)
    assert list(map(str, found.differences)) == [
        "large object 7001: it is missing",
        "large object: an object that is not listed by name differs",
        f"table odd.tree: {DIFFER}",
        "table odd.zones: it has 39 rows, but the backup has 40",
    ]
    assert list(found.unread) == ["table odd.child"]
    result = evaluate_drill(
        missing_extensions=[],
        errors=[],
        compared=FingerprintComparison([], []),
        data=DataComparison(unread=found.unread),
    )
    assert (result.proof, "odd.child was not compared" in result.format_reasons()) == ("partly", True)


def test_drill_data_comparison_reports_a_table_with_unparsable_rows_as_not_compared(awkward: Source) -> None:
    found = compare(awkward, dump(awkward).replace(b"\n7\t18", b"\n7\tx18"))
    assert (list(found.unread), found.differences, found.tables) == (["table odd.zones"], [], 5)


def test_drill_data_comparison_skips_tables_that_belong_to_an_extension(make_source: MakeSource) -> None:
    source = make_source(17, "CREATE EXTENSION citext; CREATE TABLE config AS SELECT 1 AS n")
    script = dump(source)
    change = "ALTER EXTENSION citext ADD TABLE config; INSERT INTO config VALUES (2)"
    assert compare(source, script, change) == DataComparison()
