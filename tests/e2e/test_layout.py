"""pgbr's styles hold against those of Django's admin, and no bar hides what the user must read."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import FloatRect, Locator, Page, expect

from jobs.models import RestoreJob
from tests.e2e.awkward import PASSWORD, fill, urls_of
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.walking import LOOKS, log_in, look


@pytest.fixture
def urls(site: Site, tmp_path: Path) -> dict[str, str]:
    return urls_of(fill(tmp_path))


@pytest.fixture
def page(open_page: OpenPage, urls: dict[str, str]) -> Page:
    opened = open_page(*LOOKS[0])
    log_in(opened, "root", PASSWORD)
    return opened


def box(part: Locator) -> FloatRect:
    found = part.bounding_box()
    assert found is not None
    return found


def assert_above(upper: Locator, lower: Locator) -> None:
    assert box(upper)["y"] + box(upper)["height"] <= box(lower)["y"]


def test_admin_pages_keep_pgbrs_layout(page: Page, urls: dict[str, str]) -> None:
    page.goto(urls["migrations"])
    assert_above(page.locator("h1"), page.get_by_role("heading", name="Previous databases"))
    expect(page.locator("a.button").first).to_have_css("text-decoration-line", "none")
    expect(page.locator(".breadcrumbs a").first).to_have_css("text-decoration-line", "underline")

    page.goto(urls["notification-target-add"])
    for width, scheme in LOOKS:
        look(page, width, scheme)
        control, help_text = page.locator("#id_channel"), page.locator("#id_channel_helptext")
        assert_above(control, help_text)
        assert box(help_text)["x"] == box(control)["x"]
        assert {box(tick)["x"] for tick in page.locator("#id_kinds input").all()} == {box(control)["x"]}


def test_apply_bar_covers_neither_conflicts_nor_warnings(page: Page, urls: dict[str, str]) -> None:
    page.set_viewport_size({"width": 1280, "height": 500})
    bar = page.locator(".next-step:visible")
    page.goto(urls["repair-preview"])
    assert_above(page.locator("#conflicts"), bar)

    RestoreJob.objects.filter(mode="preview").update(warnings=["A trigger will not fire."])
    page.reload()
    page.locator("#conflicts").evaluate("(conflicts) => conflicts.remove()")
    assert_above(page.get_by_text("A trigger will not fire."), bar)
