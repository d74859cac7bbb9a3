"""The screenshots in the README and the manual (`make screenshots`), with a month of sample history."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import Browser, expect

from jobs.pitr.servers import addresses_of, join_addresses
from jobs.requests.row_history import read_query
from jobs.row_history.enqueue import HistoryOrder, enqueue_history
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.story import Story
from tests.e2e.story.people import PASSWORD
from tests.e2e.story.present import stay_alive
from tests.e2e.story.shop import create_demo_with_real_shop, shop_database
from tests.e2e.walking import log_in
from tests.jobs.pitr.recovering import Protected, complete_queued, shared_source
from tests.jobs.row_history.recorded import mark_caught_up
from tests.workers import CHECKOUT

IMAGES = CHECKOUT / "docs" / "images"
SCHEMES = ("light", "dark")
VIEWPORT = {"width": 1280, "height": 1280}
MOST_BYTES = 3_000_000
# The README shows this picture 640 pixels wide, so a wider page would be hard to read.
HISTORY_WIDTH = 800
CUSTOMERS = """
CREATE TABLE customers (id int PRIMARY KEY, email text, plan text, seats int, city text);
INSERT INTO customers VALUES
    (47, 'ada@example.com', 'trial', 1, 'London'), (48, 'mei@example.com', 'pro', 5, 'Taipei')
"""


@pytest.fixture
def story(site: Site) -> Iterator[Story]:
    with shop_database() as url:
        yield create_demo_with_real_shop(url, site)


def pages(told: Story) -> dict[str, str]:
    return {
        "home": "/admin/",
        "restore": f"/admin/jobs/backupjob/{told.newest.pk}/restore/?check=1",
        "schedules": "/admin/schedules/schedule/",
    }


def test_row_history_is_generated(open_page: OpenPage, site: Site, tmp_path: Path) -> None:
    """Run a wrong UPDATE between two intended ones, and read one customer's history from the WAL."""
    with shared_source(17) as source:
        shop = Protected(source, User.objects.create_superuser("mara", password=PASSWORD), tmp_path)
        shop.server.address = join_addresses(addresses_of(shop.database))
        shop.server.save(update_fields=["address"])
        shop.run(CUSTOMERS)
        shop.back_up()
        shop.run("UPDATE customers SET plan = 'pro', seats = 25 WHERE id = 47")
        shop.run("UPDATE customers SET plan = 'free'")
        shop.run("UPDATE customers SET city = 'Oxford' WHERE id = 47")
        shop.store()
        mark_caught_up(shop.server)
        query = read_query("", search="ada@example.com")
        enqueue_history(HistoryOrder(shop.server, shop.database, query), (), by=shop.user)
        job = complete_queued()
        page = open_page(HISTORY_WIDTH, "light", reduced_motion="reduce", device_scale_factor=1.6)
        page.set_viewport_size(VIEWPORT | {"width": HISTORY_WIDTH})
        log_in(page, "mara", PASSWORD)
        page.goto(job.kind.url(job.id))
        expect(page.locator("ins")).to_have_text(["Oxford", "free", "pro", "25"])
        page.get_by_label("Updated 1 matching row").nth(1).check()
        timeline = page.get_by_role("region", name="Changes")
        timeline.screenshot(path=IMAGES / "history.png", animations="disabled")


def test_manual_screenshots_are_generated_within_the_size_limit(
    chromium: Browser, site: Site, story: Story
) -> None:
    IMAGES.mkdir(parents=True, exist_ok=True)
    for scheme in SCHEMES:
        options: Any = {"color_scheme": scheme, "viewport": VIEWPORT}
        context = chromium.new_context(
            base_url=site.url, timezone_id=story.clock.zone, reduced_motion="reduce", **options
        )
        page = context.new_page()
        log_in(page, "mara", PASSWORD)
        for name, url in pages(story).items():
            page.set_viewport_size(VIEWPORT | {"height": 580} if name == "restore" else VIEWPORT)
            stay_alive()
            page.goto(url)
            page.screenshot(path=IMAGES / f"{name}-{scheme}.png", animations="disabled")
        context.close()
    assert sum(map(size, IMAGES.glob("*.png"))) < MOST_BYTES


def size(file: Path) -> int:
    return file.stat().st_size
