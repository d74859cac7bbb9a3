"""Backups, migrations and drills name the tables whose rows pg_dump cannot see."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from jobs.migrate.enqueue import MigrationOrder
from tests import servers
from tests.jobs.backup.conftest import Backups, MakeSource, Source
from tests.jobs.backup.standbys import other_warnings, replicated
from tests.jobs.drill.conftest import Drills
from tests.jobs.restore.conftest import Restores, completed, number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

UNLOGGED = """
CREATE TABLE orders AS SELECT 1 AS n;
CREATE UNLOGGED TABLE carts AS SELECT 1 AS n;
CREATE UNLOGGED TABLE sessions AS SELECT 1 AS n;
"""
ROW_SECURITY = """
CREATE TABLE tenants AS SELECT generate_series(1, 3) AS n;
ALTER TABLE tenants ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY only_first ON tenants USING (n = 1);
CREATE TABLE owned AS SELECT 1 AS n;
ALTER TABLE owned ENABLE ROW LEVEL SECURITY;
"""


@pytest.fixture(scope="module")
def standby() -> Iterator[str]:
    """Return the URL of a database with unlogged tables on a server in recovery."""
    with replicated(UNLOGGED) as pair:
        yield pair.url


@pytest.fixture(scope="module")
def tenants(make_source: MakeSource) -> Source:
    return make_source(17, ROW_SECURITY)


def test_a_standby_backup_and_its_drill_name_the_unlogged_tables(drills: Drills, standby: str) -> None:
    backup = drills.restores.backups.take(standby, {})
    (warning,) = other_warnings(backup)
    assert "standby" in warning
    assert "public.carts and public.sessions" in warning
    drill = drills.take(backup)
    assert (drill.status, drill.proof) == ("completed", "partly")
    assert warning in drill.warnings


def test_excluding_unlogged_rows_as_advised_gives_a_clean_drill(drills: Drills, standby: str) -> None:
    backup = drills.restores.backups.take(standby, {"no_unlogged_table_data": True})
    assert other_warnings(backup) == []
    assert drills.take(backup).proof == "proven"


def test_unlogged_table_warning_names_only_tables_whose_data_a_standby_dump_selects(
    backups: Backups, standby: str, make_source: MakeSource
) -> None:
    (warning,) = other_warnings(backups.take(standby, {"exclude_tables": ["carts"]}))
    assert ("public.carts" in warning, "public.sessions" in warning) == (False, True)
    assert other_warnings(backups.take(standby, {"schema_only": True})) == []
    assert backups.take(make_source(17, UNLOGGED).url, {}).warnings == []


def test_a_migration_from_a_standby_names_the_unlogged_tables(restores: Restores, standby: str) -> None:
    server, name = servers.get(17), restores.name()
    order = MigrationOrder(restores.backups.register(standby), restores.at(server, name), "new", name)
    row = completed(restores.migrate(order))
    assert number(server, name, "SELECT count(*) FROM carts") == 0
    assert [(risk.name, risk.objects) for risk in row.found_risks] == [
        ("rows-not-migrated", ["public.carts", "public.sessions"])
    ]


def test_row_security_warning_names_the_filtered_tables(drills: Drills, tenants: Source) -> None:
    backup = drills.restores.backups.take(tenants.url, {"enable_row_security": True})
    (warning,) = backup.warnings
    assert "public.tenants" in warning
    assert "public.owned" not in warning
    drill = drills.take(backup)
    assert (drill.proof, warning in drill.warnings) == ("partly", True)


def test_row_security_is_checked_for_the_role_that_dumps(backups: Backups, tenants: Source) -> None:
    url, flags = tenants.server.superuser_url(tenants.name), {"enable_row_security": True}
    assert backups.take(url, flags).warnings == []
    assert "public.tenants" in str(backups.take(url, flags | {"role": servers.APP}).warnings)
