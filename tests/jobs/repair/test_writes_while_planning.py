"""Without the lock, a write to another column moves a row between two statements of the plan."""

import pytest

from jobs.repair.engine import operations, steps
from jobs.repair.engine.planning import counters
from jobs.repair.engine.writing import unlocked
from tests.jobs.repair.rows import reasons
from tests.jobs.repair.rows import shop as shop


def write_before(monkeypatch, module, name, shop, statement):
    """Let the application write once, just before a step of the plan."""
    function, pending = getattr(module, name), [statement]

    def step(*arguments):
        if pending:
            shop.run(pending.pop())
        return function(*arguments)

    monkeypatch.setattr(module, name, step)


USERS = """CREATE TABLE users (uid int PRIMARY KEY, email text {}, plan text, visits int DEFAULT 0);
INSERT INTO users SELECT n, n || '@x', 'paid' FROM generate_series(1, 4) n"""
CASES = {
    "nullable-unique": ("UNIQUE", "UPDATE users SET plan = 'lost'"),
    "with-delete": ("", "UPDATE users SET plan = 'lost'; DELETE FROM users WHERE uid = 4"),
}


@pytest.mark.parametrize("skip", [False, True])
@pytest.mark.parametrize("case", CASES)
def test_write_to_another_column_is_no_conflict(shop, monkeypatch, case, skip):
    shop.run(USERS.format(CASES[case][0]))
    changes = shop.mistake(CASES[case][1])
    write_before(monkeypatch, steps, "find_conflicts", shop, "UPDATE users SET visits = 1 WHERE uid = 2")
    report = shop.repair(changes, skip_conflicts=skip)
    assert (reasons(report), shop.ask("SELECT plan FROM users ORDER BY uid")) == ({}, ["paid"] * 4)


@pytest.mark.parametrize("is_concurrent", [False, True])
def test_counter_is_not_corrected_twice(shop, monkeypatch, is_concurrent):
    shop.run("""CREATE TABLE accounts (uid int PRIMARY KEY, balance int, seen int DEFAULT 0);
        CREATE TABLE deposits (uid int PRIMARY KEY, account int REFERENCES accounts, amount int);
        INSERT INTO accounts VALUES (1, 100), (2, 100); INSERT INTO deposits VALUES (1, 1, 30), (2, 2, 30)""")
    changes = shop.mistake("DELETE FROM deposits; UPDATE accounts SET balance = balance - 30")
    # Support has put one deposit back and corrected its balance. Later, 5 more came in.
    shop.run("INSERT INTO deposits VALUES (1, 1, 30); UPDATE accounts SET balance = 105 WHERE uid = 1")
    login = "UPDATE accounts SET seen = 1 WHERE uid = 1"
    if is_concurrent:
        write_before(monkeypatch, counters, "mark_partly_back", shop, login)
    else:
        shop.run(login)
    shop.repair(changes, adjust_columns=("balance",), skip_conflicts=True)
    assert shop.ask("SELECT balance FROM accounts ORDER BY uid") == [105, 100]


@pytest.mark.parametrize("is_locked", [True, False])
def test_edit_of_another_json_key_is_merged(shop, monkeypatch, is_locked):
    shop.run("""CREATE TABLE users (uid int PRIMARY KEY, prefs jsonb);
        INSERT INTO users SELECT n, '{"plan": "paid", "theme": "light"}' FROM generate_series(1, 2) n""")
    changes = shop.mistake("""UPDATE users SET prefs = prefs || '{"plan": "lost"}'""")
    edit = """UPDATE users SET prefs = prefs || '{"theme": "dark"}' WHERE uid = 2"""
    if is_locked:  # The edit can come no later than this.
        monkeypatch.setattr(unlocked, "can_attempt", lambda *_: False)
        write_before(monkeypatch, operations, "lock_out_writers", shop, edit)
    else:
        write_before(monkeypatch, steps, "matching_statements", shop, edit)
    report = shop.repair(changes, skip_conflicts=True, merge_values=True)
    assert (reasons(report), shop.ask("SELECT prefs ->> 'plan' FROM users")) == ({}, ["paid"] * 2)
