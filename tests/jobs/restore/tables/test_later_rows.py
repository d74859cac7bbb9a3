"""A table restore says how many later rows it removes, before and after it runs."""

import pytest

from jobs.restore import later_rows_check
from tests.servers import SUPERUSER

SHOP = """
CREATE TABLE orders (id serial PRIMARY KEY, note text);
INSERT INTO orders (note) SELECT 'order ' || n FROM generate_series(1, 1000) n;
"""
ACCIDENT = """
DELETE FROM orders WHERE id <= 11;
UPDATE orders SET note = 'edited' WHERE id = 500;
INSERT INTO orders (note) SELECT 'later' FROM generate_series(1, 259);
"""
UNKNOWN = "Any later rows will be removed from public.orders, and pgbr cannot tell yet how many"


def test_restoring_11_deleted_orders_warns_of_259_later_ones_before_and_after(make_live):
    live = make_live(SHOP)
    live.run(ACCIDENT)
    before = live.state()

    (checked,) = live.enqueue("--table=orders", "--check", "--json").objects
    unconfirmed = live.enqueue("--table=orders")

    first = checked["findings"][0]
    assert (first["level"], first["title"]) == ("warn", "259 later rows will be removed")
    assert "259 from public.orders" in first["detail"]
    assert "use Repair" in first["remedy"]
    assert unconfirmed.code != 0
    assert "259 later rows will be removed" in unconfirmed.err
    assert live.state() == before

    live.run("INSERT INTO orders (note) VALUES ('after the check')")
    warning, overwritten = live.restore("--table=orders").warnings

    assert "removed 260 later rows" in warning
    assert "overwrote 1 row" in overwritten
    assert live.ask("SELECT count(*) FROM orders") == [1000]


def test_new_row_with_the_key_of_an_old_one_is_counted_as_overwritten(make_live):
    live = make_live(SHOP + "ALTER TABLE orders ADD extra json")
    live.run("TRUNCATE orders RESTART IDENTITY; INSERT INTO orders (note) VALUES ('new'), ('order 2')")

    checked = " ".join(live.check("--table=orders").split())
    row = live.restore("--table=orders")

    assert "1 row will be overwritten" in checked
    (warning,) = row.warnings
    assert "overwrote 1 row" in warning
    assert "1 in public.orders" in warning
    assert live.ask("SELECT note FROM orders WHERE id = 1") == ["order 1"]
    live.undo(row)
    assert live.ask("SELECT note FROM orders WHERE id = 1") == ["new"]


def test_count_follows_key_equality_selected_partitions_and_tables_without_a_key(make_live):
    live = make_live("""
        CREATE EXTENSION citext;
        CREATE TABLE "Users %s" (mail citext NOT NULL UNIQUE); INSERT INTO "Users %s" VALUES ('Ann');
        CREATE TABLE log (line json); INSERT INTO log VALUES ('1'), ('1'), ('2');
        CREATE TABLE events (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF events FOR VALUES FROM (0) TO (10);
        CREATE TABLE high PARTITION OF events DEFAULT;
        INSERT INTO events VALUES (1), (11)""")
    selection = ['--table="Users %s"', "--table=log", "--table=events", "--exclude-table=high"]
    assert "later row" not in live.check(*selection)
    live.run("""
        UPDATE "Users %s" SET mail = 'ANN'; INSERT INTO "Users %s" VALUES ('Bob');
        INSERT INTO log VALUES ('1'); UPDATE log SET line = '3' WHERE line::text = '2';
        INSERT INTO events VALUES (2), (3), (4), (12)""")

    checked = " ".join(live.check(*selection).split())
    warning = live.restore(*selection).warnings[0]

    for text in (checked, warning):
        assert "6 later rows" in text
        assert "1 from public.Users %s" in text
        assert "2 from public.log (changed rows count too" in text
        assert "3 from public.events" in text


@pytest.mark.parametrize("obstacle", ["size", "time", "lock", "row security", "temporary tables"])
def test_check_says_that_it_cannot_tell_and_the_job_counts(make_live, monkeypatch, obstacle):
    live = make_live(SHOP)
    live.run(ACCIDENT)
    with live.connect() as other, other.transaction():
        if obstacle in ("size", "time"):
            monkeypatch.setattr(later_rows_check, "MAX_BYTES" if obstacle == "size" else "COUNT_SECONDS", 0)
        elif obstacle == "lock":
            other.execute("LOCK orders")
        elif obstacle == "row security":
            live.run("ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
        else:
            live.run(f'REVOKE TEMPORARY ON DATABASE "{live.name}" FROM PUBLIC, app', SUPERUSER)
        (checked,) = live.enqueue("--table=orders", "--check", "--json").objects

    assert checked["findings"][0]["title"] == UNKNOWN
    assert "use Repair" in checked["findings"][0]["remedy"]
    assert "removed 259 later rows" in live.restore("--table=orders").warnings[0]


def test_restore_under_another_name_has_no_warning_about_later_rows(make_live):
    live = make_live(SHOP)
    live.run(ACCIDENT)

    assert "later row" not in live.check("--table=orders", "--as-table=old_orders")
    assert live.restore("--table=orders", "--as-table=old_orders").warnings == []
