"""A repair advances a sequence past the keys that return, and otherwise leaves it alone."""

import pytest

from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow
SHOP = """
CREATE TABLE users (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text);
INSERT INTO users (name) SELECT 'user' FROM generate_series(1, 50);
CREATE TABLE invoices (id serial PRIMARY KEY, number serial, paid boolean DEFAULT true);
INSERT INTO invoices (paid) SELECT true FROM generate_series(1, 500)
"""
SIGN_UP = "INSERT INTO users (name) VALUES ('new') RETURNING id"
RESTART = "ALTER TABLE users ALTER id RESTART"


@pytest.mark.parametrize("statements", [["TRUE"], ["id < 20", "id >= 20"]], ids=["one", "several"])
def test_next_insert_works_after_a_delete_and_a_later_restart(repairs, superuser, statements):
    shop = repairs.start(SHOP)
    deletes = [shop.commit(f"DELETE FROM users WHERE {condition}") for condition in statements]
    shop.run(RESTART)
    row = repairs.repair(*each(*deletes))
    operations.undo(row, by=superuser)
    shop.run(RESTART)
    row.refresh_from_db()
    operations.redo(row, by=superuser)
    assert shop.run(SIGN_UP)[0] > 50


def test_revert_leaves_no_gap_in_a_sequence_that_is_ahead(repairs):
    shop = repairs.start(SHOP)
    row = repairs.repair(*each(shop.commit("DELETE FROM users")))
    assert row.repair["result"]["blocked_seconds"] == 0
    assert shop.run(SIGN_UP) == [51]


def test_repair_of_another_column_leaves_a_restarted_number_alone(repairs):
    shop = repairs.start(SHOP)
    (before,) = shop.run("SELECT clock_timestamp()")
    shop.run("UPDATE invoices SET paid = false")
    shop.run("ALTER SEQUENCE invoices_number_seq RESTART; INSERT INTO invoices DEFAULT VALUES")
    repairs.repair("--at", before, "--table=invoices", "--column=paid")
    assert shop.run("SELECT count(*) FROM invoices WHERE paid") == [501]
    assert shop.run("INSERT INTO invoices DEFAULT VALUES RETURNING number") == [2]


def test_sequence_that_the_mistake_restarted_is_advanced_even_if_no_key_returns(repairs):
    shop = repairs.start(SHOP)
    repairs.repair(*each(shop.commit(f"UPDATE users SET name = ''; {RESTART}")))
    assert shop.run(SIGN_UP)[0] > 50


@pytest.mark.parametrize(
    "definition",
    [
        """CREATE TABLE events (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE early (id serial); ALTER TABLE events ATTACH PARTITION early DEFAULT;
        ALTER SEQUENCE early_id_seq RENAME TO numbers""",
        """CREATE TABLE events (id int PRIMARY KEY); CREATE SEQUENCE numbers OWNED BY events.id""",
    ],
    ids=["partition", "no default"],
)
def test_sequence_that_the_tables_own_default_does_not_use_is_advanced(repairs, definition):
    offset = 0 if "PARTITION" in definition else 100_000
    fill = f"INSERT INTO events SELECT {offset} + nextval('numbers') FROM generate_series(1, 50)"
    shop = repairs.start(f"{definition}; {fill}")
    (before,) = shop.run("SELECT clock_timestamp()")
    shop.run("DELETE FROM events; ALTER SEQUENCE numbers RESTART")
    repairs.repair("--at", before, "--table=events")
    assert shop.run("SELECT nextval('numbers')")[0] > 50


def test_last_years_invoice_returns_without_moving_this_years_number(repairs):
    shop = repairs.start("""CREATE TABLE invoices (year int, number serial, PRIMARY KEY (year, number));
        INSERT INTO invoices SELECT 2026 FROM generate_series(1, 500)""")
    mistake = shop.commit("DELETE FROM invoices WHERE number = 300")
    shop.run("ALTER SEQUENCE invoices_number_seq RESTART; INSERT INTO invoices VALUES (2027)")
    repairs.repair(*each(mistake))
    assert shop.run("INSERT INTO invoices VALUES (2027) RETURNING number") == [2]
    assert shop.run("SELECT count(*) FROM invoices WHERE year = 2026") == [500]


def test_undo_advances_the_sequence_past_the_inserted_rows_that_it_brings_back(repairs, superuser):
    shop = repairs.start(SHOP)
    mistake = shop.commit("INSERT INTO users (name) SELECT 'import' FROM generate_series(1, 100)")
    row = repairs.repair(*each(mistake))
    shop.run(f"{RESTART} WITH 51")
    operations.undo(row, by=superuser)
    assert shop.run(SIGN_UP)[0] > 150


def test_id_in_a_longer_key_is_advanced_although_other_rows_are_ahead_too(repairs):
    shop = repairs.start("""CREATE TABLE events (event serial, tenant int, PRIMARY KEY (tenant, event));
        INSERT INTO events (tenant) SELECT 1 FROM generate_series(1, 50)""")
    mistake = shop.commit("DELETE FROM events WHERE event < 10")
    shop.run("ALTER SEQUENCE events_event_seq RESTART")
    repairs.repair(*each(mistake))
    assert shop.run("INSERT INTO events (tenant) VALUES (1) RETURNING event")[0] > 50


def test_next_insert_works_after_the_mistake_has_set_the_sequence_to_the_highest_remaining_key(repairs):
    shop = repairs.start(SHOP)
    mistake = shop.commit("DELETE FROM users WHERE id > 5; SELECT setval('users_id_seq', max(id)) FROM users")
    repairs.repair(*each(mistake))
    assert shop.run(SIGN_UP) == [51]


def test_sequence_in_a_formula_is_advanced_only_if_it_would_repeat_a_key(repairs):
    formulas = {
        "prefixed": "'INV-' || {}",
        "encoded": "md5({}::text)",
        "yearly": "'2026-' || {}",
        "ahead": "'A' || {}",
    }
    for name, formula in formulas.items():
        default = formula.format(f"nextval('{name}_numbers')")
        repairs.shop.run(f"""CREATE SEQUENCE {name}_numbers;
            CREATE TABLE {name} (n int, code text PRIMARY KEY DEFAULT {default});
            INSERT INTO {name} SELECT generate_series(1, 50)""")
    shop = repairs.start("SELECT")
    mistake = shop.commit(";".join(f"DELETE FROM {name}" for name in formulas))
    shop.run("""ALTER SEQUENCE prefixed_numbers RESTART; ALTER SEQUENCE encoded_numbers RESTART;
        ALTER SEQUENCE yearly_numbers RESTART;
        ALTER TABLE yearly ALTER code SET DEFAULT '2027-' || nextval('yearly_numbers')""")
    repairs.repair(*each(mistake))
    first = {
        name: shop.run(f"INSERT INTO {name} SELECT generate_series(1, 99) RETURNING code")[0]
        for name in formulas
    }
    assert first["yearly"] == "2027-1"
    assert first["ahead"] == "A51"


def test_sequences_that_would_cause_no_duplicate_stay(repairs):
    shop = repairs.start("""
        CREATE SEQUENCE padded;
        CREATE TABLE orders (code text PRIMARY KEY DEFAULT '2027' || lpad(nextval('padded')::text, 4, '0'));
        INSERT INTO orders SELECT FROM generate_series(1, 2100);
        CREATE TABLE invoices (year_id int, number serial, PRIMARY KEY (year_id, number));
        INSERT INTO invoices SELECT 1 FROM generate_series(1, 100);
        CREATE TABLE users (id serial PRIMARY KEY); INSERT INTO users VALUES (DEFAULT), (999999999)""")
    mistake = shop.commit(
        "DELETE FROM orders WHERE code > '20272000'; DELETE FROM invoices WHERE number = 50;DELETE FROM users"
    )
    shop.run("ALTER SEQUENCE invoices_number_seq RESTART; INSERT INTO invoices VALUES (2)")
    repairs.repair(*each(mistake))
    following = "SELECT ARRAY[nextval('padded'), nextval('invoices_number_seq'), nextval('users_id_seq')]"
    assert shop.run(following) == [[2101, 2, 2]]


def test_rows_return_whose_number_starts_with_the_date(repairs):
    shop = repairs.start("""
        CREATE SEQUENCE s START 1000;
        CREATE TABLE orders (
            id serial PRIMARY KEY,
            number bigint DEFAULT (to_char(now(), 'YYYYMMDD') || nextval('s'))::bigint);
        INSERT INTO orders SELECT FROM generate_series(1, 3)""")
    repairs.repair(*each(shop.commit("DELETE FROM orders")))
    assert shop.run("SELECT count(*) FROM orders") == [3]
