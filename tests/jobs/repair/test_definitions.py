"""Transactions that also changed definitions or truncated a table, and states around them."""

import os
import re
import tempfile
from pathlib import Path

import pytest

from jobs.times import format_time
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued, shared_source
from tests.jobs.repair.backups import warned
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs

pytestmark = pytest.mark.slow
SHOP = """
CREATE TABLE users (id serial PRIMARY KEY, name text, price numeric(8, 2), note text);
INSERT INTO users (name, price) SELECT 'user ' || n, n + 0.25 FROM generate_series(1, 2000) n;
CREATE TABLE orders (id int, user_id int REFERENCES users) PARTITION BY RANGE (id);
CREATE TABLE early PARTITION OF orders FOR VALUES FROM (0) TO (3);
CREATE TABLE late PARTITION OF orders DEFAULT;
INSERT INTO orders VALUES (1, 1), (2, 2), (3, 2), (3, 2);
CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM orders
"""
ROWS = """
SELECT (id, name, price::numeric(8, 2))::text FROM users
UNION ALL SELECT (id, user_id)::text FROM orders ORDER BY 1
"""


@pytest.fixture(scope="module", params=[18, pytest.param(14, marks=pytest.mark.exhaustive)])
def source(request):
    with shared_source(request.param) as server:
        yield server


@pytest.mark.parametrize(
    ("mistake", "listed"),
    [
        ("ALTER TABLE users DROP name; ALTER TABLE users ADD name text", "column name of table public.users"),
        ("ALTER TABLE users ADD plan int; UPDATE users SET name = '', plan = 1", "column plan of table"),
        ("UPDATE users SET name = ''; ALTER TABLE users ALTER price TYPE numeric(12, 4)", "column price of"),
        ("ALTER TABLE users RENAME note TO memo; UPDATE users SET name = ''", "column memo of table"),
        (
            "CREATE TABLE copied AS TABLE orders; DELETE FROM orders; CREATE INDEX named ON users (name)",
            "index public.named",
        ),
        ("TRUNCATE orders; REFRESH MATERIALIZED VIEW totals", "show the mistake: public.totals"),
        (
            "CREATE TABLE o2 AS SELECT * FROM orders WHERE id = 1;"
            "DROP TABLE orders CASCADE; ALTER TABLE o2 RENAME TO orders",
            "table public.orders",
        ),
    ],
    ids=["added_again", "added", "widened", "renamed", "created", "truncated", "replaced"],
)
def test_rows_are_reverted_and_the_definitions_that_stay_are_listed(repairs, mistake, listed):
    shop = repairs.start(SHOP)
    before = shop.run(ROWS)
    transaction = shop.commit(mistake)
    shop.run("UPDATE users SET price = 7 WHERE id = 5")
    row = repairs.repair(*each(transaction))
    assert shop.run(ROWS) == [text.replace('(5,"user 5",5.25)', '(5,"user 5",7.00)') for text in before]
    assert listed in warned(row)


def test_truncate_is_reverted_without_giving_a_new_user_old_orders(repairs):
    shop = repairs.start(SHOP)
    transaction = shop.commit("TRUNCATE users RESTART IDENTITY CASCADE")
    shop.run("INSERT INTO users (name) VALUES ('new')")
    row = repairs.repair(*each(transaction), "--skip-conflicts")
    assert shop.run("SELECT user_id FROM orders") == [2, 2, 2]
    assert shop.run("INSERT INTO users DEFAULT VALUES RETURNING id > 2000") == [True]
    assert "definitions" not in str(row.warnings)


def test_lossy_change_of_a_type_is_refused_with_a_remedy_that_works(repairs):
    shop = repairs.start(SHOP)
    before = shop.run(ROWS)
    transaction = shop.commit("ALTER TABLE users ALTER price TYPE int")
    assert "from numeric(8,2) to integer" in (error := repairs.attempt(*each(transaction)).error)
    assert "Change the type back" in error
    shop.run("ALTER TABLE users ALTER price TYPE numeric(8, 2)")
    repairs.repair(*each(transaction))
    assert shop.run(ROWS) == before


def test_transaction_that_dropped_a_column_is_reverted_whole_but_only_on_its_own(repairs):
    shop = repairs.start(SHOP)
    before, notes = shop.run(ROWS), shop.run("SELECT note FROM users ORDER BY id")
    transaction = shop.commit("ALTER TABLE users DROP note; UPDATE users SET name = ''")
    later = shop.commit("UPDATE users SET name = name WHERE id = 1")
    assert "only on its own" in " ".join(repairs.enqueue(*each(transaction, later)).err.split())
    repairs.repair(*each(transaction))
    assert shop.run(ROWS) == before
    assert shop.run("SELECT note FROM users ORDER BY id") == notes


def test_later_rename_is_followed_by_a_stored_revert_and_mapped_for_a_time(repairs):
    shop = repairs.start(SHOP)
    users = "SELECT u::text FROM users u ORDER BY id"
    before, (at,) = shop.run(users), shop.run("SELECT clock_timestamp()")
    preview = repairs.repair(*each(shop.commit("UPDATE users SET name = '' WHERE id = 1")), "--preview")
    shop.run("DELETE FROM users WHERE id = 9; ALTER TABLE users RENAME name TO login")
    repairs.repair("--apply", preview.id)
    assert "public.users.name=login" in repairs.attempt("--at", at, "--table=users").error
    repairs.repair("--at", at, "--table=users", "--map-column=public.users.name=login")
    assert shop.run(users) == before


def test_table_that_was_swapped_later_is_refused_with_two_remedies_that_work(repairs):
    shop = repairs.start(SHOP)
    before, (at,) = shop.run(ROWS), shop.run("SELECT clock_timestamp()")
    transaction = shop.commit("DELETE FROM users WHERE id = 9")
    shop.run("""CREATE TABLE copy (LIKE users INCLUDING ALL); INSERT INTO copy TABLE users;
        ALTER TABLE users RENAME TO users_old; ALTER TABLE copy RENAME TO users""")
    assert "--table public.users_old" in repairs.attempt(*each(transaction), "--table=users").error
    repairs.repair(*each(transaction), "--table=public.users_old")
    assert shop.run("SELECT count(*) FROM users_old WHERE id = 9") == [1]
    repairs.repair("--at", at, "--until=now", "--table=users")
    assert shop.run(ROWS) == before


def test_dropped_partition_is_never_reported_as_reverted(repairs):
    shop = repairs.start(SHOP)
    transaction = shop.commit("DELETE FROM orders WHERE id = 3; DROP TABLE early")
    assert "dropped a partition of public.orders" in repairs.attempt(*each(transaction)).error


def test_table_in_a_tablespace_is_reverted(repairs, source):
    with tempfile.TemporaryDirectory() as folder:
        (owner,) = repairs.shop.admin("SHOW data_directory")
        os.chown(folder, Path(owner).stat().st_uid, -1)
        repairs.shop.admin(f"CREATE TABLESPACE fast OWNER app LOCATION '{folder}'")
        shop = repairs.start("CREATE TABLE spaced TABLESPACE fast AS SELECT generate_series(1, 3) AS n")
        try:
            repairs.repair(*each(shop.commit("DELETE FROM spaced")))
            assert shop.run("SELECT n FROM spaced ORDER BY n") == [1, 2, 3]
        finally:
            shop.run("DROP TABLE spaced")
            shop.admin("DROP TABLESPACE fast")


def test_time_of_a_truncate_points_to_the_state_before_it(repairs):
    shop = repairs.start(SHOP)
    shop.commit("TRUNCATE users CASCADE")
    shop.run("INSERT INTO users SELECT n, 'new' FROM generate_series(1, 1500) n")
    shop.store()
    at = format_time(shop.point("truncate").time)
    (advice,) = re.findall(r"`(--before \S+)`", str(repairs.repair("--at", at, "--table=users").warnings))
    assert repairs.enqueue(*advice.split(), "--table=users", "--skip-conflicts").code == 0
    row = complete_queued()
    assert shop.run("SELECT count(*) FROM users WHERE name <> 'new'") == [500]
    assert row.repair["result"]["tables"][0]["conflicts"] == 1500
