"""A history is right, or says that it is not, when columns, types or storage differ from the usual."""

import pytest

from tests.jobs.row_history.reading import changes_in
from tests.jobs.row_history.test_reader import reasons_at
from tests.jobs.row_history.test_reader import source as source
from tests.jobs.row_history.test_reader import start as start

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ACCOUNTS = "CREATE TABLE accounts (id int PRIMARY KEY, plan text); INSERT INTO accounts VALUES (1, 'pro')"


@pytest.mark.parametrize("is_backed_up", [True, False])
def test_time_in_which_a_name_meant_another_column_is_incomplete(start, is_backed_up):
    shop = start(ACCOUNTS if is_backed_up else "SELECT 1")
    if not is_backed_up:
        shop.run(ACCOUNTS)
    shop.run("UPDATE accounts SET plan = 'free'")
    until = shop.store()
    shop.run("ALTER TABLE accounts ADD plan_new text; UPDATE accounts SET plan_new = plan")
    shop.run("ALTER TABLE accounts RENAME plan TO plan_old; ALTER TABLE accounts RENAME plan_new TO plan")
    since = shop.now()

    assert "another column" in reasons_at(shop.history("accounts", "plan=free", until=until), until)
    assert "present name" in reasons_at(shop.history("accounts", columns=("plan",)), until)
    assert shop.history("accounts", columns=("plan",), since=since).is_complete
    advised = shop.history("accounts", columns=("plan_old",))
    assert changes_in(advised) == [({"plan_old": "pro"}, {"plan_old": "free"})]
    assert advised.is_complete


def test_values_that_the_base_backup_would_print_wrongly_are_not_read(start):
    shop = start("""
        CREATE TYPE grows AS (a int); CREATE DOMAIN list AS grows[]; CREATE TYPE nest AS (list list);
        CREATE TYPE shrinks AS (a int, b int); CREATE TABLE address (a int); CREATE TABLE stays (a int);
        CREATE TYPE span AS RANGE (SUBTYPE = grows); CREATE TABLE first ();
        CREATE TABLE things (
            nest nest, shrinks shrinks, address address, spans span_multirange, one regclass,
            many regclass[], stays stays[]
        )
    """)
    shop.run("""
        ALTER TYPE grows ADD ATTRIBUTE b int; ALTER TYPE shrinks DROP ATTRIBUTE a;
        ALTER TABLE address ADD b int; ALTER TABLE first RENAME TO second;
        INSERT INTO things VALUES (
            ROW(ARRAY[(1, 2)::grows]), '(2)', '(1,2)', '{["(1,2)",)}', 'second', '{second}', '{(1)}'
        )
    """)

    history = shop.history("things")

    assert changes_in(history) == [(None, {"stays": "{(1)}"})]
    assert history.entries[0].changes[0].unread == ["nest", "shrinks", "address", "spans", "one", "many"]


def test_compressed_hypertable_is_incomplete(start):
    shop = start("""
        CREATE TABLE readings (degrees int); CREATE TABLE _hyper_1_1_chunk () INHERITS (readings);
        CREATE TABLE visits (page int); CREATE TABLE _hyper_3_3_chunk () INHERITS (visits);
        CREATE TABLE compress_hyper_2_2_chunk AS SELECT 1000 AS _ts_meta_count, ''::bytea AS degrees
    """)
    (moment,) = shop.run("DELETE FROM compress_hyper_2_2_chunk RETURNING now()")

    assert "compressed" in reasons_at(shop.history("readings"), moment)
    assert shop.history("visits").is_complete


def test_table_with_another_access_method_is_incomplete(start):
    shop = start()
    shop.admin("CREATE ACCESS METHOD columnar TYPE TABLE HANDLER heap_tableam_handler")
    shop.run("CREATE TABLE archived () INHERITS (users) USING columnar")
    moment = shop.now()

    assert "access method" in reasons_at(shop.history("users"), moment)


@pytest.mark.parametrize("removal", ["DROP TABLE admins", "ALTER TABLE admins NO INHERIT users"])
def test_child_table_that_came_and_went_outside_the_period_is_reported(start, removal):
    shop = start()
    shop.run("CREATE TABLE admins () INHERITS (users); INSERT INTO admins VALUES (3, 0)")
    since = shop.pass_checkpoint()
    shop.run("DELETE FROM users WHERE id = 3")
    until = shop.store()
    shop.run(removal)

    assert "child" in reasons_at(shop.history("users", since=since, until=until), until)
