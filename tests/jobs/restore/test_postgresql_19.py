"""Restores and migrations into a real PostgreSQL 19, where it differs from older versions."""

import psycopg
import pytest

from jobs.databases.registration import check_connection
from pgbr.postgres.introspect.target import inspect_target
from tests import servers
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.cli import findings_text
from tests.jobs.restore.conftest import number
from tests.servers import SUPERUSER

pytestmark = [pytest.mark.exhaustive, pytest.mark.django_db(transaction=True)]

PATHS = r"CREATE TABLE paths (path text DEFAULT E'C:\\new'); INSERT INTO paths DEFAULT VALUES"
STATISTICS = """
CREATE TABLE pairs AS SELECT n % 5 AS a, n % 7 AS b FROM generate_series(1, 100) n;
CREATE TABLE other (); CREATE STATISTICS spread ON a, b FROM pairs; ANALYZE pairs
"""


@pytest.fixture
def nonstandard(cli):
    origin = cli.target(PATHS, servers.get(14))
    for name in ("standard_conforming_strings", "escape_string_warning"):
        origin.execute(f'ALTER DATABASE "{origin.name}" SET {name} = off')
    return origin


@pytest.fixture
def server(cli, postgresql_19):
    """A server that the test may reconfigure."""
    made = servers.private(19)
    yield made
    cli.restores.made.clear()
    servers.discard(made)


def assert_exact_paths(target):
    target.execute("INSERT INTO paths DEFAULT VALUES")
    assert number(target.server, target.name, "SELECT array_agg(path) FROM paths") == ["C:\\new"] * 2


@pytest.mark.parametrize("dump_format", ["custom", "plain"])
def test_dump_with_nonstandard_strings_is_refused_with_advice_that_works(
    cli, nonstandard, postgresql_19, dump_format
):
    target, backup = cli.target(None, postgresql_19), cli.backup(nonstandard, format=dump_format)
    for options in ([], ["--continue-on-error"]):
        assert "standard_conforming_strings off" in cli.refused(backup, target, *options)
    role = f'ROLE {servers.RESTORER} IN DATABASE "{nonstandard.name}"'
    nonstandard.execute(f"ALTER {role} SET standard_conforming_strings = on")
    cli.succeeds(cli.backup(nonstandard, format=dump_format), target)
    assert_exact_paths(target)


@pytest.mark.parametrize("options", [[], ["--staged"], ["--jobs=2"]], ids=str)
def test_migration_names_the_settings_that_19_lacks(cli, nonstandard, postgresql_19, options):
    target = cli.target(None, postgresql_19)
    assert "is always on" in findings_text(cli.check(nonstandard, target, *options), "warn")
    warnings = " ".join(cli.succeeds(nonstandard, target, *options))
    assert "is always on" in warnings
    assert "ALTER DATABASE" not in warnings
    assert_exact_paths(target)


def test_extended_statistics_are_restored_only_with_their_table(cli, postgresql_19):
    backup = cli.backup(cli.target(STATISTICS, postgresql_19), statistics=True)
    for option, expected in (("--table=pairs", 1), ("--exclude-table=pairs", 0)):
        target = cli.target(None, postgresql_19)
        assert cli.succeeds(backup, target, option, "--no-analyze") == []
        assert number(postgresql_19, target.name, "SELECT count(*) FROM pg_stats_ext") == expected


def test_database_that_preloads_no_libraries_admits_logins_after_a_restore(cli, postgresql_19):
    origin = cli.target(PATHS, postgresql_19, SUPERUSER)
    origin.execute(f'ALTER DATABASE "{origin.name}" SET session_preload_libraries = NULL')
    target = cli.target(None, postgresql_19, SUPERUSER)
    assert cli.succeeds(cli.backup(origin), target) == []
    assert number(postgresql_19, target.name, "SHOW session_preload_libraries") == ""


def test_lock_table_holds_about_as_many_locks_as_the_check_assumes(server):
    with psycopg.connect(server.superuser_url(), autocommit=True) as session:
        budget = inspect_target(session, None, "missing").lock_budget
        take = "SELECT count(pg_advisory_xact_lock(n)) FROM generate_series(1, %s) n"
        session.execute(take, [budget])
        with pytest.raises(psycopg.errors.OutOfMemory):
            session.execute(take, [int(budget * 1.02)])


def test_pg_read_all_data_is_enough_to_back_up_large_objects(cli, server):
    origin = cli.target("SELECT 1", server)
    origin.execute("SELECT lo_from_bytea(0, 'picture')")
    assert check_connection(origin.registration)["missing_privileges"] == ["SELECT on 1 large objects"]
    origin.execute(f"GRANT pg_read_all_data TO {servers.RESTORER}")
    assert check_connection(origin.registration)["missing_privileges"] == []
    assert cli.backup(origin).warnings == []


def test_warnings_at_login_do_not_disturb_jobs(cli, server):
    """19 warns every session of a role whose password is about to expire, or is stored as MD5."""
    origin, target = cli.target(PATHS, server), cli.target(None, server)
    password = servers.PASSWORDS[servers.RESTORER]
    expiry = number(server, "postgres", "SELECT (now() + '1 day')::text")
    origin.execute(
        f"SET password_encryption = md5; ALTER ROLE {servers.RESTORER} PASSWORD '{password}' "
        f"VALID UNTIL '{expiry}'"
    )
    rules = server.cluster.data / "pg_hba.conf"
    rules.write_text(rules.read_text().replace("scram-sha-256", "md5"))
    server.stop("fast")
    server.start()
    cli.succeeds(cli.backup(origin), target, "--jobs=2")
    cli.succeeds(origin, target, "--mode=replace", "--jobs=2")
    assert_exact_paths(target)
