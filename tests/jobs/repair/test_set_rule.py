"""A set ends as if its transactions were reverted one at a time, newest first, or has conflicts."""

import csv
import io

import pytest

from jobs.repair.previews import stored
from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow
ACCOUNTS = """
CREATE TABLE t (id int PRIMARY KEY, plan text DEFAULT 'pro', logins int DEFAULT 0);
INSERT INTO t SELECT generate_series(1, 3);
"""
ORDERS = """
CREATE TABLE orders (id serial PRIMARY KEY, status text DEFAULT 'paid', total int DEFAULT 10);
CREATE TABLE items (id serial PRIMARY KEY, order_id int REFERENCES orders, is_void bool DEFAULT false);
"""
NEW_ORDER = "INSERT INTO orders DEFAULT VALUES; INSERT INTO items (order_id) SELECT max(id) FROM orders"
PLANS = "SELECT id || plan FROM t ORDER BY id"


def download(job):
    return list(csv.DictReader(io.StringIO(stored.load_skipped(job).decode("utf-8-sig"))))


def test_orders_that_one_transaction_inserted_and_the_next_cancelled_stay(repairs):
    shop = repairs.start(ORDERS + NEW_ORDER)
    cancel = """UPDATE orders SET status = 'cancelled' WHERE status = 'paid';
        UPDATE items SET is_void = true WHERE NOT is_void"""
    run = [shop.commit(f"{cancel}; {NEW_ORDER}") for _ in range(3)]
    repairs.repair(*each(*run), "--where-new=status=cancelled")
    assert shop.run("SELECT status FROM orders") == ["paid"] * 4
    assert shop.run("SELECT is_void FROM items") == [False] * 4


def test_value_that_the_application_wrote_in_between_returns_with_any_selection(repairs):
    shop = repairs.start(ACCOUNTS + "UPDATE t SET plan = 'free' WHERE id = 2")
    first = shop.commit("UPDATE t SET plan = 'free' WHERE id = 1")
    shop.run("UPDATE t SET plan = 'pro' WHERE id = 2")
    last = shop.commit("UPDATE t SET plan = 'free' WHERE id = 2")
    preview = repairs.repair(*each(first, last), "--preview")
    part = preview.repair["result"]["parts"][0]["id"]
    for option in ("--column=plan", "--keep-column=plan", "--where=plan=pro", f"--group={part}"):
        job = repairs.repair(f"--apply={preview.id}", option)
        assert shop.run(PLANS) == ["1pro", "2pro", "3pro"], option
        operations.undo(job, by=shop.user)


def test_condition_tests_the_values_that_its_transaction_found(repairs):
    shop = repairs.start(ORDERS + "INSERT INTO orders (status) VALUES ('paid'), ('open'), ('paid')")
    first = shop.commit("UPDATE orders SET total = 0 WHERE id = 1")
    shop.run("UPDATE orders SET status = CASE id WHEN 2 THEN 'paid' ELSE 'refunded' END WHERE id > 1")
    last = shop.commit("UPDATE orders SET total = 0 WHERE id > 1")
    repairs.repair(*each(first, last), "--where=status=paid")
    assert shop.run("SELECT total FROM orders ORDER BY id") == [10, 10, 0]


def test_column_that_was_added_in_between_is_reverted(repairs):
    shop = repairs.start(ACCOUNTS)
    first = shop.commit("UPDATE t SET plan = 'free' WHERE id = 1")
    shop.run("ALTER TABLE t ADD seats int DEFAULT 5; UPDATE t SET seats = 7 WHERE id = 3")
    last = shop.commit("UPDATE t SET plan = 'free', seats = 1 WHERE id < 3; DELETE FROM t WHERE id = 3")
    repairs.repair(*each(first, last))
    assert shop.run("SELECT plan || seats FROM t ORDER BY id") == ["pro5", "pro5", "pro7"]


def test_set_is_split_as_advised_if_one_of_its_transactions_adds_and_fills_a_column(repairs):
    shop = repairs.start(ACCOUNTS)
    first = shop.commit("ALTER TABLE t ADD seats int; UPDATE t SET plan = 'free', seats = 5")
    last = shop.commit("UPDATE t SET seats = 1")
    assert "Revert the later ones first" in repairs.attempt(*each(first, last)).error
    repairs.repair(*each(last))
    repairs.repair(*each(first))
    assert shop.run("SELECT plan || seats FROM t") == ["pro5"] * 3


def test_row_that_was_saved_by_replacing_it_and_then_deleted_on_purpose_stays_deleted(repairs):
    shop = repairs.start(ACCOUNTS)
    first = shop.commit("DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (1, 'free')")
    shop.run("DELETE FROM t WHERE id = 1")
    last = shop.commit("UPDATE t SET plan = 'free' WHERE id = 2")
    repairs.repair(*each(first, last), "--skip-conflicts")
    assert shop.run(PLANS) == ["2pro", "3pro"]


def test_rows_return_with_the_values_from_between_the_commits(repairs):
    shop = repairs.start(ACCOUNTS)
    first = shop.commit("UPDATE t SET plan = 'free' WHERE id = 1")
    shop.run("INSERT INTO t VALUES (4, 'team'); UPDATE t SET plan = 'gold' WHERE id < 3")
    last = shop.commit("DELETE FROM t WHERE id = 4; UPDATE t SET plan = 'free' WHERE id < 3")
    job = repairs.repair(*each(first, last), "--skip-conflicts")
    assert shop.run(PLANS) == ["1free", "2gold", "3pro", "4team"]
    assert [(line["id"], line["plan"]) for line in download(job)] == [("1", "gold")]


def test_condition_that_matches_only_some_updates_of_a_row_is_a_conflict_that_its_key_resolves(repairs):
    shop = repairs.start(ACCOUNTS)
    first = shop.commit("UPDATE t SET plan = 'trial' WHERE id = 1; UPDATE t SET logins = 1 WHERE id = 2")
    last = shop.commit("UPDATE t SET plan = 'free'")
    preview = repairs.repair(*each(first, last), "--preview")
    job = repairs.repair(
        f"--apply={preview.id}", "--column=plan", "--where-new=plan=free", "--skip-conflicts"
    )
    assert shop.run(PLANS) == ["1free", "2pro", "3pro"]
    assert [line["id"] for line in download(job)] == ["1"]
    operations.undo(job, by=shop.user)
    repairs.repair(f"--apply={preview.id}", "--where=id=1")
    assert shop.run(PLANS) == ["1pro", "2free", "3free"]


def test_counter_loses_only_the_differences_of_the_selected_transactions(repairs):
    shop = repairs.start(ACCOUNTS)
    run = []
    for _ in range(3):
        run.append(shop.commit("UPDATE t SET logins = logins + 100"))
        shop.run("UPDATE t SET logins = logins + id")
    stopped = repairs.attempt(*each(*run))
    assert "--adjust-column public.t.logins" in stopped.error
    repairs.repair(f"--apply={stopped.id}", "--adjust-column=public.t.logins")
    assert shop.run("SELECT logins FROM t ORDER BY id") == [3, 6, 9]


def test_rows_that_another_version_stored_need_a_new_preview(repairs, monkeypatch):
    shop = repairs.start(ACCOUNTS)
    run = each(*(shop.commit(f"DELETE FROM t WHERE id = {number}") for number in (1, 2)))
    preview = repairs.repair(*run, "--preview")
    monkeypatch.setattr(stored, "__version__", "99.0.0")
    assert "Start a new preview" in repairs.enqueue(f"--apply={preview.id}").err
    repairs.repair(f"--apply={repairs.repair(*run, '--preview').id}")
    assert shop.run(PLANS) == ["1pro", "2pro", "3pro"]


def test_later_row_stays_if_the_set_inserted_and_deleted_an_equal_one(repairs):
    shop = repairs.start(ACCOUNTS + "CREATE TABLE members (team int, member int, PRIMARY KEY (team, member))")
    first = shop.commit("INSERT INTO members VALUES (1, 1)")
    last = shop.commit("DELETE FROM members; UPDATE t SET plan = 'free'")
    shop.run("INSERT INTO members VALUES (1, 1)")
    repairs.repair(*each(first, last), "--skip-conflicts")
    assert shop.run("SELECT count(*) FROM members") == [1]


def test_set_reverts_many_kinds_of_table(repairs):
    big = "(SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 400))"
    shop = repairs.start(f"""
        CREATE TYPE mood AS ENUM ('a', 'b'); CREATE TYPE pair AS (x int, y text);
        CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0);
        CREATE TABLE a (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, gone text, v positive, body text,
            kept text, j json, m mood[], p pair, c char(3), b bit(3), "5%" money, pt point,
            t text COLLATE "C", r name, value numeric(5, 2), g int GENERATED ALWAYS AS (v * 2) STORED);
        INSERT INTO a VALUES (DEFAULT, {big}, 1, {big}, {big}, '[1]', '{{a}}', (NULL, NULL), 'ab', '101', 3);
        ALTER TABLE a DROP gone, ADD later int DEFAULT 3;
        CREATE TABLE p (id int, v int, s text, PRIMARY KEY (id, v)) PARTITION BY LIST (v);
        CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1, 3);
        CREATE TABLE p2 (s text, v int NOT NULL, id int NOT NULL); ALTER TABLE p ATTACH PARTITION p2 DEFAULT;
        INSERT INTO p VALUES (1, 1, {big}), (2, 2, 'x');
        CREATE TABLE k (v int); CREATE TABLE k2 (w int) INHERITS (k);
        INSERT INTO k VALUES (1), (1), (2), (NULL); INSERT INTO k2 VALUES (1, 1);
        CREATE TABLE g (e text, v int, k text GENERATED ALWAYS AS (lower(e)) STORED PRIMARY KEY);
        INSERT INTO g VALUES ('A', 1);
        CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 1);
        CREATE TABLE d (id int PRIMARY KEY DEFERRABLE, v int); INSERT INTO d VALUES (1, 1), (2, 2)""")
    before = shop.snapshot()
    run = []
    for _ in range(3):
        run.append(
            shop.commit(f"""
            UPDATE a SET v = v + 1, body = {big}, j = '2', m = '{{b}}', p = (v, 'y'), c = v, b = '111', t = v;
            UPDATE p SET v = v + 1; UPDATE k SET v = v + 1; UPDATE g SET v = v + 1, e = e || 'X';
            SAVEPOINT s; DELETE FROM a; ROLLBACK TO s; UPDATE d SET id = id + 1;
            INSERT INTO u VALUES (1, 1), (2, 1) ON CONFLICT (id) DO UPDATE SET v = u.v + 1""")
        )
        shop.run("VACUUM a, p, k, u")
    repairs.repair(*each(*run))
    after = shop.snapshot()
    assert {oid: after[oid] for oid in before} == before


def test_set_is_split_as_advised_if_a_column_was_added_and_then_given_a_default(repairs):
    shop = repairs.start(ACCOUNTS)
    first = shop.commit("DELETE FROM t WHERE id = 1")
    shop.run("ALTER TABLE t ADD seats int; UPDATE t SET seats = 5; ALTER TABLE t ALTER seats SET DEFAULT 5")
    last = shop.commit("INSERT INTO t VALUES (4)")
    assert "Split them at that migration" in repairs.attempt(*each(first, last)).error
    repairs.repair(*each(last))
    repairs.repair(*each(first))
    assert shop.run("SELECT seats FROM t") == [5] * 3


def test_reload_in_autocommit_is_a_conflict_if_only_its_column_is_selected(repairs):
    shop = repairs.start(ACCOUNTS)
    run = each(shop.commit("DELETE FROM t"), shop.commit("INSERT INTO t VALUES (1, 'free'), (2, 'pro')"))
    assert [line["id"] for line in download(repairs.attempt(*run, "--column=plan"))] == ["1"]
    repairs.repair(*run)
    assert shop.run(PLANS) == ["1pro", "2pro", "3pro"]
