"""A table restore must not hand the rows of another table to an old parent whose key was issued again."""

import pytest

pytestmark = pytest.mark.django_db(transaction=True)

SHOP = """
CREATE TABLE customers (id serial PRIMARY KEY, name text);
CREATE TABLE orders (id serial PRIMARY KEY, customer int REFERENCES customers);
INSERT INTO customers (name) VALUES ('Ann'), ('Bob'), ('Cy'); INSERT INTO orders (customer) VALUES (1);
"""
RESET = "TRUNCATE customers RESTART IDENTITY CASCADE; INSERT INTO customers (name) VALUES ('New')"
ORDER = "INSERT INTO orders (customer) VALUES (1)"
BUYERS = "SELECT name FROM orders JOIN customers c ON c.id = customer"


def test_restore_stops_before_it_gives_a_new_order_to_an_old_customer(make_live):
    live = make_live(SHOP)
    live.run(f"{RESET}; {ORDER}")

    stopped = live.attempt("--table=customers")
    assert (stopped.status, live.ask(BUYERS)) == ("failed", ["New"])
    assert [(risk.name, risk.count) for risk in stopped.found_risks] == [("reused-keys", 1)]

    row = live.restore("--table=customers", "--accept=reused-keys")
    assert live.ask(BUYERS) == ["Ann"]
    live.undo(row)
    assert live.ask(BUYERS) == ["New"]


@pytest.mark.parametrize(
    ("ahead", "mistake", "tables"),
    [
        (0, "UPDATE customers SET name = 'wrong'; DELETE FROM customers WHERE id = 3", ["customers"]),
        # A recovered sequence is up to 32 ahead of the live one.
        (32, "UPDATE customers SET name = 'wrong'; SELECT setval('customers_id_seq', 3)", ["customers"]),
        (0, RESET, ["customers"]),
        (0, f"{RESET}; {ORDER}", ["customers", "orders"]),
    ],
)
def test_restore_has_no_risk_if_no_row_gets_another_parent(make_live, ahead, mistake, tables):
    live = make_live(f"{SHOP} SELECT setval('customers_id_seq', {3 + ahead})")
    live.run(mistake)
    assert live.restore(*(f"--table={table}" for table in tables)).found_risks == []
    assert live.ask("SELECT name FROM customers ORDER BY id") == ["Ann", "Bob", "Cy"]


def test_restore_stops_if_the_application_has_recreated_the_parent_without_its_foreign_key(make_live):
    live = make_live(SHOP)
    live.run(f"""DELETE FROM orders; DROP TABLE customers CASCADE;
        CREATE TABLE customers (id serial PRIMARY KEY, name text);
        INSERT INTO customers (name) VALUES ('New'); {ORDER}""")
    stopped = live.attempt("--table=customers")
    assert ([risk.name for risk in stopped.found_risks], live.ask(BUYERS)) == (["reused-keys"], ["New"])


def test_undo_stops_before_it_gives_a_later_order_to_another_customer(make_live):
    live = make_live(SHOP)
    live.run(RESET)
    row = live.restore("--table=customers")
    live.run(ORDER)
    assert "--accept reused-keys" in live.command("undo_restore", str(row.id), "--yes").err
    assert live.ask(BUYERS) == ["Ann"]
