"""axe-core finds nothing serious or critical on the pages that the crawl in test_pages.py cannot reach."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from axes.models import AccessAttempt
from django.contrib.auth.models import User
from django.template.loader import render_to_string
from django.utils import timezone
from playwright.sync_api import Browser, Page, Route, expect

from jobs.access.roles import Role, set_role
from jobs.databases.registration import register
from jobs.services import enqueue_backup
from tests.e2e.awkward import PASSWORD
from tests.e2e.axe import accessibility_violations
from tests.e2e.conftest import Site
from tests.e2e.flows import backed_up, change_options, real_server, registered
from tests.e2e.walking import log_in, submit_login_form

# Error pages that are rendered directly, because a test cannot easily trigger them.
BROKEN = {
    "400.html": {},
    "403.html": {},
    "500.html": {},
    "503.html": {},
    "backups/download_unavailable.html": {"reason": "No route to host: " * 9},
}


@pytest.fixture
def page(chromium: Browser, site: Site) -> Iterator[Page]:
    """Yield a page that bypasses the Content-Security-Policy, which axe-core's contrast check violates."""
    context = chromium.new_context(base_url=site.url, bypass_csp=True, reduced_motion="reduce")
    yield context.new_page()
    context.close()


def assert_none(found: list[str]) -> None:
    assert not found, "\n".join(found)


def test_expanded_api_reference_has_no_serious_accessibility_violations(page: Page) -> None:
    page.goto("/api/v1/docs")
    page.locator(".opblock-post .opblock-summary-control").first.click()
    page.locator(".opblock-body .responses-table").wait_for()
    assert_none(list(accessibility_violations(page)))


def test_first_login_and_empty_overview_have_no_serious_accessibility_violations(
    page: Page, site: Site
) -> None:
    found = []
    for step in ("login link", "first page"):
        if step == "login link":
            page.goto(site.manage("login_link"))
        else:
            page.get_by_label("New password").fill(PASSWORD)
            page.get_by_label("Confirm password").fill(PASSWORD)
            page.get_by_role("button", name="Set password and log in").click()
            page.wait_for_url("**/admin/")
        found += [f"{step}: {finding}" for finding in accessibility_violations(page)]
    assert_none(found)


def answering(body: str) -> Callable[[Route], None]:
    return lambda route: route.fulfill(body=body, content_type="text/html; charset=utf-8")


def visit_error_pages(page: Page) -> Iterator[str]:
    """Visit the login form and each error page, and yield a label for each."""
    page.goto("/admin/login/")
    yield "the login form"
    page.context.clear_cookies()
    submit_login_form(page, "viewer", PASSWORD)
    yield "no security token"
    log_in(page, "viewer", PASSWORD)
    page.goto("/admin/jobs/database/add/")
    yield "not the role for it"
    page.goto("/admin/nothing/here/")
    yield "nothing there"
    for name, context in BROKEN.items():
        page.route(f"**/{name}", answering(render_to_string(name, context)))
        page.goto(f"/{name}")
        yield name


def test_login_and_error_pages_have_no_serious_accessibility_violations(page: Page) -> None:
    viewer = User.objects.create_user("viewer", password=PASSWORD, is_staff=True)
    set_role(viewer, Role.VIEWER)
    found = []
    for case in visit_error_pages(page):
        assert page.title().endswith(" · pgbr"), (case, page.title())
        expect(page.locator("h1")).to_have_count(1)
        found += [f"{case}: {finding}" for finding in accessibility_violations(page)]
    assert_none(found)


def test_lockout_page_has_no_serious_accessibility_violations(page: Page) -> None:
    User.objects.create_user("viewer", password=PASSWORD, is_staff=True)
    AccessAttempt.objects.create(
        username="viewer", ip_address="127.0.0.1", failures_since_start=1000, attempt_time=timezone.now()
    )
    page.goto("/admin/login/")
    submit_login_form(page, "viewer", "wrong")
    expect(page.get_by_label("Password:")).to_have_count(0)
    assert_none(list(accessibility_violations(page)))


def test_preflight_results_and_toasts_have_no_serious_accessibility_violations(
    page: Page, start_worker: Any
) -> None:
    with real_server() as server:
        database = registered(server)
        away = register(database.user, "away", server.server.superuser_url("missing"), by=database.user)
        start_worker("--queue", "backup")
        backup = backed_up(database)
        log_in(page, "root", PASSWORD)
        page.goto(f"/admin/jobs/backupjob/{backup.pk}/restore/?check=1")
        found = [f"review: {finding}" for finding in accessibility_violations(page)]
        change_options(page)
        found += [f"checked: {finding}" for finding in accessibility_violations(page)]
        page.goto("about:blank")  # so that the stream below is not the previous page's
        with page.expect_response(
            "**/api/events?**"
        ):  # A job that ends before the stream opens has no toast.
            page.goto("/admin/password_change/")
        enqueue_backup(away, {}, by=database.user)
        expect(page.get_by_role("alert").filter(has_text="away failed")).to_be_visible(timeout=90_000)
        assert_none(found + [f"with a toast: {finding}" for finding in accessibility_violations(page)])
