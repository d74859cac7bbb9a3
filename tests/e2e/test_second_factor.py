"""Setting up a required second factor and logging in with it, under the Content-Security-Policy."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import expect

from tests.dashboard.accounts.authenticator import code_for
from tests.e2e.conftest import OpenPage
from tests.e2e.walking import horizontal_overflow, submit_login_form

PASSWORD = "correct horse battery"


@pytest.mark.parametrize("site", [{"REQUIRE_2FA": "true"}], indirect=True)
def test_required_2fa_is_set_up_and_then_used_to_log_in_with_a_browser(
    open_page: OpenPage, user: User
) -> None:
    page = open_page(390, "dark")
    page.goto("/admin/")
    submit_login_form(page, "ada", PASSWORD)
    expect(page.get_by_text("This server requires two-factor authentication.")).to_be_visible()
    expect(page.get_by_role("img", name="QR code").locator("path")).to_be_visible()
    assert not horizontal_overflow(page)
    key = page.locator("#totp-key").inner_text()
    page.get_by_label("Six-digit code").fill(code_for(key))
    page.get_by_role("button", name="Turn on").click()
    page.locator("#recovery-codes").wait_for()
    assert len(page.locator("#recovery-codes").inner_text().splitlines()) == 10

    page = open_page(1280, "light")
    page.goto("/admin/account/")
    submit_login_form(page, "ada", PASSWORD)
    page.get_by_label("Code from your app").fill("12345")
    page.keyboard.press("Enter")
    expect(page.get_by_text("Incorrect code.")).to_be_visible()
    page.get_by_label("Code from your app").fill(code_for(key, steps=1))
    page.keyboard.press("Enter")
    page.get_by_role("link", name="Manage two-factor authentication").click()
    expect(page.get_by_text("10 left")).to_be_visible()
