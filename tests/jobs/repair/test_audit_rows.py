"""The rows in which an application has logged the mistake stay, and do not open the preview."""

import pytest

from jobs.repair.engine.model.headline import Origin
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import job_of, opening
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_headline import headline
from tests.jobs.repair.test_pages import boxes

NETWORK = """
CREATE TABLE django_migrations (uid int PRIMARY KEY);
CREATE TABLE ipam_ipaddress (uid int PRIMARY KEY, address inet, status text);
CREATE TABLE core_objectchange (uid serial PRIMARY KEY, user_name text, action text, changed_object_id int,
    prechange_data jsonb);
INSERT INTO ipam_ipaddress VALUES (41, '10.1.0.5/24', 'active');
INSERT INTO core_objectchange VALUES (DEFAULT, 'ada', 'create', 41, NULL)
"""
DELETE = """DELETE FROM ipam_ipaddress;
INSERT INTO core_objectchange VALUES (DEFAULT, 'ada', 'delete', 41, '{"address": "10.1.0.5/24"}')"""
ACTIONS = "SELECT action FROM core_objectchange ORDER BY uid"
ACCOUNTS = "CREATE TABLE accounts (uid int PRIMARY KEY, balance int); INSERT INTO accounts VALUES (41, 100);"
CHARGE = "UPDATE accounts SET balance = 70;"


@pytest.mark.parametrize(
    ("table", "columns", "row", "is_kept"),
    [
        ("audit_log", "op text, relation text, old jsonb", """'U', 'accounts', '{"uid": 41}'""", True),
        ("versions", "item_type text, item_id int, event text", "'Account', 41, 'update'", True),
        ("django_admin_log", "object_id text, action_flag int, message text",
            """'41', 2, '[{"changed": {}}]'""", True),
        ("balance_history", "account_id int, kind text, amount int", "41, 'add', 500", False),
        ("account_log", "account_id int, kind text, fee numeric", "41, 'update', 1.5", False),
        ("audit_log", "action text, object_id int", "'update', 99", False),
        ("account_history", "account_id int, note text", "41, 'new terms'", False),
        ("scheduled_changes", "account_id int, kind text", "41, 'delete'", False),
        ("activities", "account_id int, subject text", "41, 'Call to update the contract'", False),
        ("outbox", "type text, payload jsonb", """'account.updated', '{"id": 41}'""", False),
    ],
    ids=[
        "a trigger's log",
        "PaperTrail",
        "Django's admin",
        "a ledger",
        "a ledger with fractions",
        "a log of another row",
        "rows that name no action",
        "a plan for later",
        "a task",
        "messages that are still to be sent",
    ],
)  # fmt: skip
def test_only_rows_that_describe_the_other_changes_are_kept(shop, table, columns, row, is_kept):
    shop.run(f"{ACCOUNTS} CREATE TABLE {table} (uid int PRIMARY KEY, {columns})")
    changes = shop.mistake(f"{CHARGE} INSERT INTO {table} VALUES (1, {row})")
    shop.repair(changes, keep_audit_rows=True)
    assert shop.ask("SELECT balance FROM accounts") == [100]
    assert shop.ask(f"SELECT count(*) FROM {table}") == [int(is_kept)]


def test_deleted_audit_rows_come_back_beside_the_kept_one(shop):
    shop.run(NETWORK)
    changes = shop.mistake(f"DELETE FROM core_objectchange; {DELETE}")
    assert shop.repair(changes, keep_audit_rows=True).risks == []
    assert shop.ask(ACTIONS) == ["create", "delete"]


def test_audit_row_that_refers_to_a_row_to_delete_goes_with_it(shop):
    shop.run(f"{ACCOUNTS} CREATE TABLE audit (uid int PRIMARY KEY, account int REFERENCES accounts, op text)")
    changes = shop.mistake("INSERT INTO accounts VALUES (42, 0); INSERT INTO audit VALUES (1, 42, 'create')")
    shop.repair(changes, keep_audit_rows=True)
    assert shop.ask("SELECT uid FROM accounts UNION ALL SELECT uid FROM audit") == [41]


def test_log_in_two_tables_is_reverted_whole(shop):
    shop.run(f"""{ACCOUNTS} CREATE TABLE audit_requests (uid int PRIMARY KEY);
        CREATE TABLE audit_changes (uid int PRIMARY KEY, request int REFERENCES audit_requests, op text)""")
    logged = "INSERT INTO audit_requests VALUES (41); INSERT INTO audit_changes VALUES (1, 41, 'update')"
    shop.repair(shop.mistake(CHARGE + logged), keep_audit_rows=True)
    assert shop.ask("SELECT uid FROM audit_requests UNION ALL SELECT uid FROM audit_changes") == []


def test_headline_names_the_thing_even_if_the_search_found_its_audit_row(shop):
    shop.run(NETWORK)
    changes = shop.mistake(DELETE)
    origin = Origin("public.core_objectchange", "inserted", {"uid": "2"}, "ada", [])
    assert headline(shop, changes, origin).startswith('Brings back the ipaddress "10.1.0.5/24"')


@pytest.mark.parametrize(
    ("column", "value", "title"),
    [
        ("name text", r'{"de": "Gr\u00fcn", "en": "Green"}', "Grün"),
        ("sku text NOT NULL UNIQUE", "GR-7", "GR-7"),
        ("api_key text NOT NULL UNIQUE", "GR-7", "1"),
        ("ref text NOT NULL UNIQUE", "0b0e4a46-5f1c-4d0e-9d0b-3c5d1b7f6a11", "1"),
    ],
)
def test_row_is_known_by_a_readable_title(shop, column, value, title):
    shop.run(f"CREATE TABLE colors (uid int PRIMARY KEY, {column}); INSERT INTO colors VALUES (1, '{value}')")
    assert headline(shop, shop.mistake("DELETE FROM colors")) == f'Brings back the color "{title}".'


@pytest.mark.slow
def test_page_and_command_keep_the_audit_rows_unless_told_to_delete_them(reader):
    shop = reader.repairs.start(NETWORK)
    mistake = shop.commit(DELETE)
    page = reader.preview(mistake)
    assert opening(page) == "Brings back the ipaddress 10.1.0.5/24."
    assert list(boxes(page, "delete_audit_rows").values()) == [("on", False)]
    assert "--no-keep-audit-rows" in reader.printed(page)
    deleting = reader.press(page, delete_audit_rows="on")

    done = reader.repairs.repair(f"--transaction={mistake}")
    assert shop.run(ACTIONS) == ["create", "delete"]
    assert (done.found_risks, done.repair["result"]["left_out"]) == ([], [])
    assert reader.repairs.call("undo_restore", str(done.id), "--yes").code == 0

    assert job_of(reader.apply(deleting)).status == "completed"
    assert shop.run(ACTIONS) == ["create"]
