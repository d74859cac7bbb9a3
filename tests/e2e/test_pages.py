"""Every page, wide and narrow, light and dark, for every role: no browser errors, no links to
forbidden pages, and no horizontal overflow."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from django.contrib.auth.models import User

from jobs.roles import Role, set_role
from tests.admin.conftest import Belongings
from tests.e2e.awkward import PASSWORD, fill, urls_of
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.walking import LOOKS, horizontal_overflow, log_in, walk


@pytest.fixture
def full_instance(site: Site, tmp_path: Path) -> Belongings:
    return fill(tmp_path)


@pytest.mark.parametrize(("width", "scheme"), LOOKS)
def test_every_page_loads_without_browser_errors_or_horizontal_overflow(
    open_page: OpenPage, full_instance: Belongings, width: int, scheme: str
) -> None:
    page = open_page(width, scheme)
    log_in(page, "root", PASSWORD)
    shots = os.environ.get("SCREENSHOTS")
    too_wide = {}
    for kind in walk(page, urls_of(full_instance).values()):
        if pixels := horizontal_overflow(page):
            too_wide[kind] = pixels
        if shots:
            name = kind.strip("/").replace("/", "-")
            page.screenshot(path=f"{shots}/{name}-{scheme}-{width}.png", full_page=True)
    assert too_wide == {}


def test_start_urls_of_the_page_crawl_load_without_redirecting(
    open_page: OpenPage, full_instance: Belongings
) -> None:
    page = open_page(1280, "light")
    log_in(page, "root", PASSWORD)
    for name, url in urls_of(full_instance).items():
        page.goto(url)
        assert page.url.endswith(url), f"{name}: led to {page.url}"


@pytest.mark.parametrize("role", [Role.ADMIN, Role.OPERATOR, Role.VIEWER], ids=lambda role: role.group)
def test_no_page_links_to_a_page_that_the_users_role_cannot_open(
    open_page: OpenPage, full_instance: Belongings, role: Role
) -> None:
    owner = full_instance.user
    owner.is_superuser = False
    owner.save()
    set_role(owner, role)
    page = open_page(390, "light")
    log_in(page, "root", PASSWORD)
    seen = {kind: horizontal_overflow(page) for kind in walk(page, ["/admin/"])}
    assert {kind: pixels for kind, pixels in seen.items() if pixels} == {}
    assert len(seen) > 25, sorted(seen)


def test_pages_of_an_empty_instance_load_without_errors_or_horizontal_overflow(
    open_page: OpenPage, site: Site
) -> None:
    User.objects.create_superuser("root", password=PASSWORD)
    page = open_page(390, "dark")
    log_in(page, "root", PASSWORD)
    seen = {kind: horizontal_overflow(page) for kind in walk(page, ["/admin/"])}
    assert {kind: pixels for kind, pixels in seen.items() if pixels} == {}
