"""Every page, wide and narrow, light and dark, for every role: no complaint of the browser, no link that
leads to a refusal, and nothing sticks out."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from django.contrib.auth.models import User

from jobs.roles import Role, set_role
from tests.admin.conftest import Belongings
from tests.e2e.awkward import PASSWORD, fill, urls_of
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.walking import LOOKS, log_in, sticks_out, walk


@pytest.fixture
def full_instance(site: Site, tmp_path: Path) -> Belongings:
    return fill(tmp_path)


@pytest.mark.parametrize(("width", "scheme"), LOOKS)
def test_every_page(open_page: OpenPage, full_instance: Belongings, width: int, scheme: str) -> None:
    page = open_page(width, scheme)
    log_in(page, "root", PASSWORD)
    shots = os.environ.get("SCREENSHOTS")
    too_wide = {}
    for kind in walk(page, urls_of(full_instance).values()):
        if pixels := sticks_out(page):
            too_wide[kind] = pixels
        if shots:
            name = kind.strip("/").replace("/", "-")
            page.screenshot(path=f"{shots}/{name}-{scheme}-{width}.png", full_page=True)
    assert too_wide == {}


def test_what_is_listed_here_leads_where_it_says(open_page: OpenPage, full_instance: Belongings) -> None:
    page = open_page(1280, "light")
    log_in(page, "root", PASSWORD)
    for name, url in urls_of(full_instance).items():
        page.goto(url)
        assert page.url.endswith(url), f"{name}: led to {page.url}"


@pytest.mark.parametrize("role", [Role.ADMIN, Role.OPERATOR, Role.VIEWER], ids=lambda role: role.group)
def test_no_link_leads_further_than_the_role(
    open_page: OpenPage, full_instance: Belongings, role: Role
) -> None:
    owner = full_instance.user
    owner.is_superuser = False
    owner.save()
    set_role(owner, role)
    page = open_page(390, "light")
    log_in(page, "root", PASSWORD)
    seen = {kind: sticks_out(page) for kind in walk(page, ["/admin/"])}
    assert {kind: pixels for kind, pixels in seen.items() if pixels} == {}
    assert len(seen) > 25, sorted(seen)


def test_an_empty_instance(open_page: OpenPage, site: Site) -> None:
    User.objects.create_superuser("root", password=PASSWORD)
    page = open_page(390, "dark")
    log_in(page, "root", PASSWORD)
    seen = {kind: sticks_out(page) for kind in walk(page, ["/admin/"])}
    assert {kind: pixels for kind, pixels in seen.items() if pixels} == {}
