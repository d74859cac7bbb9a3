"""Mistakes are found and repaired in the browser, while an application keeps writing."""

from __future__ import annotations

import itertools
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psycopg
import pytest
from django.contrib.auth.models import User
from playwright.sync_api import Locator, Page, expect

from jobs.databases.registration import register
from jobs.models import ActivityEvent
from jobs.pitr.windows import windows_of
from tests.conftest import StartWorker
from tests.e2e import axe
from tests.e2e.conftest import OpenPage
from tests.e2e.flows import PATIENCE, backed_up, real_server, registered, see_completed, see_preview, shot
from tests.e2e.test_pitr import enable
from tests.e2e.walking import LOOKS, PASSWORD, log_in, look
from tests.jobs.pitr import sources
from tests.servers import APP
from tests.waiting import until

SHOP = """
CREATE TABLE customers (id int PRIMARY KEY, visits int NOT NULL, email text);
CREATE TABLE products (id int PRIMARY KEY, stock int NOT NULL, price int NOT NULL);
CREATE TABLE orders (id int PRIMARY KEY, customer int NOT NULL REFERENCES customers);
CREATE TABLE order_items (id int PRIMARY KEY, "order" int NOT NULL REFERENCES orders ON DELETE CASCADE);
INSERT INTO customers SELECT n, 0, n || '@example.com' FROM generate_series(1, 200) n;
INSERT INTO products SELECT n, 0, 7 * n FROM generate_series(1, 1500) n;
INSERT INTO orders SELECT n, 2 + n % 199 FROM generate_series(1, 1204) n;
INSERT INTO order_items SELECT n, 1 + n % 1204 FROM generate_series(1, 3310) n
"""
PRICE = re.compile(r"^[1-9]\d*$")
WRITE_PAUSE = 0.02  # seconds
WAL_PATIENCE = 120_000  # milliseconds
NOTES = """
CREATE TABLE notes (id int PRIMARY KEY, title text UNIQUE, body text, tag text);
INSERT INTO notes VALUES (1, '<img src=x onerror=alert(1)>', repeat('long', 200), NULL),
    (2, 'taken', '', ''), (3, 'edited', 'c', 'c'), (4, 'safe', 'd', 'd')
"""


def run(url, statements):
    with psycopg.connect(url, autocommit=True) as conn:
        cursor = conn.execute(statements)
        return cursor.fetchall() if cursor.description else None


class Application:
    """A writer whose `ledger` has the rows that the tables would have without any mistake."""

    def __init__(self, url):
        self.url, self.stopped, self.rounds = url, threading.Event(), 0
        self.ledger = self.rows()

    def rows(self):
        tables = ("customers", "products", "orders", "order_items")
        return {name: {row[0]: list(row) for row in run(self.url, f"TABLE {name}")} for name in tables}

    def write(self):
        ledger = self.ledger
        with psycopg.connect(self.url, autocommit=True) as conn:
            for new in itertools.count(10_000):
                if self.stopped.wait(WRITE_PAUSE):
                    return
                # Besides new rows, it changes other columns of the very rows that the mistakes hit.
                customer, product = 1 + new % 200, 1 + new % 1500
                conn.execute("INSERT INTO customers (id, visits) VALUES (%s, 0)", [new])
                conn.execute("INSERT INTO orders VALUES (%s, 1)", [new])
                conn.execute("INSERT INTO order_items VALUES (%s, %s)", [new, new])
                conn.execute("UPDATE customers SET visits = visits + 1 WHERE id = %s", [customer])
                conn.execute("UPDATE products SET stock = stock + 1 WHERE id = %s", [product])
                ledger["customers"][new], ledger["orders"][new] = [new, 0, None], [new, 1]
                ledger["order_items"][new] = [new, new]
                ledger["customers"][customer][1] += 1
                ledger["products"][product][1] += 1
                self.rounds += 1

    def wait_for_writes(self):
        before = self.rounds
        until(lambda: self.rounds > before + 5 or self.writing.done(), "the application writes")

    @contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor() as pool:
            self.writing = pool.submit(self.write)
            try:
                yield
            finally:
                self.stopped.set()
            self.writing.result()  # None of its statements may fail.


def inspect(page: Page, name):
    """Check the page's layout and accessibility in each look, ending with the first."""
    for width, scheme in reversed(LOOKS):
        look(page, width, scheme)
        shot(page, f"repair-{name}")
        assert axe.findings(page, preload=False) == [], name


def table_line(page: Page, table) -> Locator:
    """Return the line of a preview that has a table's counts and titles, and opens its samples."""
    return page.locator(".tables > li > details > summary").filter(has=page.get_by_text(table, exact=True))


def assert_above_the_bar(page: Page, part: Locator):
    """Check that the bar with the next step, which sticks to the window's bottom, does not cover `part`."""
    box, bar = part.bounding_box(), page.locator(".next-step:visible").bounding_box()
    assert box["y"] + box["height"] <= bar["y"]


def confirm(page: Page, name, button):
    page.get_by_label(f"Type {name}").fill(name)
    page.get_by_role("button", name=button, exact=True).click(timeout=PATIENCE)


def apply(page: Page):
    confirm(page, "shop", "Apply")
    see_completed(page)
    expect(page.locator("h1")).to_contain_text("Repair of shop")


def follow(page: Page, mistake, action):
    """Find a mistake on the server's page by its description, and click its button."""
    page.get_by_role("row").filter(has_text=mistake).get_by_role("button", name=action).click(
        timeout=WAL_PATIENCE
    )
    see_preview(page)


@pytest.mark.parametrize("major", [18, 14])
def test_a_delete_an_update_and_a_dropped_column_are_repaired_without_losing_a_later_write(
    open_page: OpenPage, start_worker: StartWorker, major: int
) -> None:
    root = User.objects.create_superuser("root", password=PASSWORD)
    with sources.started() as start:
        url = start(major).url(sources.SHOP, APP)
        run(url, SHOP)
        database = register(root, "shop", url, by=root)
        start_worker()
        page, application = open_page(*LOOKS[0]), Application(url)
        log_in(page)
        with application.running():
            page.goto(f"/admin/jobs/database/{database.pk}/overview/")
            server = enable(page)
            until(lambda: windows_of(server), "the recovery window opens", seconds=120)
            for mistake in (
                "DELETE FROM orders WHERE customer <> 1",
                "UPDATE products SET price = 0",
                "ALTER TABLE customers DROP COLUMN email",
            ):
                run(url, mistake)
                application.wait_for_writes()

            follow(page, "deleted 1,204 rows from orders and 3,310 from order_items", "Revert")
            expect(table_line(page, "orders")).to_have_text("orders 1,204 to bring back")
            expect(table_line(page, "order_items")).to_have_text("order_items 3,310 to bring back")
            assert run(url, "SELECT count(*) FROM orders WHERE customer <> 1") == [(0,)]
            apply(page)

            page.get_by_role("link", name=server.address, exact=True).click()
            shot(page, "repair-server")
            follow(page, "updated 1,500 rows in products", "Revert")
            changed = page.locator(".sample-rows .marked").first
            expect(changed).to_be_visible()
            expect(changed.locator(".value")).to_have_text([PRICE, "0"])
            shot(page, "repair-update-preview")
            apply(page)

            page.get_by_role("link", name=server.address, exact=True).click()
            follow(page, "dropped column email of customers", "Bring back")
            expect(page.locator(".sample-rows").get_by_text("@example.com").first).to_be_visible()
            shot(page, "repair-column-preview")
            apply(page)
            application.wait_for_writes()

        assert application.rows() == application.ledger


def test_rows_are_repaired_from_a_backup_and_undone_despite_conflicts(
    open_page: OpenPage, start_worker: StartWorker
) -> None:
    with real_server() as server:
        run(server.url, NOTES)
        database = registered(server)
        start_worker()
        backup = backed_up(database)
        run(server.url, "DELETE FROM notes WHERE id < 4; INSERT INTO notes VALUES (5, 'taken', 'e', 'e')")
        page = open_page(*LOOKS[0])
        log_in(page)
        page.goto(f"/admin/jobs/backupjob/{backup.pk}/change/")
        page.get_by_role("link", name="Repair rows").click()
        page.get_by_label("Tables", exact=True).fill("notes")
        inspect(page, "form")
        page.get_by_role("button", name="Preview", exact=True).click(timeout=PATIENCE)
        see_preview(page)

        expect(table_line(page, "notes")).to_contain_text("notes 2 to bring back:")
        expect(table_line(page, "notes")).to_contain_text("; 1 in conflict: taken")
        expect(page.locator(".effect")).to_contain_text("<img src=x onerror=alert(1)>")
        rows = page.locator(".sample-rows tbody tr")
        expect(rows.filter(has_text="long")).to_contain_text("<img src=x onerror=alert(1)>")
        expect(rows.filter(has_text="long").locator(".absent")).to_have_text(["NULL"])
        expect(rows.filter(has_text="taken").locator(".absent")).to_have_text(["empty text"] * 2)
        rows.locator("summary").press("Enter")
        expect(rows.locator("details[open]")).to_contain_text("long" * 100)
        expect(rows.get_by_text("edited")).to_be_visible()
        inspect(page, "preview")
        assert ActivityEvent.objects.filter(action="view rows").count() == 1

        expect(page.locator(".method")).to_contain_text("compares")
        page.get_by_label("Skip conflicts").check()
        confirm(page, server.name, "Apply")
        expect(page.locator("h1")).to_contain_text("unfinished", timeout=PATIENCE)
        expect(page.get_by_role("heading", name="Skipped rows")).to_be_visible()
        expect(rows).to_contain_text(["taken"])
        shot(page, "repair-completed")
        assert run(server.url, "SELECT id FROM notes ORDER BY id") == [(1,), (3,), (4,), (5,)]

        run(server.url, "UPDATE notes SET body = 'later' WHERE id = 3")
        page.get_by_role("link", name="Undo").click()
        confirm(page, server.name, "Undo")
        expect(page.get_by_role("alert")).to_contain_text("1 row of public.notes")
        assert server.count("notes") == 4
        page.get_by_label("Skip conflicts").check()
        inspect(page, "undo-conflicts")
        confirm(page, server.name, "Undo")
        expect(page.locator("h1")).to_contain_text("undone")
        shot(page, "repair-undone")
        assert run(server.url, "SELECT id, body FROM notes ORDER BY id") == [(3, "later"), (4, "d"), (5, "e")]
