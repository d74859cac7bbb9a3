"""Restoring one partition must not double a row that has moved to another."""

import pytest

pytestmark = pytest.mark.django_db(transaction=True)

ORDERS = """
CREATE TABLE orders (id serial, year int, total int, PRIMARY KEY (id, year)) PARTITION BY LIST (year);
CREATE TABLE orders_25 PARTITION OF orders FOR VALUES IN (25);
CREATE TABLE orders_26 PARTITION OF orders FOR VALUES IN (26);
INSERT INTO orders (year, total) VALUES (25, 10), (25, 20), (26, 30);
"""
ROWS = "SELECT id || ':' || year FROM orders ORDER BY 1"
MOVE = "UPDATE orders SET year = 26 WHERE id = 1"


@pytest.mark.parametrize("mistake", ["DELETE FROM orders_25", "DROP TABLE orders_25"])
def test_restore_of_a_partition_stops_if_one_of_its_rows_has_moved(make_live, mistake):
    live = make_live(ORDERS)
    live.run(f"{MOVE}; {mistake}")

    stopped = live.attempt("--table=orders_25")
    assert (stopped.status, live.ask(ROWS)) == ("failed", ["1:26", "3:26"])
    assert [(risk.name, risk.count) for risk in stopped.found_risks] == [("moved-rows", 1)]

    live.restore("--table=orders_25", "--accept=moved-rows")
    assert live.ask(ROWS) == ["1:25", "1:26", "2:25", "3:26"]


def test_restore_of_both_partitions_or_without_a_move_has_no_risk(make_live):
    live = make_live(f"{ORDERS} INSERT INTO orders VALUES (2, 26, 0)")
    live.run("DELETE FROM orders WHERE id = 1")
    assert live.restore("--table=orders_25").found_risks == []
    live.run(MOVE)
    assert live.restore("--table=orders_25", "--table=orders_26").found_risks == []
    assert live.ask(ROWS) == ["1:25", "2:25", "2:26", "3:26"]


def test_undo_stops_if_a_row_has_moved_since_the_restore(make_live):
    live = make_live(ORDERS)
    row = live.restore("--table=orders_25")
    live.run(MOVE)

    said = live.command("undo_restore", str(row.id), "--yes")
    assert "--accept moved-rows" in said.err
    assert live.ask(ROWS) == ["1:26", "2:25", "3:26"]

    live.undo(row, "--accept=moved-rows")
    assert live.ask(ROWS) == ["1:25", "1:26", "2:25", "3:26"]
