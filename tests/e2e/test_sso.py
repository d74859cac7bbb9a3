"""Single sign-on in Chromium, against a provider whose login page is on another origin than its issuer."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import Browser, Page, expect

from jobs.access import teams
from jobs.models import Membership
from pgbr.oidc import DISCOVERY_PATH
from tests.dashboard.accounts.sso.conftest import ADA, PASSWORD
from tests.dashboard.accounts.sso.provider import CLIENT_SECRET, Provider, serving
from tests.e2e.conftest import OpenPage, Site


@pytest.fixture
def provider() -> Iterator[Provider]:
    running = Provider()
    with serving(running) as running.url, serving(running) as other:
        endpoint = f"{other}/oauth2/authorize"
        running.edits[DISCOVERY_PATH] = lambda body: body.update(authorization_endpoint=endpoint)
        running.set_user("s-ada", **ADA, groups=["dba"])
        running.set_user("s-root", email="root@example.com", email_verified=True)
        yield running


@pytest.fixture
def site(provider: Provider, transactional_db: None, tmp_path: Path) -> Iterator[Site]:
    running = Site(
        tmp_path / "web.log",
        OIDC_ISSUER=provider.url,
        OIDC_CLIENT_ID="pgbr",
        OIDC_CLIENT_SECRET=CLIENT_SECRET,
        OIDC_NAME="Acme ID",
        OIDC_ALLOWED_DOMAINS="example.com",
        OIDC_GROUP_TEAMS="dba=Shop:operator",
    )
    yield running
    running.stop()


def authorize(page: Page, subject: str) -> None:
    page.get_by_placeholder("sub").fill(subject)
    page.get_by_role("button", name="Authorize", exact=True).click()


def log_in(page: Page, subject: str) -> None:
    page.goto("/admin/account/")
    page.get_by_role("link", name="Log in with Acme ID").click()
    authorize(page, subject)


def test_browser_sso_logs_in_links_accounts_and_rejects_replayed_or_foreign_tokens(
    open_page: OpenPage, chromium: Browser, site: Site, provider: Provider
) -> None:
    teams.create("Shop", by=User.objects.create_superuser("root", password=PASSWORD))
    page, callbacks = open_page(1280, "light"), list[str]()
    page.on("request", lambda sent: callbacks.append(sent.url) if "/sso/callback/" in sent.url else None)
    log_in(page, "s-ada")
    expect(page.get_by_text("Linked to ada@example.com at Acme ID")).to_be_visible()
    assert list(Membership.objects.values_list("member__username", "role")) == [("ada", "operator")]

    page = open_page(390, "dark")
    page.goto("/admin/account/")
    page.get_by_label("Username").fill("root")
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Log in").click()
    page.get_by_label("Your pgbr password").fill(PASSWORD)
    page.get_by_role("button", name="Link Acme ID").click()
    authorize(page, "s-root")
    expect(page.get_by_text("Linked to root@example.com at Acme ID")).to_be_visible()

    # `open_page` would fail the test for the refusals' status.
    with chromium.new_context(base_url=site.url) as context:
        page = context.new_page()
        page.goto(callbacks[0])
        expect(page.get_by_text("was already used")).to_be_visible()
        for claim, reason in (("iss", "comes from another issuer"), ("aud", "is meant for another client")):
            provider.token_claims = {claim: "https://other.invalid"}
            log_in(page, "s-ada")
            expect(page.get_by_text(reason)).to_be_visible()
        page.goto("/admin/")
        expect(page.get_by_role("heading", name="Log in")).to_be_visible()
