"""Waits for jobs and saves screenshots in browser tests."""

from __future__ import annotations

import os

from playwright.sync_api import Page

from jobs.models import MigrationJob, RestoreJob
from tests.e2e.walking import horizontal_overflow


def shot(page: Page, name: str, scheme: str, width: int) -> None:
    assert horizontal_overflow(page) == 0, name
    if shots := os.environ.get("SCREENSHOTS"):
        page.screenshot(path=f"{shots}/night-{name}-{scheme}-{width}.png", full_page=True)


def completed(page: Page, row: RestoreJob | MigrationJob) -> bool:
    page.reload()
    row.refresh_from_db()
    assert row.status != "failed", row.error
    return row.status == "completed"
