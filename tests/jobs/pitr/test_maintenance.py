"""Drops in real WAL are notified, unless they are maintenance: expired partitions, or pg_repack's tables."""

import json
from datetime import timedelta

import pytest
from django.db.models import F

from jobs.models import RecoveryPoint
from jobs.pitr.transactions.naming import Namer, user_changes
from tests.dashboard.management.conftest import call as call
from tests.jobs.notifications.conftest import deliver
from tests.jobs.notifications.conftest import make_target as make_target
from tests.jobs.notifications.conftest import sink as sink
from tests.jobs.pitr.test_transaction_counts import source as source
from tests.jobs.pitr.test_transaction_counts import watched as watched

pytestmark = pytest.mark.django_db

# pg_repack's transactions. Its function repack_swap updates pg_class in this way.
COPY = (
    "CREATE SCHEMA IF NOT EXISTS repack; CREATE TABLE repack.log_{oid} (id int)",
    "CREATE TABLE repack.table_{oid} AS TABLE items WITH NO DATA; INSERT INTO repack.table_{oid} TABLE items",
    "DELETE FROM items WHERE id <= 100; INSERT INTO repack.log_{oid} SELECT generate_series(1, 100)",
    "DELETE FROM repack.table_{oid} WHERE id <= 100; DELETE FROM repack.log_{oid}",
)
SWAP = """
LOCK items;
UPDATE pg_class a SET relfilenode = b.relfilenode FROM pg_class b
WHERE a.oid <> b.oid AND ARRAY[a.oid, b.oid] <@ ARRAY[{oid}, 'repack.table_{oid}'::regclass]::oid[]
"""
DROP = "LOCK items; DROP TABLE repack.log_{oid}, repack.table_{oid}"


def stream(watched, *statements):
    """Run statements, save their recovery points, and return the indexed ranges."""
    watched.run(*statements)
    ranges = watched.follower.catch_up()
    for index in ranges:
        RecoveryPoint.objects.bulk_create(watched.points.points_in(index))
    return ranges


def summaries(watched, ranges):
    found = []
    for index in ranges:
        for changes in user_changes(index):
            transaction = Namer(watched.server, changes.database_oid).describe(1, changes)
            if transaction.tables:
                found.append(transaction.summary.replace(f"{watched.schema}.", ""))
    return found


@pytest.mark.parametrize("pace", ["slow", "fast", "cancelled"])
def test_pg_repack_raises_no_alarm_and_the_table_keeps_its_changes(watched, pace):
    stream(watched, "CREATE TABLE items AS SELECT generate_series(1, 1000) id")
    (oid,) = watched.conn.execute("SELECT 'items'::regclass::oid").fetchone()
    swap = "SELECT 1" if pace == "cancelled" else SWAP
    steps = [*COPY, swap, "DELETE FROM items WHERE id <= 300", DROP, "DELETE FROM items WHERE id <= 600"]
    ranges, streamed = [], []
    for step in steps:
        watched.run(step.format(oid=oid))
        if pace != "fast" or step == steps[-1]:
            new = stream(watched)
            ranges += new
            streamed += summaries(watched, new)
    expected = [f"deleted {rows} rows from items" for rows in (100, 200, 300)]
    assert streamed == expected
    stream(watched, "CREATE TABLE later ()")
    stream(watched, "TRUNCATE items")
    assert summaries(watched, ranges) == expected  # as a search names them, once the copy is forgotten
    assert list(RecoveryPoint.objects.values_list("kind", "table_name")) == [("truncate", "items")]


def test_only_the_earliest_period_of_a_remaining_table_is_its_oldest_partition(watched):
    watched.run("CREATE TABLE events (day date) PARTITION BY RANGE (day)")
    watched.run("CREATE TABLE tenants (id int) PARTITION BY RANGE (id)")
    for n in (3, 1, 2, 4, 5):
        watched.run(
            f"CREATE TABLE day_{n} PARTITION OF events FOR VALUES FROM ('2026-1-{n}') TO ('2026-1-{n + 1}')",
            f"CREATE TABLE tenant_{n} PARTITION OF tenants FOR VALUES FROM ({n}) TO ({n + 1})",
        )
    stream(watched)
    stream(watched, "DROP TABLE day_3", "DROP TABLE day_1", "ALTER TABLE events DETACH PARTITION day_2")
    stream(watched, "DROP TABLE day_2", "DROP TABLE tenant_1", "TRUNCATE day_4", "DROP TABLE events")
    oldest = RecoveryPoint.objects.exclude(oldest_partition_of="")
    parent = f"{watched.schema}.events"
    assert dict(oldest.values_list("table_name", "oldest_partition_of")) == {"day_1": parent, "day_2": parent}


@pytest.mark.django_db(transaction=True)
def test_drop_and_truncation_are_notified_once_unless_routine(watched, superuser, make_target, sink, call):
    def titles():
        deliver()
        return sorted(json.loads(each.body)["data"]["title"] for each in sink.calls)

    def end_burst():
        RecoveryPoint.objects.update(time=F("time") - timedelta(minutes=1))

    make_target("opted-in", user=superuser, kinds=["mass_change"])
    stream(watched, "CREATE TABLE staging ()", "TRUNCATE orders")
    assert len(titles()) == 1
    end_burst()
    stream(watched, "DROP TABLE orders")
    expected = [f"A transaction ran {each} {watched.schema}.orders" for each in ("DROP TABLE", "TRUNCATE")]
    assert titles() == expected
    end_burst()
    stream(watched, "TRUNCATE staging")
    point = RecoveryPoint.objects.get(table_name="staging")
    call("routine_changes", watched.server.name, "--mark", point.public_id, "--user", superuser.username)
    assert titles() == expected
