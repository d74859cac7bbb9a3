"""The revert of an update never waits for a row, even if the server reads all rows before it writes any."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from jobs.repair.engine.writing import row_locks, unlocked, vacuum
from tests.jobs.repair.rows import on_14_and_18
from tests.jobs.repair.rows import shop as shop
from tests.servers import SUPERUSER
from tests.waiting import until

# The CHECK pauses the repair between the rows 1 and 6000, until the application waits for it.
# Autovacuum is off, because it could remove the dead rows before the repair counts them.
ORDERS = """
CREATE FUNCTION slow(uid int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
    IF uid = 5000 AND current_query() LIKE 'WITH step_written%' AND nextval('public.once') = 1 THEN
        FOR i IN 1..5000 LOOP
            EXIT WHEN EXISTS (
                SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)));
            PERFORM pg_sleep(0.001);
        END LOOP;
    END IF;
    RETURN true;
END $$;
CREATE SEQUENCE once;
CREATE TABLE orders (uid int PRIMARY KEY CHECK (slow(uid)), status text, visits int DEFAULT 0)
    PARTITION BY HASH (uid);
CREATE TABLE orders_0 PARTITION OF orders FOR VALUES WITH (MODULUS 2, REMAINDER 0)
    WITH (autovacuum_enabled = off);
CREATE TABLE orders_1 PARTITION OF orders FOR VALUES WITH (MODULUS 2, REMAINDER 1)
    WITH (autovacuum_enabled = off);
INSERT INTO orders SELECT n, 'paid ' || n FROM generate_series(1, 20000) n; ANALYZE orders
"""


@pytest.mark.slow
def test_application_gets_no_deadlock_error_in_a_partitioned_table(shop, monkeypatch):
    monkeypatch.setattr(unlocked, "WATCH_SECONDS", 600)  # The watcher may come too late.
    shop.run(ORDERS)
    changes = shop.mistake("UPDATE orders SET status = 'lost'")
    with ThreadPoolExecutor() as pool, shop.connect(SUPERUSER) as application:
        application.execute(f"ALTER DATABASE {shop.name} SET deadlock_timeout = '1h'")
        repair = pool.submit(shop.repair, changes)
        until(lambda: shop.ask("SELECT is_called FROM once") == [True], "the repair is writing")
        with application.transaction():
            application.execute("UPDATE orders SET visits = 1 WHERE uid = 6000")
            application.execute("UPDATE orders SET visits = 1 WHERE uid = 1")
    repair.result()
    assert shop.ask("SELECT count(*), sum(visits) FROM orders WHERE status ^@ 'paid'") == [(20000, 2)]


def test_each_partition_is_written_without_pruning(shop, monkeypatch):
    """PostgreSQL 18.6 can crash if such a statement meets a concurrent update."""
    shop.run(ORDERS.replace("20000", "20"))
    changes, statements = shop.mistake("UPDATE orders SET status = 'lost'"), []
    run_together = row_locks.run_together

    def recording(session, batch):
        statements.extend(batch)
        return run_together(session, batch)

    monkeypatch.setattr(row_locks, "run_together", recording)
    shop.repair(changes)
    named = [set(re.findall(r"(?:ONLY )?\S*orders\S*", statement)) for statement in statements]
    assert named == [{"ONLY public.orders_0"}, {"ONLY public.orders_1"}]
    assert shop.ask("SELECT count(*) FROM orders WHERE status ^@ 'paid'") == [20]


@on_14_and_18
@pytest.mark.parametrize(("rows", "vacuums"), [(100, 2), (5, 0)])
def test_table_is_vacuumed_only_before_the_revert_of_a_large_share(shop, monkeypatch, rows, vacuums):
    monkeypatch.setattr(vacuum, "MIN_ROWS", 5)
    shop.run(ORDERS.replace("20000", "100"))
    shop.run("UPDATE orders SET visits = 1")
    changes = shop.mistake(f"UPDATE orders SET status = 'lost' WHERE uid <= {rows}")
    statistics = "SELECT sum({})::int FROM pg_stat_user_tables WHERE relname ^@ 'orders_'"
    until(lambda: shop.ask(statistics.format("n_tup_upd")) == [100 + rows], "the updates are counted")
    shop.repair(changes)
    until(lambda: shop.ask(statistics.format("n_tup_upd")) == [100 + 2 * rows], "the revert is counted")
    assert shop.ask(statistics.format("vacuum_count")) == [vacuums]


def test_repair_continues_if_the_vacuum_fails(shop, monkeypatch):
    # A parallel vacuum fails like this in a container with the default size of /dev/shm.
    failing = "DO $$BEGIN RAISE disk_full USING MESSAGE = 'could not resize shared memory segment'; END$$"
    monkeypatch.setattr(vacuum, "VACUUM", failing)
    monkeypatch.setattr(vacuum, "MIN_ROWS", 5)
    shop.run(ORDERS.replace("20000", "100"))
    expected = shop.state()
    changes = shop.mistake("UPDATE orders SET status = 'lost'")
    dead_rows = "SELECT sum(n_dead_tup)::int FROM pg_stat_user_tables"
    until(lambda: shop.ask(dead_rows) == [100], "the dead rows are counted")
    shop.repair(changes)
    assert shop.state() == expected
