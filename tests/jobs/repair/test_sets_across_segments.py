"""Sets of transactions whose WAL, or that of the transactions between them, spans several segments."""

from collections import Counter

import pytest

from jobs.repair.sources.from_transaction.changes import transaction_changes
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow

ITEMS = "CREATE TABLE items (id int PRIMARY KEY, n int); INSERT INTO items SELECT generate_series(1, 100), 0"


def switch(shop, times):
    for _ in range(times):
        shop.run("SELECT pg_logical_emit_message(true, 'test', '')")
        shop.admin("SELECT pg_switch_wal()")


def test_an_unselected_transaction_that_wrote_two_segments_before_the_set_is_counted(repairs):
    shop = repairs.start(ITEMS)
    with shop.connect() as missed:
        missed.execute("DELETE FROM items WHERE id > 50")
        switch(shop, 2)
        first = shop.commit("DELETE FROM items WHERE id = 1")
        missed.commit()
    last = shop.commit("DELETE FROM items WHERE id = 2")
    shop.store()

    with scratch.make_temporary_directory("repair") as folder:
        changes = transaction_changes(None, shop.server, [first, last], (), folder, JobControl())

    assert [(other.kind, other.rows) for other in changes.others] == [("deleted", 50)]


def test_a_set_has_the_early_rows_of_its_last_transaction_and_not_its_rollbacks(repairs):
    shop = repairs.start(ITEMS)
    with shop.connect() as long:
        long.execute("UPDATE items SET n = 1 WHERE id = 3; SAVEPOINT a; DELETE FROM items WHERE id = 4")
        switch(shop, 2)
        long.execute("ROLLBACK TO a; UPDATE items SET n = 2 WHERE id = 3")
        switch(shop, 2)
        first = shop.commit("DELETE FROM items WHERE id = 1")
        switch(shop, 1)
        last = shop.finish(long)  # Its commit is the first record of a segment.

    pairs = shop.find_both_ways(first, last).pairs("items")

    assert pairs == Counter([(b"1\t0", None), (b"3\t0", b"3\t2")])
