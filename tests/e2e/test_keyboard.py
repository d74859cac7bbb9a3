"""Without a mouse: log in, find one's way, back up, follow, cancel, close what pops up, restore."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from jobs.databases.registration import register
from jobs.models import QueuedJob
from jobs.services import enqueue_backup
from tests.e2e import awkward
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.flows import PASSWORD, Server, backed_up, real_server, registered, see_completed
from tests.e2e.keyboard import all_tab_stops, focused, press, tab, tab_to
from tests.e2e.walking import log_in
from tests.waiting import until

# One of each kind of page: a list, a form, a wizard, a page with folded parts, the feed.
PAGES = ("home", "backups", "backup", "backup-restore", "schedule-add", "schedules", "database", "activity")


@pytest.fixture
def shop(site: Site) -> Iterator[Server]:
    with real_server() as server:
        yield server


def type_log_in(page: Page) -> None:
    page.goto("/admin/login/")
    expect(page.get_by_label("Username:")).to_be_focused()
    page.keyboard.type("root")
    page.keyboard.press("Tab")
    page.keyboard.type(PASSWORD)
    page.press(":focus", "Enter")
    page.wait_for_url("**/admin/")


def test_keyboard_user_logs_in_skips_the_navigation_and_runs_a_backup(
    open_page: OpenPage, shop: Server, start_worker: Any
) -> None:
    registered(shop)
    start_worker()
    page = open_page(1280, "light")
    type_log_in(page)
    assert tab(page).name == "Skip to main content"
    page.press(":focus", "Enter")
    tab(page)
    assert page.evaluate("document.querySelector('#main').contains(document.activeElement)")
    assert not page.evaluate("document.querySelector('#header').contains(document.activeElement)")

    page.reload()
    press(page, "Databases")
    page.wait_for_url("**/jobs/database/")
    press(page, "shop")
    page.wait_for_url("**/overview/")
    press(page, "Back up now")
    see_completed(page)
    press(page, "Your account, root")
    page.wait_for_url("**/account/")


def test_queued_backup_can_be_cancelled_by_keyboard(open_page: OpenPage, shop: Server) -> None:
    database = registered(shop)
    job = enqueue_backup(database, {}, by=database.user)
    page = open_page(390, "dark")
    type_log_in(page)
    page.goto(f"/admin/jobs/queuedjob/{job}/change/")
    tab_to(page, "Cancel …")
    page.press(":focus", "Enter")
    if QueuedJob.objects.get(pk=job).status == "pending":
        press(page, "Cancel the backup")
    until(lambda: QueuedJob.objects.get(pk=job).status == "cancelled", "it is cancelled")
    expect(page.locator(".badge-cancelled").first).to_be_visible()


def test_toast_can_be_reached_and_closed_by_keyboard(
    open_page: OpenPage, shop: Server, start_worker: Any
) -> None:
    root = registered(shop).user
    away = register(root, "away", shop.server.superuser_url("missing"), by=root)
    start_worker("--queue", "backup")
    page = open_page(1280, "light")
    type_log_in(page)
    page.goto("/admin/password_change/")
    enqueue_backup(away, {}, by=root)
    toast = page.get_by_role("alert").filter(has_text="Backup of away failed")
    expect(toast).to_be_visible(timeout=90_000)
    press(page, "Close")
    expect(toast).to_have_count(0)


def test_database_can_be_replaced_with_its_newest_backup_by_keyboard(
    open_page: OpenPage, shop: Server, start_worker: Any
) -> None:
    database = registered(shop)
    start_worker()
    backed_up(database)
    shop.damage()
    page = open_page(1280, "dark")
    type_log_in(page)
    press(page, "Restore … shop")
    until(lambda: tab(page).name.startswith("The whole database is broken"), "its turn")
    page.press(":focus", "Enter")
    press(page, "Review restore …")
    page.wait_for_url("**/backupjob/*/restore/**")
    confirmed = page.get_by_label(f"Type {shop.name} to confirm")
    if not confirmed.count():
        press(page, "Run pre-flight checks")
    expect(confirmed).to_be_visible()
    until(lambda: confirmed.evaluate("it => it === document.activeElement") or tab(page) is None, "its turn")
    page.keyboard.type(shop.name)
    press(page, "Restore")
    see_completed(page)
    assert shop.count() == 1000


def test_tab_key_goes_through_each_kind_of_page_in_order_without_a_focus_trap(
    open_page: OpenPage, site: Site, tmp_path: Path
) -> None:
    urls = awkward.urls_of(awkward.fill(tmp_path))
    page = open_page(1280, "light")
    log_in(page, "root", PASSWORD)
    for name in PAGES:
        page.goto(urls[name])
        stops = all_tab_stops(page)
        assert stops[0].name == "Skip to main content"
        assert len(stops) > 15, (name, stops)


def test_collapsed_section_opens_by_keyboard_and_its_fields_are_next_in_tab_order(
    open_page: OpenPage, site: Site, tmp_path: Path
) -> None:
    urls = awkward.urls_of(awkward.fill(tmp_path))
    page = open_page(390, "light")
    log_in(page, "root", PASSWORD)
    page.goto(urls["activity"])
    tab_to(page, "Filters")
    page.keyboard.press("Space")
    assert tab(page).tag in ("select", "input")
    page.keyboard.press("Shift+Tab")
    assert focused(page).name == "Filters"


def test_enter_on_a_checkbox_does_not_press_the_first_rows_button(open_page: OpenPage, shop: Server) -> None:
    registered(shop)
    page = open_page(1280, "light")
    log_in(page)
    page.goto("/admin/jobs/database/?q=shop")
    page.get_by_label("Action:").select_option("test_connections")
    page.locator(".action-select").check()
    page.press(".action-select", "Enter")
    expect(page.get_by_text("Connected to shop")).to_be_visible()
    assert not QueuedJob.objects.exists()
