"""A condition that is mistyped or ambiguous never selects other rows than the user meant."""

import pytest

from tests.jobs.repair.backups import failure, recorded, refusal, repair, warned
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

ORDERS = """
CREATE TYPE speed AS ENUM ('slow', 'fast');
CREATE TABLE orders (id int PRIMARY KEY, status varchar(8), shipping speed, total int DEFAULT 10);
INSERT INTO orders VALUES (1, 'paid', 'slow'), (2, 'open', 'fast'), (3, 'a,b', 'slow'), (4, ' late', 'slow'),
    (5, 'late', 'slow'), (6, '', 'slow')
"""
PEOPLE = """
CREATE TABLE users (id int PRIMARY KEY, tenant_id int);
CREATE TABLE orders (id int PRIMARY KEY, tenant_id int, user_id int REFERENCES users ON DELETE CASCADE);
CREATE TABLE profiles (id int PRIMARY KEY REFERENCES users ON DELETE CASCADE);
CREATE TABLE sellers (LIKE profiles INCLUDING ALL, FOREIGN KEY (id) REFERENCES users);
CREATE TABLE settings (id int PRIMARY KEY REFERENCES sellers);
CREATE TABLE sales (day date PRIMARY KEY); CREATE TABLE visits (day date PRIMARY KEY);
CREATE TABLE staff (id int PRIMARY KEY); CREATE TABLE admins (PRIMARY KEY (id)) INHERITS (staff);
CREATE TABLE notes (tenant_id int, id int, PRIMARY KEY (tenant_id, id));
CREATE TABLE files (LIKE notes INCLUDING ALL);
INSERT INTO users VALUES (41, 7), (42, 7); INSERT INTO orders VALUES (1, 7, 42), (42, 7, 41)
"""
IDS = "SELECT id FROM orders ORDER BY id"
REPAIRED = "SELECT id FROM orders WHERE total = 10 ORDER BY id"
COLUMN, PERIOD = "--column=total", "--until=now"


@pytest.fixture
def live(make_live):
    made = make_live(ORDERS)
    made.run("UPDATE orders SET total = 0")
    return made


@pytest.mark.parametrize(
    ("method", "condition", "advice"),
    [
        (COLUMN, '--where=status!="paid"', "without quotes"),
        (PERIOD, "--where=status<>paid and id<10", "its own `--where`"),
        (PERIOD, "--where-new=status=paid,open", "Repeat `--where-new`"),
        (COLUMN, "--where=status = 'paid'", "without quotes"),
        (COLUMN, "--where-new=status<>PAID", "case must match"),
        (COLUMN, "--where=status=paid ", "spaces"),
        (COLUMN, '--where=status!=""', "without quotes"),
    ],
)
def test_near_miss_of_a_value_is_refused_without_being_quoted(live, method, condition, advice):
    row = failure(live, "--table=orders", method, condition)
    assert advice in row.error
    assert "--exact-values" in row.error
    assert "PAID" not in recorded(row)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([COLUMN, "--where=status = paid"], [1]),
        ([PERIOD, "--where=status = paid", "--where=status=a,b"], [1, 3]),
        ([COLUMN, "--where=status = late"], [4]),
        ([COLUMN, "--where=shipping = fast"], [2]),
        ([COLUMN, "--where=status<>PAID", "--exact-values"], [1, 2, 3, 4, 5, 6]),
    ],
    ids=["spaces", "comma that occurs", "space that occurs", "enum", "exact"],
)
def test_value_keeps_its_meaning_if_it_occurs_and_otherwise_loses_the_spaces(live, options, expected):
    row = repair(live, "--table=orders", *options)
    assert live.ask(REPAIRED) == expected
    assert "does not occur" not in warned(row)


def test_value_that_resembles_none_only_causes_a_warning(live):
    row = repair(live, "--table=orders", PERIOD, "--where=status<>lost,stolen")
    assert len(live.ask(REPAIRED)) == 6
    assert "for status does not occur, so it excludes no row" in warned(row)
    assert "stolen" not in recorded(row)


def test_value_of_an_unchanged_row_occurs_in_a_period(make_live):
    live = make_live(f"{ORDERS}; INSERT INTO orders VALUES (7, 'Paid')")
    live.run("DELETE FROM orders WHERE id = 1")
    row = repair(live, "--table=orders", PERIOD, "--where=status<>Paid")
    assert 1 in live.ask(IDS)
    assert "does not occur" not in warned(row)


def test_key_of_two_tables_is_refused_unless_they_share_it(make_live):
    live = make_live(PEOPLE)
    live.run("DELETE FROM users")
    for options in (["users", "orders"], ["users", "orders", PERIOD]):
        assert "as in " in (said := refusal(live, "--where=id=42", "--table", *options))
        assert "public.users" in said
    assert "unrelated rows" in refusal(live, "--where=id=42", "--table", "notes", "files")
    repair(live, "--preview", "--where=tenant_id=7", "--table", "users", "orders", "notes", "files")
    repair(live, "--preview", "--where=id=42", "--table", "profiles", "settings")
    repair(live, "--preview", "--where=id=42", "--table", "staff", "admins")
    repair(live, "--preview", "--where=day>=2026-01-01", "--table", "sales", "visits")
    repair(live, "--where=users.id=42", "--table", "users", "orders")
    assert live.ask(IDS) == [1]
