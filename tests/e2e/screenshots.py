"""The screenshots in the README and the manual (`make screenshots`), with a month of sample history."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from playwright.sync_api import Browser

from jobs.models import RestoreJob
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.flows import PATIENCE
from tests.e2e.story import Story
from tests.e2e.story.people import PASSWORD
from tests.e2e.story.present import stay_alive
from tests.e2e.story.shop import back_up_shop, create_demo_with_real_shop, shop_database
from tests.e2e.walking import log_in
from tests.workers import CHECKOUT

IMAGES = CHECKOUT / "docs" / "images"
SCHEMES = ("light", "dark")
VIEWPORT = {"width": 1280, "height": 1280}
MOST_BYTES = 3_000_000
ORDERS = """
CREATE TABLE orders (id int PRIMARY KEY, customer text, total numeric(10, 2));
CREATE TABLE order_items (id int PRIMARY KEY, order_id int REFERENCES orders ON DELETE CASCADE, product text);
CREATE INDEX ON order_items (order_id);
INSERT INTO orders SELECT n, 'customer' || n % 700 || '@example.com', n % 400 + 0.95
    FROM generate_series(1, 5000) n;
INSERT INTO order_items SELECT n, n % 5000 + 1, 'Product ' || n % 90 FROM generate_series(1, 14700) n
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


def test_repair_preview_is_generated(open_page: OpenPage, site: Site) -> None:
    """Run a wrong UPDATE among other writes after a real backup, and preview the period since then."""
    with shop_database(ORDERS) as url:
        backup = back_up_shop(url, site)
        with psycopg.connect(url) as session:
            session.execute("UPDATE orders SET total = 0 WHERE id <= 1204")
            session.execute("UPDATE orders SET customer = 'new' || id || '@example.com' WHERE id > 4997")
        backup.user.set_password(PASSWORD)
        backup.user.save()
        page = open_page(1280, "light", reduced_motion="reduce")
        log_in(page, "mara", PASSWORD)
        page.goto(f"/admin/jobs/repair/?backup={backup.pk}&table=orders&until=now")
        page.get_by_role("button", name="Preview", exact=True).click(timeout=PATIENCE)
        page.goto("about:blank")  # An open page would show a toast.
        site.manage("runworker", "--drain", "--queue", "restore")
        page.goto(f"/admin/jobs/restorejob/{RestoreJob.objects.get().pk}/change/")
        page.get_by_label("1,204 rows of public.orders: total changed, most often to 0.00").check()
        page.set_viewport_size({"width": 1280, "height": 960})
        page.screenshot(path=IMAGES / "repair.png", animations="disabled")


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
            stay_alive()
            page.goto(url)
            page.screenshot(path=IMAGES / f"{name}-{scheme}.png", animations="disabled")
        context.close()
    assert sum(map(size, IMAGES.glob("*.png"))) < MOST_BYTES


def size(file: Path) -> int:
    return file.stat().st_size
