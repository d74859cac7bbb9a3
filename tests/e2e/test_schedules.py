"""The schedule form in a real browser, including its live preview of run times."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import Browser, Page, expect

from jobs.databases.registration import register
from schedules.models import Schedule
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.walking import PASSWORD, horizontal_overflow, look, submit_login_form


@pytest.fixture
def page(open_page: OpenPage) -> Page:
    """A new schedule, as ada sees it in New York."""
    opened = open_page(390, "dark")
    session = opened.context.new_cdp_session(opened)
    session.send("Emulation.setTimezoneOverride", {"timezoneId": "America/New_York"})
    open_form(opened)
    return opened


def open_form(page: Page) -> None:
    ada = User.objects.create_user("ada", password=PASSWORD, is_staff=True)
    register(ada, "shop", "postgresql://app:secret@db.example.com/shop", by=ada)
    page.goto("/admin/schedules/schedule/add/")
    submit_login_form(page, "ada")
    page.wait_for_url("**/schedule/add/")


def test_schedule_form_previews_the_cron_expression_and_run_times_while_typing(page: Page) -> None:
    reading = page.locator(".reading")
    zone = page.get_by_label("Time zone")
    expect(zone).to_have_value("America/New_York")
    expect(reading).to_contain_text("(America/New_York)")
    expect(reading.get_by_text("Your time")).to_be_hidden()
    expect(page.get_by_role("button", name="Preview run times")).to_be_hidden()

    page.get_by_role("radio", name="Weekly").check()
    page.get_by_label("Time of day").fill("02:30")
    expect(reading.locator("code")).to_have_text("30 2 * * 1")
    expect(reading.locator("tbody tr")).to_have_count(5)
    page.get_by_role("radio", name="Custom").check()
    expect(page.get_by_label("Cron expression")).to_have_value("30 2 * * 1")
    expect(page.get_by_label("Time of day")).to_be_hidden()

    page.get_by_label("Cron expression").fill("0 12 13 * fri")
    expect(reading).to_contain_text("Day of month and day of week are both set")
    page.get_by_label("Cron expression").fill("0 12 * * * *")
    expect(reading.locator(".problem")).to_contain_text("Cron expression:")
    page.get_by_label("Cron expression").fill("0 12 * * fri")
    zone.fill("Asia/Tokyo")
    expect(reading.get_by_text("Your time (America/New_York)")).to_be_visible()
    expect(reading.locator("tbody tr").first).to_contain_text("Fri")
    there, here = reading.locator("tbody tr").first.locator("td").all_inner_texts()[:2]
    assert "12:00 JST" in there
    assert here.startswith("Thu ")
    assert "22:00" in here or "23:00" in here

    page.get_by_label("Name", exact=True).fill("weekly")
    page.get_by_label("Database", exact=True).select_option(label="shop")
    page.get_by_role("button", name="Save", exact=True).press("Enter")
    expect(page.get_by_role("heading", name="weekly")).to_be_visible()
    made = Schedule.objects.get()
    assert (made.cron_expression, made.timezone) == ("0 12 * * fri", "Asia/Tokyo")


def test_schedule_is_saved_with_custom_retention_and_disabled_from_the_list(page: Page) -> None:
    page.locator("#advanced > summary").click()
    page.get_by_role("button", name="Add a storage").click()
    expect(page.locator(".storage-row")).to_have_count(2)
    expect(page.get_by_label("Time zone")).to_have_value("America/New_York")
    page.get_by_label("Name", exact=True).fill("nightly")
    page.get_by_label("Database", exact=True).select_option(label="shop")
    page.get_by_role("button", name="Remove").last.click()
    page.get_by_label("Retention", exact=True).select_option(label="Custom")
    page.locator("#retention").get_by_label("Daily", exact=True).fill("9")
    page.get_by_role("button", name="Preview deletions").click()
    expect(page.get_by_role("status")).to_contain_text("Nothing would be deleted now.")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_text("9 daily, 4 weekly, 6 monthly")).to_be_visible()

    page.goto("/admin/schedules/schedule/")
    switch = page.get_by_role("switch", name="nightly is enabled")
    switch.press("Enter")
    expect(page.get_by_role("switch", name="nightly is enabled")).not_to_be_checked()
    assert Schedule.objects.get().enabled is False


def visible_fields(page: Page) -> set[str]:
    """Return the names of the form's visible fields. A group of radio buttons or checkboxes is one field."""
    controls = page.locator("#schedule").locator("input, select, textarea")
    return set(controls.evaluate_all("all => all.filter(e => e.checkVisibility()).map(e => e.name)"))


def test_schedule_form_shows_at_most_eight_fields_by_default(page: Page) -> None:
    basic = {"name", "database", "preset", "time", "timezone", "storages-0-storage", "keep_preset"}
    for width in (1280, 390):
        look(page, width, "light")
        assert visible_fields(page) == basic
        assert not horizontal_overflow(page)
    for frequency in ("Hourly", "Weekly", "Monthly", "Custom", "Daily"):
        page.get_by_role("radio", name=frequency).check()
        assert len(visible_fields(page)) <= 8, frequency

    page.locator("#advanced > summary").press("Enter")
    assert visible_fields(page) > basic | {"seal_to", "drill_days", "keep_failed", "format"}
    assert not horizontal_overflow(page)


def test_custom_retention_starts_from_the_preset_and_keeps_typed_rules(page: Page) -> None:
    retention = page.get_by_label("Retention", exact=True)
    monthly = page.locator("#retention").get_by_label("Monthly", exact=True)
    retention.select_option(label="7 daily, 4 weekly, 12 monthly")
    expect(monthly).to_be_hidden()
    retention.select_option(label="Custom")
    expect(monthly).to_have_value("12")

    monthly.fill("24")
    retention.select_option(label="Keep all backups")
    retention.select_option(label="Custom")
    expect(monthly).to_have_value("24")


def test_schedule_form_previews_and_saves_without_javascript(chromium: Browser, site: Site) -> None:
    context = chromium.new_context(base_url=site.url, java_script_enabled=False)
    page = context.new_page()
    open_form(page)
    page.get_by_role("radio", name="Monthly").check()
    expect(page.get_by_label("Cron expression")).to_be_hidden()
    page.get_by_label("Day of the month").fill("31")
    page.get_by_label("Time zone").fill("Europe/Berlin")
    page.get_by_role("button", name="Preview run times").click()
    expect(page.locator(".reading code")).to_have_text("30 3 31 * *")
    page.locator("#advanced > summary").click()
    page.get_by_role("button", name="Add a storage").click()
    daily = page.locator("#retention").get_by_label("Daily", exact=True)
    expect(daily).to_be_hidden()
    page.get_by_label("Retention", exact=True).select_option(label="Custom")
    daily.fill("9")
    page.get_by_role("button", name="Preview deletions").click()
    expect(page.locator(".preview")).to_contain_text("Nothing would be deleted now.")
    page.get_by_label("Database", exact=True).select_option(label="shop")
    page.get_by_label("Name", exact=True).fill("monthly")
    page.get_by_label("Name", exact=True).press("Enter")
    expect(page.get_by_text("monthly was saved.")).to_be_visible()
    assert Schedule.objects.get().cron_expression == "30 3 31 * *"
    assert Schedule.objects.get().keep_daily == 9
    context.close()
