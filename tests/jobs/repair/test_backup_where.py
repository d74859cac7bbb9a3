"""`--where` narrows a repair from a backup by the old values, and shows the rows that match."""

import pytest

from jobs.errors import ServiceError
from jobs.repair.checks.permissions import view_rows
from jobs.repair.checks.rules import require_valid
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, State
from jobs.repair.selections.selection import RepairSelection, parse_where
from tests.jobs.repair.backups import failure, recorded, refusal, repair, warned
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

SHOP = """
CREATE EXTENSION citext;
CREATE TABLE customers (id int PRIMARY KEY, mail citext, address varchar(12), facts json);
CREATE TABLE orders (id int PRIMARY KEY, customer_id int REFERENCES customers ON DELETE CASCADE,
    payer_id int REFERENCES customers ON DELETE CASCADE, total numeric(6, 2), state text);
CREATE TABLE items (id int PRIMARY KEY, order_id int REFERENCES orders ON DELETE CASCADE, state text);
INSERT INTO customers VALUES (41, 'Ann@x', 'Elm Street 1'), (42, 'Bob@x', 'Oak Lane 2'), (43, 'Cy@x', NULL);
INSERT INTO orders VALUES (1, 41, 41, 1.5, 'paid'), (2, 42, 42, 2, 'paid'), (3, 42, 42, 3, 'open'),
    (4, 43, 42, 4, 'paid'), (5, 43, 43, 1.01, 'paid');
INSERT INTO items SELECT id * 10, id, 'paid' FROM orders;
"""


def ids(live):
    return [live.ask(f"SELECT id FROM {table} ORDER BY id") for table in ("customers", "orders", "items")]


def where(*conditions):
    return [f"--where={condition}" for condition in conditions]


@pytest.mark.parametrize(
    ("text", "parsed"),
    [
        ("id=42", ("id", "=", "42")),
        (" note =a=b ", ("note", "=", "a=b ")),
        ('"a=b"=', ('"a=b"', "=", "")),
        ("t.c=1", ("t.c", "=", "1")),
        ("note=a<b is null", ("note", "=", "a<b is null")),
        ("price >= 5", ("price", ">=", "5")),
        ("note  IS  null", ("note", "is null", "")),
    ],
)
def test_condition_is_split_at_the_first_unquoted_operator(text, parsed):
    condition = parse_where(text)
    assert (condition.column, condition.operator, condition.value) == parsed


@pytest.mark.parametrize(
    "text", ["secret", "=secret", "=secret=1", "a=secret\0", "a=secret\udc80", "a=" + "secret" * 2000]
)
def test_invalid_condition_is_refused_without_being_quoted(text):
    with pytest.raises(ServiceError) as refused:
        parse_where(text)
    assert "secret" not in str(refused.value)


def test_compared_value_in_the_quotes_of_sql_is_refused():
    with pytest.raises(ServiceError, match="without quotes"):
        parse_where("kind <> 'secret'")


def test_selection_hides_its_values_and_limits_their_number():
    selection = RepairSelection(("orders",), where=(parse_where("id=secret"),) * 1001)
    assert "secret" not in repr(selection)
    with pytest.raises(ServiceError, match="at most 1,000 times"):
        require_valid(RepairOrder(None, "repair", "shop", OldState(name="shop", start=State()), selection))


def test_values_of_one_column_are_alternatives_and_compare_in_its_type(make_live):
    live = make_live(SHOP)
    live.run("DELETE FROM customers")

    repair(live, "--table=customers", *where("mail=ANN@X", "mail=cy@x"))
    repair(live, "--table=orders", *where("total=1.500", "total=1.005", "total=3", "state=paid"))

    assert ids(live) == [[41, 43], [1], []]


def test_tables_without_the_column_are_narrowed_through_their_foreign_keys(make_live):
    live = make_live(SHOP)
    live.run("DELETE FROM orders")
    repair(live, "--table", "items", "orders", *where("customer_id=42", "state=paid"))
    assert ids(live) == [[41, 42, 43], [2], [20]]

    live.run("DELETE FROM customers WHERE id = 42")
    repair(live, "--table=*", *where("public.customers.id=42"))
    assert ids(live) == [[41, 42, 43], [2, 3, 4], [20, 30, 40]]


def test_table_that_cannot_be_narrowed_is_refused_until_it_has_its_own_condition(make_live):
    live = make_live(SHOP)
    live.run("DELETE FROM customers")
    tables = "--table", "customers", "orders"

    assert "cannot narrow public.customers" in refusal(live, *tables, *where("customer_id=41"))
    assert "cannot narrow public.customers" in refusal(live, *tables, *where("orders.id=1"))
    assert "cannot narrow public.customers" in refusal(live, *tables, *where("mail=a", "state=paid"))
    assert "no such column" in refusal(live, *tables, *where("orders.typo=1"))
    repair(live, *tables, *where("customer_id=41", "customers.id=41"))

    assert ids(live) == [[41], [1], []]


def test_column_is_restored_only_in_rows_that_had_the_value(make_live):
    live = make_live(SHOP)
    live.run("UPDATE orders SET state = 'lost'")

    repair(live, "--table=orders", "--column=state", *where("state=open"))

    assert live.ask("SELECT state FROM orders ORDER BY id") == ["lost", "lost", "open", "lost", "lost"]


def test_preview_shows_the_old_and_current_values_of_a_row_that_needs_no_change(make_live):
    live = make_live(SHOP)
    live.run("UPDATE customers SET address = 'Moved 9'")

    row = repair(live, "--table=customers", "--preview", *where("id=42"))
    unmatched = repair(live, "--table=customers", "--preview", *where("address=Elm Street 1 and more"))

    (sample,) = view_rows(row, by=row.user).samples
    assert (sample.action, sample.columns) == ("none", ["id", "mail", "address", "facts"])
    assert (sample.old, sample.current) == (
        ["42", "Bob@x", "Oak Lane 2", None],
        ["42", "Bob@x", "Moved 9", None],
    )
    assert "Oak Lane" not in recorded(row)
    assert view_rows(unmatched, by=row.user).samples == []
    assert "No row of public.customers in the source matches" in warned(unmatched)


def test_preview_of_a_column_shows_matching_rows_that_are_unchanged_or_missing(make_live):
    live = make_live(SHOP)
    live.run("DELETE FROM items WHERE id = 10; ALTER TABLE items DROP order_id, ADD added int DEFAULT 5")

    row = repair(live, "--table=items", "--column=state", "--preview", *where("order_id=1", "order_id=2"))

    assert [(sample.old, sample.current) for sample in view_rows(row, by=row.user).samples] == [
        (["10", "1", "paid", None], None),
        (["20", "2", "paid", None], ["20", None, "paid", "5"]),
    ]


def test_unusable_value_fails_the_job_without_being_quoted(make_live):
    live = make_live(SHOP)

    for condition, words in [
        ("id=secret", 'not valid for the column "id" of public.customers, whose type is integer'),
        ('facts="secret"', 'cannot compare the column "facts"'),
    ]:
        row = failure(live, "--table=customers", *where(condition))
        assert words in row.error
        assert "secret" not in recorded(row)


@pytest.mark.parametrize(
    ("conditions", "expected"),
    [
        (["n>1", "n<4", "n>=3"], [3]),
        (["n=1", "n=4", "n is null"], [1, 4, 5]),
        (["n=1", "n=4", "n > 2"], [4]),
        (["n<>2", "n!=3"], [1, 4]),
        (["n>2", "a<b=1"], [3]),
    ],
)
def test_bounds_must_all_hold_and_equalities_are_alternatives(make_live, conditions, expected):
    live = make_live("""CREATE TABLE t (id int PRIMARY KEY, n int, "a<b" int, a text);
        INSERT INTO t SELECT n, NULLIF(n, 5), n % 2, 'z' FROM generate_series(1, 5) n""")
    live.run("DELETE FROM t")
    repair(live, "--table=t", *where(*conditions))
    assert live.ask("SELECT id FROM t ORDER BY id") == expected


def test_column_is_restored_only_where_it_has_the_bad_value(make_live):
    live = make_live(SHOP)
    live.run("UPDATE orders SET total = 0 WHERE id < 4; UPDATE orders SET total = 99 WHERE id IN (3, 4)")
    row = repair(live, "--table=orders", "--column=total", "--where-new=total<0.123")
    assert live.ask("SELECT total::float FROM orders ORDER BY id") == [1.5, 2, 99, 99, 1.01]
    assert "0.123" not in recorded(row)
