"""The revert of an update locks only its own rows, and overwrites only the values that it has seen."""

import os
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

import pytest

from jobs.repair.engine import operations
from jobs.repair.engine.model.report import HasConflicts
from jobs.repair.engine.writing import row_locks, unlocked
from tests.jobs.repair.rows import on_14_and_18, reasons
from tests.jobs.repair.rows import shop as shop
from tests.seeds import SEED
from tests.servers import SUPERUSER
from tests.waiting import until

ORDERS = """
CREATE TABLE orders (uid int PRIMARY KEY, status text, visits int DEFAULT 0);
CREATE INDEX ON orders (status);
CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
"""
PARTITIONED = """
CREATE TABLE orders (uid int PRIMARY KEY, status text, visits int DEFAULT 0) PARTITION BY HASH (uid);
CREATE TABLE orders_0 PARTITION OF orders FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE orders_1 PARTITION OF orders FOR VALUES WITH (MODULUS 2, REMAINDER 1);
"""
UNIQUE_CODE = "ALTER TABLE orders ADD code uuid UNIQUE DEFAULT gen_random_uuid();"
FILL = "TRUNCATE orders; INSERT INTO orders SELECT n, 'paid ' || n FROM generate_series(1, {}) AS n"
ROWS = "SELECT uid, status, visits FROM orders ORDER BY uid"
STATUSES = "SELECT status FROM orders ORDER BY uid"
WAITING = (
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
)
DRAWS = int(os.environ.get("REPAIR_DRAWS", "6"))


@pytest.fixture
def updated(shop):
    shop.run(ORDERS + FILL.format(4))
    return shop.mistake("UPDATE orders SET status = 'lost ' || uid WHERE uid < 4")


@contextmanager
def paused(monkeypatch, module, name, shop, changes, **policy):
    """Yield the future of a repair, which is about to call a function, and continues after the block."""
    arrived, may_continue, function = threading.Event(), threading.Event(), getattr(module, name)

    def wait(*arguments):
        arrived.set()
        may_continue.wait()
        return function(*arguments)

    monkeypatch.setattr(module, name, wait)
    with ThreadPoolExecutor() as pool:
        repair = pool.submit(shop.repair, changes, **policy)
        try:
            until(lambda: arrived.is_set() or repair.done(), "the repair has paused")
            yield repair
        finally:
            may_continue.set()


@on_14_and_18
def test_only_writers_of_the_reverted_rows_wait(shop, updated, monkeypatch):
    with ThreadPoolExecutor() as pool, paused(monkeypatch, operations, "_save", shop, updated) as repair:
        shop.run("""SET lock_timeout = '5s'; INSERT INTO orders VALUES (5, 'new');
            UPDATE orders SET status = 'sent' WHERE uid = 4; SELECT FROM orders FOR KEY SHARE""")
        writer = pool.submit(shop.run, "UPDATE orders SET status = status || '!' WHERE uid = 1")
        until(lambda: shop.ask(WAITING) == [1], "the writer waits")
    writer.result()
    assert repair.result().blocked_seconds == 0
    assert shop.ask(STATUSES) == ["paid 1!", "paid 2", "paid 3", "sent", "new"]


@pytest.mark.parametrize(("module", "step"), [(operations, "write_rows"), (row_locks, "update_rows")])
@pytest.mark.parametrize("write", ["UPDATE orders SET status = 'sent'", "DELETE FROM orders"])
def test_value_that_changes_after_the_plan_is_a_conflict(shop, updated, monkeypatch, module, step, write):
    with paused(monkeypatch, module, step, shop, updated) as repair:
        shop.run(f"{write} WHERE uid = 2")
        written = shop.state()
    with pytest.raises(HasConflicts) as refused:
        repair.result()
    assert list(reasons(refused.value.report).values()) == [1]
    assert shop.state() == written


@pytest.mark.parametrize(("module", "step"), [(operations, "write_rows"), (row_locks, "update_rows")])
def test_undo_brings_back_only_what_was_overwritten(shop, updated, monkeypatch, module, step):
    with paused(monkeypatch, module, step, shop, updated, skip_conflicts=True) as repair:
        shop.run("UPDATE orders SET status = 'sent' WHERE uid = 2; UPDATE orders SET visits = 1")
        damaged = shop.state()
    assert repair.result().blocked_seconds == 0
    assert shop.ask("SELECT status || visits FROM orders ORDER BY uid") == [
        "paid 11", "sent1", "paid 31", "paid 41"
    ]  # fmt: skip
    assert shop.reverse().tables[0].updated == 2
    assert shop.state() == damaged


def test_table_is_locked_if_the_values_change_during_every_attempt(shop, updated, monkeypatch):
    update_rows, edited = row_locks.update_rows, iter(range(1, 4))

    def edit_first(*arguments):
        shop.run(f"UPDATE orders SET status = 'sent' WHERE uid = {next(edited)}")
        update_rows(*arguments)

    monkeypatch.setattr(unlocked, "ATTEMPTS", 2)
    monkeypatch.setattr(row_locks, "update_rows", edit_first)
    assert shop.repair(updated, skip_conflicts=True).blocked_seconds > 0
    assert shop.ask(STATUSES) == ["sent", "sent", "paid 3", "paid 4"]


@on_14_and_18
def test_application_wins_a_deadlock_with_the_revert(shop, updated, monkeypatch):
    run, has_written = row_locks._run, threading.Event()

    def until_the_application_waits(*arguments, **options):
        pending = run(*arguments, **options)
        if not has_written.is_set():
            has_written.set()
            until(lambda: shop.ask(WAITING) == [1], "the application waits for the repair")
        return pending

    monkeypatch.setattr(row_locks, "_run", until_the_application_waits)
    with ThreadPoolExecutor() as pool, shop.connect(SUPERUSER) as application:
        # The repair would never look for the deadlock, so the server could only abort the application.
        application.execute(f"ALTER DATABASE {shop.name} SET deadlock_timeout = '1h'")
        application.execute("SET deadlock_timeout = '1ms'; BEGIN; UPDATE orders SET visits = 1 WHERE uid = 3")
        repair = pool.submit(shop.repair, updated)
        until(has_written.is_set, "the repair has written the other rows")
        application.execute("UPDATE orders SET visits = 1 WHERE uid = 1; COMMIT")
        repair.result()
    assert shop.ask("SELECT status || visits FROM orders ORDER BY uid") == [
        "paid 11", "paid 20", "paid 31", "paid 40"
    ]  # fmt: skip


@on_14_and_18
@pytest.mark.parametrize(
    "change",
    [
        "CREATE UNIQUE INDEX ON orders (status, uid)",
        "CREATE UNIQUE INDEX ON orders (upper(status))",
        "CREATE UNIQUE INDEX ON orders (uid) WHERE status > 'a'",
        "ALTER TABLE orders ADD code text GENERATED ALWAYS AS (upper(status)) STORED UNIQUE",
        "ALTER TABLE orders ADD EXCLUDE (status WITH =)",
        """CREATE TABLE known (status text PRIMARY KEY);
        INSERT INTO known SELECT status FROM orders UNION SELECT 'paid ' || uid FROM orders;
        ALTER TABLE orders ADD FOREIGN KEY (status) REFERENCES known""",
        "CREATE TRIGGER own BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION same()",
        "CREATE RULE own AS ON UPDATE TO orders DO INSTEAD NOTHING",
        "ALTER TABLE orders DROP CONSTRAINT orders_pkey",
    ],
)
def test_table_is_locked_if_more_than_the_row_depends_on_its_value(shop, updated, change):
    shop.run(change)
    assert shop.repair(updated).blocked_seconds > 0
    assert shop.ask(STATUSES) == ["paid 1", "paid 2", "paid 3", "paid 4"]


def test_table_is_locked_if_a_reverted_column_chooses_the_partition(shop):
    shop.run(PARTITIONED + FILL.format(1))
    assert shop.repair(shop.mistake("UPDATE orders SET uid = 3")).blocked_seconds > 0
    assert shop.repair(shop.mistake("UPDATE orders SET status = 'lost'")).blocked_seconds == 0
    assert shop.ask("SELECT uid, status FROM orders") == [(1, "paid 1")]


class Application:
    """Random writers, which record what they commit. Each has its own rows, and takes them in any order."""

    ROWS, WRITERS = 3000, 3

    def __init__(self, shop, random):
        self.shop, self.done = shop, threading.Event()
        self.kinds = random.choice([[], ["visit"], ["visit"], ["visit", "lock"], ["visit", "edit", "delete"]])
        self.visits, self.edited, self.deleted, self.added = Counter(), set(), set(), set()

    def write(self, number, random):
        keys = list(range(1 + number, self.ROWS + 1, self.WRITERS))
        random.shuffle(keys)
        with self.shop.connect() as session:
            while not self.done.wait(random.random() / 50) and len(keys) > 3:
                with session.transaction():
                    for _ in range(3):
                        self._step(session, random.choice([*self.kinds, "add"]), keys.pop())
                        self.done.wait(random.random() / 200)

    def _step(self, session, kind, key):
        if kind == "visit":
            session.execute("UPDATE orders SET visits = visits + 1 WHERE uid = %s", [key])
            self.visits[key] += 1
        elif kind == "lock":
            session.execute("SELECT FROM orders WHERE uid = %s FOR UPDATE", [key])
        elif kind == "edit":
            session.execute("UPDATE orders SET status = 'sent' WHERE uid = %s", [key])
            self.edited.add(key)
        elif kind == "delete":
            session.execute("DELETE FROM orders WHERE uid = %s", [key])
            self.deleted.add(key)
        else:
            session.execute("INSERT INTO orders VALUES (%s, 'new')", [-key])
            self.added.add(-key)

    def expected(self, status):
        rows = [(uid, "new", 0) for uid in self.added]
        for uid in set(range(1, self.ROWS + 1)) - self.deleted:
            rows.append((uid, "sent" if uid in self.edited else status.format(uid), self.visits[uid]))
        return sorted(rows)


@pytest.mark.slow
@pytest.mark.parametrize("table", [ORDERS + UNIQUE_CODE, PARTITIONED], ids=["plain", "partitioned"])
def test_random_concurrent_writes_are_kept_and_every_other_value_is_reverted(shop, table):
    shop.run(table)
    outcomes = Counter()
    for seed in range(SEED, SEED + DRAWS):
        random = Random(seed)  # noqa: S311
        shop.run(FILL.format(Application.ROWS))
        changes, application = shop.mistake("UPDATE orders SET status = 'lost'"), Application(shop, random)
        with ThreadPoolExecutor() as pool:
            writers = [
                pool.submit(application.write, number, Random(random.random()))  # noqa: S311
                for number in range(Application.WRITERS)
            ]
            try:
                report = shop.repair(changes, skip_conflicts=True)
            finally:
                application.done.set()
        for writer in writers:
            writer.result()  # A deadlock would be raised here.

        assert shop.ask(ROWS) == application.expected("paid {}"), seed
        shop.reverse(skip_conflicts=True)
        assert shop.ask(ROWS) == application.expected("lost"), seed
        if not application.kinds:
            assert report.blocked_seconds == 0, seed
        writes = "/".join(application.kinds) or "inserts"
        outcomes[writes, "table" if report.blocked_seconds else "rows"] += 1
    print(f"\n{DRAWS} reverts by the application's writes and what was locked: {dict(outcomes)}")
