"""A double click on a form that is answered with a secret, which pgbr can show only once."""

from __future__ import annotations

import re

from django.contrib.auth.models import User
from django.urls import reverse
from playwright.sync_api import Locator, expect

from jobs.models import ActivityEvent, ApiToken
from tests.e2e import walking
from tests.e2e.conftest import OpenPage

# The second click comes while the browser waits for the response to the first.
CLICK_TWICE = "button => { button.click(); setTimeout(() => button.click(), 30); }"


def double_click(button: Locator) -> None:
    network = button.page.context.new_cdp_session(button.page)
    network.send("Network.enable")
    slow = {"offline": False, "latency": 500, "downloadThroughput": -1, "uploadThroughput": -1}
    network.send("Network.emulateNetworkConditions", slow)
    button.evaluate(CLICK_TWICE)


def test_double_click_shows_the_secret_of_the_one_new_token(open_page: OpenPage) -> None:
    User.objects.create_superuser("root", password=walking.PASSWORD)
    page = open_page(1280, "light")
    walking.log_in(page)
    page.goto(reverse("tokens"))
    page.locator("#id_name").fill("deploy")

    double_click(page.get_by_role("button", name="Create token"))

    expect(page.get_by_role("heading", name="Token deploy created")).to_be_visible()
    assert ApiToken.objects.count() == 1


def test_double_click_creates_one_login_link(open_page: OpenPage) -> None:
    User.objects.create_superuser("root", password=walking.PASSWORD)
    ada = User.objects.create_user("ada", is_staff=True)
    page = open_page(1280, "light")
    walking.log_in(page)
    page.goto(reverse("admin:auth_user_change", args=[ada.pk]))

    double_click(page.get_by_role("button", name=re.compile("link")))

    expect(page.get_by_role("heading", name="One-time link for ada")).to_be_visible()
    assert ActivityEvent.objects.filter(action="one-time link").count() == 1
