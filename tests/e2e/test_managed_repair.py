"""Without point-in-time recovery, a row-by-row script is found and reverted in the browser."""

import re

import psycopg
import pytest
from django.contrib.auth.models import User
from playwright.sync_api import expect

from jobs.databases.registration import register
from tests.e2e.flows import PATIENCE, backed_up, clicks, counting, preview_selection, see_completed, shot
from tests.e2e.test_transaction_runs import MAX_CLICKS, PRODUCTS
from tests.e2e.walking import LOOKS, PASSWORD, log_in
from tests.jobs.pitr import sources


def ask(url, statement):
    with psycopg.connect(url, autocommit=True) as conn:
        found = conn.execute(statement)
        return found.fetchall() if found.description else None


@pytest.mark.parametrize("source_of_rows", ["backup", "clone"])
def test_script_is_reverted_in_ten_clicks_without_wal(open_page, start_worker, source_of_rows):
    root = User.objects.create_superuser("root", password=PASSWORD)
    with sources.started() as start:
        source = start(17)
        url = source.url(sources.SHOP)
        ask(url, PRODUCTS)
        ask(source.superuser_url("postgres"), f"CREATE DATABASE clone TEMPLATE {sources.SHOP}")
        database = register(root, "shop", url, by=root)
        start_worker()
        backed_up(database)
        with psycopg.connect(url, autocommit=True) as conn:
            for row in range(1, 301):
                conn.execute("UPDATE products SET price = 0 WHERE id = %s", [row])
                if row % 10 == 0:
                    conn.execute("UPDATE products SET stock = stock - 1 WHERE id = %s", [300 + row // 10])

        page = counting(open_page(*LOOKS[0]))
        page.set_default_timeout(PATIENCE)
        log_in(page)
        page.goto("/admin/")
        before = clicks(page)
        page.locator(".databases").get_by_role("link", name=re.compile("^Restore")).click()
        page.get_by_role("link", name="Rows were deleted or changed").click()
        page.get_by_label("public.products").check()
        shot(page, "which-tables")
        if source_of_rows == "backup":
            page.get_by_role("button", name="Use this backup").click()
            page.get_by_role("button", name="Preview", exact=True).click()
        else:
            page.get_by_role("button", name="Use a copy from my provider").click()
            expect(page.get_by_label("URL of the clone from before")).to_be_focused()
            page.keyboard.insert_text(source.url("clone"))
            shot(page, "clone-form")
            page.get_by_role("button", name="Dump and preview").click()
        page.get_by_label("price changed (300 rows, most common new value: 0").check()
        preview_selection(page)
        page.get_by_label("Type shop").click()
        page.keyboard.type("shop")
        shot(page, "period-apply")
        page.get_by_role("button", name="Apply", exact=True).click()
        see_completed(page)

        assert clicks(page) - before <= MAX_CLICKS
        correct = """SELECT count(*) FROM products
            WHERE price = 7 * id AND stock = CASE WHEN id BETWEEN 301 AND 330 THEN -1 ELSE 0 END"""
        assert ask(url, correct) == [(400,)]
