"""The form, the API, commands and configuration files decide alike about adding and editing a database."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client

from jobs.connections.conninfo import conninfo_for
from jobs.connections.metadata_database import PLACEHOLDER_URL, REGISTRATION_ID
from jobs.databases.registration import register
from jobs.models import Database
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import SHOP, Apply
from tests.dashboard.config.conftest import apply as apply
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call

pytestmark = pytest.mark.django_db

URL = "postgresql://app:secret@127.0.0.1:1/shop"
PAGES = "/admin/jobs/database"
Add = Callable[[str, str], bool]


@pytest.fixture
def browser(client: Client, superuser: User) -> Client:
    client.force_login(superuser)
    return client


@pytest.fixture(params=["form", "api", "command"])
def add(request: pytest.FixtureRequest, superuser: User, browser: Client, call: Call) -> Add:
    """A function that adds a database through one interface, and returns whether that was accepted."""

    def submit(name: str, url: str) -> bool:
        values = {"name": name, "url": url}
        if request.param == "form":
            return browser.post(f"{PAGES}/add/", values).status_code == 302
        if request.param == "api":
            return bool(client_for(superuser).post("/databases", values).status_code == 201)
        return call("add_database", name, "--url", "-", "--no-check", stdin=url).code == 0

    return submit


def test_adding_accepts_and_refuses_the_same_names_and_urls(add: Add) -> None:
    cases = [
        (" shop ", URL, True),
        ("shop", URL, False),
        ("a\x07b", URL, False),
        ("x" * 100, f"psql '{URL}'", True),
        ("x" * 101, URL, False),
        ("mysql", URL.replace("postgresql", "mysql"), False),
        ("tls", f"{URL}?sslmode=sometimes", False),
    ]
    assert [(name, url, add(name, url)) for name, url, _ in cases] == cases
    assert [row.name for row in Database.objects.all()] == ["shop", "x" * 100]


def test_adding_an_imported_name_sets_its_url_and_keeps_its_settings(add: Add, superuser: User) -> None:
    imported = Database.objects.create(user=superuser, name="shop", protected=True, max_parallel=2)
    assert add("shop", URL)
    row = Database.objects.get()
    assert (row.pk, row.protected, row.max_parallel) == (imported.pk, True, 2)
    assert conninfo_for(row).password == "secret"


def test_adding_leaves_another_users_imported_database_alone(add: Add, user: User) -> None:
    Database.objects.create(user=user, name="shop")
    assert add("shop", URL)
    assert Database.objects.get(user=user).sealed_url == ""


def test_the_metadata_database_gets_its_fixed_id(add: Add) -> None:
    assert add("own", PLACEHOLDER_URL)
    assert Database.objects.get().pk == REGISTRATION_ID


def test_the_form_edits_an_imported_database_without_a_url(browser: Client, superuser: User) -> None:
    row = Database.objects.create(user=superuser, name="shop")
    browser.post(f"{PAGES}/{row.pk}/change/", {"name": "shop", "protected": "on"})
    assert Database.objects.values_list("protected", "sealed_url").get() == (True, "")


def test_the_form_needs_the_url_again_for_a_new_tunnel(browser: Client, superuser: User) -> None:
    url = URL.replace(":secret", "")
    page = f"{PAGES}/{register(superuser, 'shop', url, by=superuser).pk}/change/"
    form = {"name": "shop", "ssh": "me@127.0.0.1:1", "ssh_host_key": "SHA256:" + "A" * 43}
    assert "or the whole URL" in browser.post(page, form).text
    assert browser.post(page, form | {"url": url}).status_code == 302
    assert Database.objects.get().ssh == form["ssh"]


@pytest.mark.parametrize("way", ["form", "api", "command", "file"])
def test_editing_accepts_and_refuses_the_same_limits(
    way: str, superuser: User, browser: Client, call: Call, apply: Apply, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = register(superuser, "shop", URL, by=superuser)
    monkeypatch.setenv("SHOP_URL", URL)
    edit: dict[str, Callable[[float], Any]] = {
        "form": lambda rate: browser.post(f"{PAGES}/{row.pk}/change/", {"name": "shop", "max_rate": rate}),
        "api": lambda rate: client_for(superuser).patch("/databases/shop", {"bandwidth_limit_mb": rate}),
        "command": lambda rate: call("edit_database", "shop", f"--bandwidth-limit={rate}"),
        "file": lambda rate: apply(f"{SHOP}bandwidth_limit_mb = {rate}\n"),
    }
    for rate, stored in [(0.009, None), (0.01, 10_000), (100_001, 10_000), (-1, 10_000), (2.5, 2_500_000)]:
        edit[way](rate)
        assert Database.objects.get().bandwidth_limit == stored, rate
