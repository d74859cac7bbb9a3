"""A repair from a dump gets the rows of many small tables from one run of pg_restore."""

import pytest

from jobs import services
from jobs.repair.sources import read_ahead
from jobs.restore.loader import ArchiveLoader
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import base_backups
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_many_tables import PLANS, TENANT, for_tenants

pytestmark = pytest.mark.slow

TENANTS = 12
UNUSUAL = r"""
DELETE FROM t1.accounts;
INSERT INTO t2.accounts (plan, name) VALUES (1, '\.'), (1, E'a\r\nCOPY b FROM stdin;\n\\.\n'), (1, NULL);
INSERT INTO t5.accounts (plan, name) SELECT 1, repeat('x', 200) FROM generate_series(1, 2000);
ALTER TABLE t7.accounts ADD "größe; 1" int DEFAULT 7;
CREATE TABLE t3.events (id int PRIMARY KEY, note text) PARTITION BY RANGE (id);
CREATE TABLE t0.early PARTITION OF t3.events FOR VALUES FROM (0) TO (5);
CREATE TABLE t9.late (note text, id int NOT NULL);
ALTER TABLE t3.events ATTACH PARTITION t9.late FOR VALUES FROM (5) TO (10);
INSERT INTO t3.events SELECT n, 'note ' || n FROM generate_series(0, 9) n
"""
MISTAKE = for_tenants("DELETE FROM t{0}.accounts WHERE uid > 1", TENANTS)


@pytest.fixture
def runs(monkeypatch):
    started = []

    def generate_sql(loader, *arguments, original=ArchiveLoader.generate_sql):
        started.append(loader.list_file)
        return original(loader, *arguments)

    monkeypatch.setattr(ArchiveLoader, "generate_sql", generate_sql)
    return started


def repair_from_backup(repairs, options, flags=None):
    shop = repairs.start(f"{PLANS}; {for_tenants(TENANT, TENANTS)}; {UNUSUAL}")
    expected = shop.snapshot()
    services.enqueue_backup(shop.database, flags or {}, by=shop.user)
    backup = base_backups.start_queued().result()
    shop.run(f"{MISTAKE}; DELETE FROM t3.events")
    assert shop.snapshot() != expected
    repairs.repair(f"--from={backup.id}", "--table=t*.accounts", "--table=t3.events", *options)
    repaired = shop.snapshot()  # It also has the tables for Undo.
    assert {oid: repaired[oid] for oid in expected} == expected


@pytest.mark.parametrize("options", [[], ["--until=now"]], ids=["backup", "period"])
def test_small_tables_share_a_run(repairs, runs, options):
    repair_from_backup(repairs, options)
    assert 0 < len(runs) <= 2


@pytest.mark.parametrize("has_sizes", [True, False])
def test_tables_around_one_that_does_not_fit_in_memory_keep_their_own_rows(
    repairs, runs, monkeypatch, has_sizes
):
    monkeypatch.setattr(read_ahead, "MAX_BYTES", 200_000)
    if not has_sizes:
        monkeypatch.setattr(read_ahead.DumpedTables, "size", lambda *_: 0)
    repair_from_backup(repairs, [])
    assert 2 <= len(runs) < TENANTS


@pytest.mark.parametrize(
    "flags", [{"format": "directory"}, {"inserts": True}, {"encoding": "LATIN1"}], ids=str
)
def test_other_kinds_of_dumps_give_the_same_rows(repairs, flags):
    repair_from_backup(repairs, [], flags)
