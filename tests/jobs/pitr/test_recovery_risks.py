"""A recovery stops before it empties unlogged tables, and accepting that needs no second replay."""

import pytest

from jobs.pitr.recovery import processor
from jobs.pitr.recovery.enqueue import check_recovery
from tests.jobs.pitr.recovering import Protected, shared_source

pytestmark = pytest.mark.slow


@pytest.fixture
def shop(transactional_db, superuser, tmp_path):
    with shared_source(17) as source:
        protected = Protected(source, superuser, tmp_path)
        protected.run("CREATE TABLE orders AS SELECT 1 AS id; CREATE UNLOGGED TABLE carts (id int)")
        protected.back_up()
        protected.run("INSERT INTO orders VALUES (2)")
        yield protected


def test_recovery_stops_before_it_empties_an_unlogged_table(shop, monkeypatch):
    end = shop.store()
    order = shop.order(end, "shop", mode="replace")
    assert not check_recovery(order, by=shop.user).stops
    shop.run("INSERT INTO carts VALUES (1); DELETE FROM orders")

    stopped = shop.attempt(end, "shop", mode="replace")
    assert shop.run("TABLE carts") == [1]
    assert (stopped.status, stopped.found_risks[0].name) == ("failed", "rows-missing")
    assert "--accept rows-missing" in check_recovery(order, by=shop.user).refusal

    monkeypatch.delattr(processor, "read_recovered")
    assert "public.carts" in shop.attempt(end, "shop", mode="replace").error
    assert shop.run("TABLE carts") == [1]

    row = shop.recover(end, "shop", mode="replace", accept=["rows-missing"])
    assert (shop.run("TABLE orders"), shop.run("TABLE carts")) == ([1, 2], [])
    assert row.recovery == stopped.recovery
