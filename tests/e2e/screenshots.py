"""The screenshots in the README and the manual (`make screenshots`), with a month of sample history."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser

from tests.e2e.conftest import Site
from tests.e2e.story import Story
from tests.e2e.story.people import PASSWORD
from tests.e2e.story.present import stay_alive
from tests.e2e.story.shop import create_demo_with_real_shop, shop_database
from tests.e2e.walking import log_in
from tests.workers import CHECKOUT

IMAGES = CHECKOUT / "docs" / "images"
SCHEMES = ("light", "dark")
VIEWPORT = {"width": 1280, "height": 1280}
MOST_BYTES = 3_000_000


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
