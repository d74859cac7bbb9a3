"""An archive that PostgreSQL 19 wrote is read correctly. These tests need no such server, so CI runs them."""

import re
from dataclasses import replace
from io import BytesIO

import psycopg
import pytest

from jobs.restore.preflight import compatibility
from jobs.restore.preflight.newer_versions import check_rejected_text
from jobs.restore.refresh.script import parse_script
from jobs.target.settings_plan import SettingsPlan, merge
from pgbr.postgres import database_settings
from pgbr.postgres.client.error_messages import format_tool_error
from pgbr.postgres.database_settings import DatabaseSettings
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.publications import excluded_tables
from pgbr.postgres.dumpfiles.archive.select import select_entries
from pgbr.postgres.dumpfiles.archive.toc import parse_toc
from pgbr.postgres.introspect.target import inspect_target
from pgbr.postgres.restore.client import prepare_directory
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.superuser import superuser_entries
from tests import servers
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.workers import CHECKOUT

ARCHIVE = CHECKOUT / "tests/pgbr/postgres/recorded/postgresql_19.dump"
EXTENDED = "EXTENDED STATISTICS DATA"


@pytest.fixture
def toc():
    return parse_toc(BytesIO(ARCHIVE.read_bytes()).read)


@pytest.fixture
def facts():
    """The facts of a real target, with the version changed to 19."""
    with psycopg.connect(servers.get(17).superuser_url(), autocommit=True) as session:
        return replace(inspect_target(session, None, "missing"), version_num=190000)


def blockers(toc, facts, **flags):
    found = compatibility.check_contents(toc, facts, RestoreFlags.from_dict(flags), "new")
    return [finding.title for finding in found if finding.level == "stop"]


def test_excluded_tables_are_read_from_the_publications_statement(toc):
    assert excluded_tables(toc) == {"most": {("public", "secrets"), ("Odd). schema", 'EXCEPT "x"')}}


def test_check_names_a_publication_whose_excluded_table_is_not_restored(toc, facts):
    assert blockers(toc, facts) == []
    assert blockers(toc, facts, exclude_tables=["secrets"]) == [
        'The publication "most" excludes tables that are not restored: public.secrets'
    ]
    assert blockers(toc, facts, exclude_tables=["secrets"], no_publications=True) == []


def test_excluded_table_that_an_extension_may_create_does_not_block_the_restore(toc, facts):
    (table,) = (entry for entry in toc.entries if (entry.kind, entry.name) == ("TABLE", "secrets"))
    others = tuple(entry for entry in toc.entries if entry is not table)
    extension = replace(table, kind="EXTENSION", schema="", name="pg_trgm", definition="")
    assert any("secrets" in title for title in blockers(replace(toc, entries=others), facts))
    assert blockers(replace(toc, entries=(extension, *others)), facts) == []


def test_publication_of_all_sequences_needs_a_superuser(toc):
    names = {toc.by_id[dump_id].name for dump_id in superuser_entries(toc)}
    assert names == {"most", "counters"}


def test_extended_statistics_follow_their_table(toc):
    def selected(**patterns):
        selection = select_entries(toc, **patterns)
        assert EXTENDED.lower() not in str(selection.missing)
        return EXTENDED in {toc.by_id[dump_id].kind for dump_id in selection.ids}

    assert selected(tables=["orders"])
    assert not selected(exclude_tables=["orders"])


def test_empty_list_of_libraries_is_not_restored_as_a_library_without_a_name(toc):
    source = database_settings.from_archive(toc)
    (change,) = database_settings.setting_changes(source.settings.values(), "shop")
    assert change.sql.endswith('"session_preload_libraries" TO NULL;')


def test_refresh_sql_may_repack():
    assert len(parse_script("DELETE FROM cards; REPACK cards; REPACK (CONCURRENTLY) people")) == 3


@pytest.mark.parametrize(("major", "level"), [(18, "warn"), (19, "stop")])
def test_lock_table_of_19_has_no_spare_capacity(facts, major, level):
    facts = replace(facts, version_num=major * 10_000, lock_budget=1000)
    assert [finding.level for finding in compatibility._check_locks(1200, facts)] == [level]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("dump_format", ["custom", "plain"])
@pytest.mark.parametrize("value", ["off", "on"])
def test_check_names_nonstandard_strings_in_an_older_dump(cli, dump_format, value):
    origin = cli.target("CREATE TABLE paths ()", servers.get(14))
    origin.execute(f'ALTER DATABASE "{origin.name}" SET standard_conforming_strings = {value}')
    dump = cli.restores.backups.artifact(cli.backup(origin, format=dump_format, compress="none"))
    toc = parse_toc(BytesIO(dump).read) if dump_format == "custom" else None
    contents = Contents(dump_format, "none", toc, plain_head=dump)
    assert list(check_rejected_text(contents, 18)) == []
    assert [finding.level for finding in check_rejected_text(contents, 19)] == ["stop"] * (value == "off")


def test_settings_that_19_rejects_are_named_and_never_advised():
    settings = {"standard_conforming_strings": "off", "escape_string_warning": "off", "work_mem": "7MB"}
    plan = SettingsPlan(database_settings.from_manifest({"owner": "app", "settings": settings}), applies=True)
    wanted, differences = merge(plan.for_server(18), DatabaseSettings.default("app"), "new", "shop")
    assert (len(wanted.settings), differences) == (3, [])
    wanted, (difference,) = merge(plan.for_server(19), DatabaseSettings.default("app"), "new", "shop")
    assert list(wanted.settings) == [("", "work_mem")]
    assert "escape_string_warning and standard_conforming_strings" in difference.title
    assert "ALTER" not in difference.advice


def test_empty_large_objects_lose_the_extension_that_pg_restore_19_rejects(tmp_path):
    for name, content in (
        ("blob_1.dat.zst", b""),
        ("blob_2.dat.lz4", b""),
        ("blob_3.dat.zst", b"x"),
        ("4.dat.zst", b""),
    ):
        (tmp_path / name).write_bytes(content)
    prepare_directory(replace(servers.toolset(17), major=19), tmp_path)
    names = sorted(path.name for path in tmp_path.iterdir())
    assert names == ["4.dat.zst", "blob_1.dat", "blob_2.dat", "blob_3.dat.zst"]


def test_lock_timeout_of_pg_dump_19_names_the_tables_and_the_cause():
    log = """pg_dump: error: query failed: ERROR:  canceling statement due to statement timeout
CONTEXT:  waiting for AccessShareLock on relation 16473 of database 16472
pg_dump: detail: Query was: LOCK TABLE public.orders IN ACCESS SHARE MODE
"""
    assert re.search(
        "LOCK TABLE public.orders.*Another session holds a lock", format_tool_error("pg_dump", 1, log)
    )
