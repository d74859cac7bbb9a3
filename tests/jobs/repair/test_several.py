"""Several transactions in one job, and the period between two times."""

import pytest

from jobs.models import RestoreJob
from jobs.times import format_time
from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs

pytestmark = pytest.mark.slow
SHOP = """
CREATE TABLE items (id int PRIMARY KEY, price int, note text) WITH (autovacuum_enabled = off);
INSERT INTO items SELECT n, 100, '' FROM generate_series(1, 8) n;
CREATE TABLE log (line text); INSERT INTO log VALUES ('a'), ('b')
"""
PRICES = "SELECT price FROM items ORDER BY id"
LOG = "SELECT line FROM log ORDER BY 1"


@pytest.fixture(scope="module", params=[18, pytest.param(14, marks=pytest.mark.exhaustive)])
def source(request):
    with shared_source(request.param) as server:
        yield server


def test_rows_are_followed_through_overlaps_aborts_and_reused_positions(repairs):
    shop = repairs.start(SHOP)
    with shop.connect() as early, shop.connect() as aborted:
        early.execute("UPDATE items SET price = 0 WHERE id = 1")
        chosen = [shop.commit("UPDATE items SET price = price - 10 WHERE id IN (2, 3); DELETE FROM log")]
        aborted.execute("UPDATE items SET price = 1 WHERE id = 2")
        aborted.rollback()
        chosen.append(shop.finish(early))
    shop.commit("UPDATE items SET price = price + 10 WHERE id = 3; UPDATE items SET note = 'x' WHERE id = 4")
    shop.commit("INSERT INTO items VALUES (9, 9, '')")
    shop.run("VACUUM items")
    shop.commit("UPDATE items SET price = 55 WHERE id = 5")
    chosen.append(
        shop.commit("UPDATE items SET price = 0 WHERE id IN (2, 6); DELETE FROM items WHERE id > 7")
    )
    shop.commit("UPDATE items SET note = 'later' WHERE id = 6")

    row = repairs.repair(*each(chosen[2], f"{chosen[0]},{chosen[1]}"), "--skip-conflicts")

    assert shop.run(PRICES) == [100, 100, 100, 100, 55, 100, 100, 100, 9]
    assert (shop.run(LOG), shop.run("SELECT note FROM items WHERE note <> '' ORDER BY id")) == (
        ["a", "b"],
        ["x", "later"],
    )
    (conflict,) = row.repair["result"]["conflicts"]
    assert conflict["rows"] == 1
    assert conflict["columns"] == ["price"]
    assert "already reverted" in repairs.enqueue(*each(chosen[1])).err


def test_rewrite_between_the_transactions_is_refused_and_their_period_works(repairs):
    shop = repairs.start(SHOP)
    start = shop.store()
    first = shop.commit("UPDATE items SET price = 0 WHERE id = 1")
    shop.run("VACUUM FULL items")
    last = shop.commit("UPDATE items SET price = 0 WHERE id = 2")
    end = shop.store()
    shop.commit("UPDATE items SET price = 33 WHERE id = 3")
    assert "revert their period" in repairs.attempt(*each(first, last)).error
    repairs.repair("--at", format_time(start), "--until", format_time(end), "--table=items")
    assert shop.run(PRICES)[:4] == [100, 100, 33, 100]


def test_revert_is_not_repeated_after_its_job_was_deleted(repairs):
    shop = repairs.start(SHOP)
    transaction = shop.commit("DELETE FROM log")
    row = repairs.repair(*each(transaction))
    operations.drop_previous(row, by=row.user)
    operations.delete_job(RestoreJob.objects.get(id=row.id), by=row.user)
    assert "already reverted this transaction" in repairs.enqueue(*each(transaction)).err
    assert shop.run(LOG) == ["a", "b"]
