"""A row whose key or partition has changed is neither doubled nor silently left wrong."""

import re

import pytest

from tests.jobs.repair.backups import attempt, failure, repair, warned
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_copied_values import patience as patience
from tests.jobs.repair.test_risky_rows import risks_of
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patience")]

TAGS = """
CREATE TABLE tags (customer int, tag text, PRIMARY KEY (customer, tag));
INSERT INTO tags SELECT n, 'tag ' || n % 3 FROM generate_series(1, 20) n;
CREATE TABLE events AS SELECT n AS id, 'good' AS what, 1 AS size FROM generate_series(1, 20) n
"""
ORDERS = """
CREATE TABLE orders (id serial, year int, total int, PRIMARY KEY (id, year)) PARTITION BY LIST (year);
CREATE TABLE old PARTITION OF orders FOR VALUES IN (25); CREATE TABLE new PARTITION OF orders DEFAULT;
INSERT INTO orders (year, total) VALUES (25, 10), (25, 20), (25, 30)
"""
MOVE = "UPDATE orders SET year = 26 WHERE id = 1"
IDS = "SELECT id FROM orders ORDER BY id"


@pytest.mark.parametrize(
    ("table", "change"),
    [("tags", "tag = 'oops' WHERE customer <= 5"), ("events", "what = 'bad', size = 0 WHERE id <= 5")],
)
def test_period_stops_before_it_doubles_updated_rows_and_its_advice_works(make_live, table, change):
    live = make_live(TAGS)
    before = live.rows()
    live.run(f"UPDATE {table} SET {change}")
    period = [f"--table={table}", "--until=now"]
    stopped = failure(live, *period)
    assert risks_of(stopped) == {"likely-duplicates": False}

    accepted = repair(live, *period, "--accept=likely-duplicates")
    assert live.ask(f"SELECT count(*) FROM {table}") == [25]
    live.undo(accepted)

    repair(live, *period, *re.search("`(--only .*?)`", stopped.error)[1].split())
    assert live.rows() == before


def test_ordinary_inserts_are_no_duplicates(make_live):
    live = make_live(f"""{TAGS};
        CREATE TABLE hits (id serial PRIMARY KEY, k int);
        INSERT INTO hits (k) SELECT 1 FROM generate_series(1, 5)""")
    live.run("""DELETE FROM hits WHERE id = 1; INSERT INTO hits (k) VALUES (1), (1);
        DELETE FROM tags WHERE customer = 3; INSERT INTO tags VALUES (30, 'tag 0'), (31, 'tag 0');
        DELETE FROM events WHERE id = 1; INSERT INTO events VALUES (21, 'good', 1)""")
    assert risks_of(repair(live, "--table=*", "--until=now")) == {}
    assert live.ask("SELECT count(*) FROM hits UNION ALL SELECT count(*) FROM tags") == [7, 22]


@pytest.mark.parametrize("until", [[], ["--until=now"]], ids=["backup", "period"])
def test_row_that_moved_to_another_partition_is_a_conflict(make_live, until):
    live = make_live(ORDERS)
    live.run(f"{MOVE}; UPDATE orders SET total = 11 WHERE id = 1; DELETE FROM orders WHERE id = 2")
    assert "another partition" in failure(live, "--table=orders", *until).error
    repair(live, "--table=orders", *until, "--skip-conflicts")
    assert live.ask(IDS) == [1, 2, 3]
    repair(live, "--table=orders", *until, "--allow-duplicates")
    assert live.ask(IDS) == [1, 1, 2, 3]


def test_period_takes_a_move_back_with_the_inserted_rows(make_live):
    live = make_live(ORDERS)
    live.run(MOVE)
    assert risks_of(repair(live, "--table=orders", "--until=now", "--only=deleted,inserted")) == {}
    assert live.ask("SELECT year FROM orders") == [25, 25, 25]


def test_numbers_that_start_again_in_each_partition_are_no_conflict(make_live):
    live = make_live(f"{ORDERS}; ALTER TABLE orders ALTER id DROP DEFAULT; INSERT INTO new VALUES (1, 26, 5)")
    live.run("DELETE FROM old")
    assert risks_of(repair(live, "--table=orders")) == {}
    assert live.ask(IDS) == [1, 1, 2, 3]


def test_revert_does_not_double_a_row_that_came_back_and_then_moved(repairs):
    shop = repairs.start(ORDERS)
    mistake = each(shop.commit("DELETE FROM orders WHERE id < 3"))
    shop.run(f"INSERT INTO orders VALUES (1, 25, 11); {MOVE}")
    repairs.repair(*mistake, "--skip-conflicts")
    assert shop.run(IDS) == [1, 2, 3]


def test_dropped_column_that_stays_null_in_a_moved_row_leaves_the_job_unfinished(make_live):
    live = make_live(ORDERS)
    live.run(f"{MOVE}; ALTER TABLE orders DROP total")
    assert risks_of(repair(live, "--table=orders", "--column=total")) == {"edited-keys": False}
    assert live.ask("SELECT total FROM orders ORDER BY id") == [None, 20, 30]


@pytest.mark.parametrize("until", [[], ["--until=now"]], ids=["backup", "period"])
def test_column_is_unfinished_only_if_a_row_under_another_key_keeps_a_wrong_value(make_live, until):
    live = make_live("""CREATE TABLE members (team int, person int, role text, PRIMARY KEY (team, person));
        INSERT INTO members SELECT 1, n, 'reader' FROM generate_series(1, 9) n""")
    options = ["--table=members", "--column=role", *until]
    live.run("""UPDATE members SET role = 'admin' WHERE person < 4;
        UPDATE members SET team = 2 WHERE person = 5;
        DELETE FROM members WHERE person = 9; INSERT INTO members VALUES (1, 10, 'owner')""")
    assert risks_of(repair(live, *options)) == {}

    live.run("UPDATE members SET role = 'admin' WHERE person < 4")
    live.run("UPDATE members SET team = 2 WHERE person = 1")
    assert risks_of(repair(live, *options)) == {"edited-keys": False}
    assert live.ask("SELECT person FROM members WHERE role = 'admin'") == [1]


@pytest.mark.parametrize(
    ("later", "is_conflict"),
    [
        ("UPDATE kinds SET code = 'OLD'; INSERT INTO kinds VALUES (2, 'A', 'Autos')", True),
        ("UPDATE kinds SET title = 'Fresh apples'", False),
    ],
)
def test_child_does_not_join_a_parent_that_took_over_a_natural_key(repairs, later, is_conflict):
    shop = repairs.start("""
        CREATE TABLE kinds (rank smallint, code text PRIMARY KEY, title text);
        CREATE TABLE goods (id int PRIMARY KEY, kind text REFERENCES kinds ON UPDATE CASCADE);
        INSERT INTO kinds VALUES (1, 'A', 'Apples'); INSERT INTO goods VALUES (1, 'A')""")
    mistake = each(shop.commit("DELETE FROM goods"))
    shop.run(later)
    job = repairs.attempt(*mistake)
    if is_conflict:
        assert "taken the key of its parent" in job.error
        assert shop.run("SELECT id FROM goods") == []
        repairs.repair(*mistake, "--trust-keys")
    assert shop.run("SELECT id FROM goods") == [1]


def test_backup_of_another_database_is_named(make_live):
    live, other = make_live(TAGS), make_live(TAGS)
    assert "another database" not in warned(repair(live, "--table=tags"))
    live.backup = other.backup
    assert f'another database, "{other.backup.database_name}"' in warned(attempt(live, "--table=tags"))
