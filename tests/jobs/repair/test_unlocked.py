"""A repair that only inserts rows lets the application write, and gives way to it when they meet."""

import os
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from random import Random

import psycopg
import pytest

from jobs.repair.engine import operations
from jobs.repair.engine.model.report import HasConflicts
from jobs.repair.engine.writing import unlocked
from jobs.runtime.interface import JobFailed
from jobs.target.tables.journal import SequencePosition
from tests.jobs.repair.rows import on_14_and_18, reasons
from tests.jobs.repair.rows import shop as shop
from tests.seeds import SEED
from tests.servers import SUPERUSER
from tests.waiting import until

SHOP = """
CREATE TABLE customers (uid int PRIMARY KEY, visits int DEFAULT 0);
CREATE TABLE orders (uid int PRIMARY KEY, customer int REFERENCES customers ON DELETE CASCADE,
    code int UNIQUE, author text DEFAULT 'earlier');
CREATE TABLE lines (uid int PRIMARY KEY, "order" int REFERENCES orders ON DELETE CASCADE)
    PARTITION BY HASH (uid);
CREATE TABLE lines_0 PARTITION OF lines FOR VALUES WITH (MODULUS 1, REMAINDER 0);
CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
"""
FILL = """
TRUNCATE customers CASCADE; INSERT INTO customers SELECT generate_series(0, 99);
INSERT INTO orders SELECT n, n % 50, n FROM generate_series(1, {0}) AS n;
INSERT INTO lines SELECT n, n FROM generate_series(1, {0}) AS n
"""
# Inserting the order 5 waits for as long as the test holds an advisory lock.
GATE = """ALTER TABLE orders ADD CHECK (CASE WHEN uid = 5 AND starts_with(current_query(), 'WITH step')
    THEN pg_advisory_xact_lock_shared(1)::text = '' ELSE true END)"""
WAITING = """SELECT wait_event FROM pg_stat_activity
WHERE datname = current_database() AND wait_event_type = 'Lock' ORDER BY 1"""
DRAWS = int(os.environ.get("REPAIR_DRAWS", "6"))


@pytest.fixture
def deleted(shop):
    shop.run(SHOP + FILL.format(9))
    return shop.mistake("DELETE FROM orders")


@contextmanager
def halfway(shop, changes, **policy):
    """Yield the future of a repair, which has inserted the orders 1 to 4 and continues after the block."""
    shop.run(GATE)
    with ThreadPoolExecutor() as pool, shop.connect() as gate:
        gate.execute("SELECT pg_advisory_lock(1)")
        repair = pool.submit(shop.repair, changes, **policy)
        until(lambda: shop.ask(WAITING) == ["advisory"] or repair.done(), "the repair is halfway")
        yield repair


@on_14_and_18
def test_the_application_writes_during_the_repair_and_sees_its_rows_all_at_once(shop, deleted):
    shop.run("CREATE TRIGGER other BEFORE UPDATE OR DELETE ON lines FOR EACH ROW EXECUTE FUNCTION nothing()")
    with halfway(shop, deleted) as repair:
        shop.run(
            "SET lock_timeout = '5s'; INSERT INTO orders VALUES (10, 1); UPDATE customers SET visits = 1"
        )
        assert shop.ask("SELECT uid FROM orders") == [10]
    assert repair.result().blocked_seconds == 0
    assert shop.ask("SELECT uid FROM orders ORDER BY 1") == list(range(1, 11))
    shop.run("DROP TRIGGER other ON lines")
    shop.reverse()
    assert shop.ask("SELECT uid FROM orders") == [10]


TAKEN = 'another row has its value in "orders_{}"'


@pytest.mark.parametrize(
    ("write", "reason"),
    [
        ("INSERT INTO orders VALUES (7, 1)", TAKEN.format("pkey")),
        ("INSERT INTO orders VALUES (10, 1, 7)", TAKEN.format("code_key")),
        ("DELETE FROM customers WHERE uid = 7", "its parent in public.customers is missing"),
        ("INSERT INTO orders VALUES (2, 1)", TAKEN.format("pkey")),  # This one has to wait for the repair.
    ],
)
def test_a_write_after_the_plan_succeeds_and_is_a_conflict(shop, deleted, write, reason):
    with halfway(shop, deleted) as repair:
        shop.run(f"SET lock_timeout = '20s'; {write}")
        written = shop.state()
    with pytest.raises(HasConflicts) as refused:
        repair.result()
    assert reasons(refused.value.report)[("orders", reason)] == 1
    assert shop.state() == written


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("INSERT INTO orders VALUES (7, 1)", "INSERT INTO orders VALUES (2, 1)"),
        ("SELECT FROM customers WHERE uid = 7 FOR UPDATE", "SELECT FROM customers WHERE uid = 2 FOR UPDATE"),
    ],
)
def test_the_application_wins_a_deadlock_with_the_repair(shop, deleted, first, second):
    with ThreadPoolExecutor() as pool, shop.connect(SUPERUSER) as application:
        # The repair would never look for the deadlock, so the server could only abort the application.
        application.execute(f"ALTER DATABASE {shop.name} SET deadlock_timeout = '1h'")
        application.execute(f"SET deadlock_timeout = '3s'; BEGIN; {first}")
        repair = pool.submit(shop.repair, deleted, skip_conflicts=True)
        until(lambda: shop.ask(WAITING) == ["transactionid"], "the repair waits for the application")
        application.execute(f"{second}; COMMIT")
        assert repair.result().blocked_seconds > 0
    assert shop.ask("SELECT count(*) FROM orders") == [9]


def test_a_cancel_by_the_user_does_not_lead_to_the_lock(shop, deleted):
    with halfway(shop, deleted) as repair:
        shop.ask("""SELECT pg_cancel_backend(pid) FROM pg_stat_activity
            WHERE wait_event = 'advisory' AND datname = current_database()""")
        with pytest.raises(JobFailed, match="canceling statement"):
            repair.result(timeout=60)
    assert shop.ask("SELECT count(*) FROM orders") == [0]


def test_the_lock_is_taken_if_waiting_sessions_cannot_be_seen(shop, deleted, monkeypatch):
    monkeypatch.setattr(unlocked, "IS_WAITED_FOR", "SELECT %s / 0")
    is_locked = "SELECT count(*) FROM pg_locks WHERE mode = 'ExclusiveLock' AND relation = 'orders'::regclass"
    with halfway(shop, deleted) as repair:
        until(lambda: shop.ask(is_locked) == [1], "the repair has locked the table")
    assert repair.result().blocked_seconds > 0


@on_14_and_18
@pytest.mark.parametrize(
    "change",
    [
        "CREATE TRIGGER own BEFORE INSERT ON lines_0 FOR EACH ROW EXECUTE FUNCTION nothing()",
        "CREATE RULE own AS ON INSERT TO orders DO INSTEAD NOTHING",
        "ALTER TABLE customers ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
        "ALTER TABLE lines DROP CONSTRAINT lines_pkey",
        "ALTER TABLE orders DISABLE TRIGGER ALL",
        "ALTER DATABASE {} SET session_replication_role = replica",
    ],
)
def test_the_lock_is_taken_where_constraints_alone_are_not_enough(shop, deleted, change):
    shop.run(change.format(shop.name), SUPERUSER)
    assert shop.repair(deleted).blocked_seconds > 0
    assert shop.ask("SELECT count(*) FROM orders JOIN lines USING (uid)") == [9]


@pytest.mark.parametrize(("start", "is_locked"), [(3, True), (30, False)])
def test_the_lock_is_taken_if_a_sequence_is_behind_the_rows(shop, deleted, start, is_locked):
    shop.run(f"CREATE SEQUENCE ids START {start} OWNED BY orders.uid")
    report = shop.repair(replace(deleted, sequences=[SequencePosition(("public", "ids"), 9, is_called=True)]))
    assert (report.blocked_seconds > 0) == is_locked
    assert shop.ask("SELECT nextval('ids')") == [max(start, 10)]


class Application:
    """Random writers, which record what they commit. Only the repair competes for their keys."""

    ROWS, WRITERS = 3000, 3

    def __init__(self, shop, random):
        self.shop, self.done = shop, threading.Event()
        self.kinds = random.choice([[], [], ["key"], ["code"], ["lock"], ["leave"], ["key", "code", "lock"]])
        self.orders, self.gone, self.visits, self.seen = {}, set(), Counter(), set()

    def write(self, number, random):
        keys = list(range(1 + number, self.ROWS + 1, self.WRITERS))
        random.shuffle(keys)
        customers = list(range(number, 50, self.WRITERS))
        with self.shop.connect() as session:
            while not self.done.wait(random.random() / 50) and len(keys) > 3 and len(customers) > 2:
                orders, gone = {}, set()
                visited = random.choice(customers)
                try:
                    with session.transaction():
                        session.execute("UPDATE customers SET visits = visits + 1 WHERE uid = %s", [visited])
                        for _ in range(2):
                            self._step(session, random, keys.pop(), customers, orders, gone)
                except psycopg.errors.UniqueViolation:  # The repair had committed that value before.
                    continue
                self.orders |= orders
                self.gone |= gone
                self.visits[visited] += 1
                self.seen.add(session.execute("SELECT count(*) FROM lines").fetchone()[0])

    def _step(self, session, random, key, customers, orders, gone):
        kind = random.choice([*self.kinds, "new", "new"])
        if kind == "lock":
            session.execute("SELECT FROM customers WHERE uid = %s FOR UPDATE", [random.choice(customers)])
        elif kind == "leave":
            gone.add(customer := customers.pop())
            session.execute("DELETE FROM customers WHERE uid = %s", [customer])
        else:
            uid, code = (key if kind == "key" else -key), (key if kind == "code" else -key)
            session.execute("INSERT INTO orders VALUES (%s, 99, %s, 'later')", [uid, code])
            orders[uid] = code


@pytest.mark.slow
def test_random_concurrent_writes_are_kept_and_every_other_row_comes_back(shop, monkeypatch):
    shop.run(SHOP)
    outcomes, lock_out_writers = Counter(), operations.lock_out_writers

    def counting(*arguments):
        outcomes["locked"] += 1
        lock_out_writers(*arguments)

    monkeypatch.setattr(operations, "lock_out_writers", counting)
    for seed in range(SEED, SEED + DRAWS):
        random = Random(seed)  # noqa: S311
        shop.run(FILL.format(Application.ROWS))
        changes, application = shop.mistake("DELETE FROM orders"), Application(shop, random)
        locks = outcomes["locked"]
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

        taken = {*application.orders, *application.orders.values()}
        back = [
            n for n in range(1, Application.ROWS + 1) if n not in taken and n % 50 not in application.gone
        ]
        expected = [(n, n % 50, n, "earlier") for n in back]
        expected += [(uid, 99, code, "later") for uid, code in application.orders.items()]
        assert shop.ask("SELECT * FROM orders ORDER BY uid") == sorted(expected), seed
        assert shop.ask("SELECT uid FROM lines ORDER BY uid") == back, seed
        visits = {uid: count for uid, count in application.visits.items() if uid not in application.gone}
        assert dict(shop.ask("SELECT * FROM customers WHERE visits > 0")) == visits, seed
        if "leave" not in application.kinds:  # Otherwise a later cascade may have removed rows again.
            assert [table.inserted for table in report.tables] == [len(back)] * 2, seed
            assert application.seen <= {0, len(back)}, seed
        if not application.kinds:
            assert (outcomes["locked"], report.blocked_seconds) == (locks, 0), seed
        outcomes["with conflicts"] += bool(report.conflicts)
    print(f"\n{DRAWS} repairs under concurrent writers: {dict(outcomes)}")
