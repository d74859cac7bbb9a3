"""Sessions that should be over, cookies that should not count, and passwords that are guessed at sideways."""

from __future__ import annotations

import re
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.test import Client
from pytest_django import Settings

from dashboard.accounts.login_link import create_login_link
from dashboard.accounts.throttle import MAX_ACCOUNT_ADDRESS_FAILURES, MAX_ADDRESS_FAILURES
from dashboard.events import middleware
from jobs.models import ActivityEvent
from jobs.roles import Role, set_role
from tests.admin.conftest import Belongings, browser

pytestmark = pytest.mark.slow

OLD, NEW = "correct horse battery", "another long passphrase"
DOORS = ("/admin/", "/admin/jobs/database/", "/live/now/", "/api/uploads", "/api/events")


def is_out(client: Client, path: str = "/admin/") -> bool:
    answer = client.get(path)
    return answer.status_code == 401 or "/admin/login/" in answer.headers.get("Location", "")


def login(name: str, password: str, client: Client | None = None, headers: Any = None) -> Any:
    form = {"username": name, "password": password}
    return (client or Client()).post("/admin/login/", form, headers=headers)


def test_a_session_that_was_planted_is_not_logged_in(user: User) -> None:
    """Session fixation: neither a key of the attacker's choice nor one that was theirs before counts."""
    chosen = Client()
    chosen.cookies["pgbr_session"] = "a" * 32
    login("ada", OLD, chosen)
    assert chosen.cookies["pgbr_session"].value != "a" * 32
    attacker = Client()
    attacker.cookies["pgbr_session"] = "a" * 32
    assert is_out(attacker)


def test_a_stolen_cookie_is_over_with_the_logout(ada: Belongings) -> None:
    thief = Client()
    thief.cookies["pgbr_session"] = ada.client.cookies["pgbr_session"].value
    assert not is_out(thief)
    ada.client.post("/admin/logout/")
    assert [path for path in DOORS if not is_out(thief, path)] == []
    assert not Session.objects.exists()


@pytest.mark.parametrize("how", ["password", "link", "inactive", "deleted", "staff"])
def test_whatever_ends_an_account_ends_its_sessions(
    ada: Belongings, root: Client, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And its open streams: every process is told to ask again who it is that listens."""
    told: list[int] = []
    monkeypatch.setattr(middleware, "reconnect_streams", lambda account: told.append(account.pk))
    other, account = browser(ada.user), ada.user.pk
    if how == "password":
        form = {"old_password": OLD, "new_password1": NEW, "new_password2": NEW}
        assert ada.client.post("/admin/password_change/", form).status_code == 302
    elif how == "link":
        page = Client()
        form = {"new_password1": NEW, "new_password2": NEW}
        address = page.get(re.sub("^https?://[^/]+", "", create_login_link(ada.user))).headers["Location"]
        assert page.post(address, form).headers["Location"] == "/admin/"
    elif how == "inactive":
        form = {"username": "ada", "email": "", "role": "admin"}
        assert root.post(f"/admin/auth/user/{account}/change/", form).status_code == 302
    else:
        column = {"deleted": "is_active", "staff": "is_staff"}[how]
        setattr(ada.user, column, False)
        ada.user.save()
    doors = [path for path in DOORS if path != "/api/events" or how != "staff"]
    assert [path for path in doors if not is_out(other, path)] == []
    assert account in told


def test_a_role_that_is_taken_away_ends_what_it_allowed(ada: Belongings) -> None:
    other = browser(ada.user)
    set_role(ada.user, Role.VIEWER)
    assert other.post(f"/admin/jobs/backupjob/{ada.backup.pk}/pin/").status_code == 403
    assert other.get(f"/api/backups/{ada.backup.pk}/download").status_code == 403
    assert other.post("/api/uploads", b"x", content_type="application/octet-stream").status_code == 403
    assert not is_out(other)


def test_one_password_on_many_accounts_is_a_guess_too(user: User) -> None:
    """From a crowd of names, whatever the headers say of the address: there is no proxy here."""
    for number in range(MAX_ADDRESS_FAILURES):
        forged = {"X-Forwarded-For": f"10.1.{number}.1", "Forwarded": "for=10.0.0.1"}
        login(f"somebody{number}", OLD, headers=forged)
    answer = login("ada", OLD, headers={"X-Forwarded-For": "198.51.100.1", "X-Real-IP": "198.51.100.1"})
    assert answer.status_code == 429


@pytest.mark.parametrize("name", ["ADA", "Ada", " ada", "ada ", "ada\0", "\uff41da", "\u0430da"])
def test_another_spelling_of_a_name_is_no_fresh_start(user: User, name: str) -> None:
    """Locked is locked: a name that is written otherwise is another name, or as locked as the account."""
    for number in range(MAX_ACCOUNT_ADDRESS_FAILURES):
        login("ada", f"wrong-{number}")
    assert login(name, OLD).status_code in (200, 429)
    assert not Session.objects.exists()


def test_the_page_that_asks_again_is_no_way_to_guess(ada: Belongings) -> None:
    """Whoever sits at somebody's browser may try a password at the wipe and at the change of it."""
    for number in range(MAX_ACCOUNT_ADDRESS_FAILURES + 1):
        ada.client.post("/admin/wipe/", {"word": "ada", "password": f"wrong-{number}"})
    ada.client.post("/admin/wipe/", {"word": "ada", "password": OLD})
    form = {"old_password": OLD, "new_password1": NEW, "new_password2": NEW}
    ada.client.post("/admin/password_change/", form)
    ada.user.refresh_from_db()
    assert ada.user.check_password(OLD)
    assert ada.user.database_set.exists()


def test_a_link_is_of_one_account_and_works_once(ada: Belongings, eve: Belongings) -> None:
    theirs = re.sub("^https?://[^/]+", "", create_login_link(eve.user))
    mine = re.sub("^https?://[^/]+", "", create_login_link(ada.user))
    _, _, of_ada, token, _ = mine.split("/")
    _, _, of_eve, _, _ = theirs.split("/")
    forged = (f"{of_eve}/{token}", f"{of_ada}/{token[:-1]}x", f"{of_ada}/set-password")
    for path in (f"/login/{each}/" for each in forged):
        page = Client().get(path, follow=True).content.decode()
        assert 'name="new_password1"' not in page, path
    used = Client()
    address = used.get(mine).headers["Location"]
    used.post(address, {"new_password1": NEW, "new_password2": NEW})
    assert 'name="new_password1"' not in Client().get(mine, follow=True).content.decode()


def test_cookies_of_another_kind_of_site_are_not_set(user: User, settings: Settings) -> None:
    client = Client()
    login("ada", OLD, client)
    client.get("/admin/account/")
    for name, cookie in client.cookies.items():
        assert cookie["httponly"] or name == "pgbr_zone", name
        assert cookie["samesite"] in ("Lax", "Strict"), name
        assert not cookie["domain"], name


def test_the_activity_tells_of_logins_without_what_was_typed(user: User) -> None:
    for name, password in (("ada", "typed-by-mistake"), ("typed-by-mistake", OLD)):
        for number in range(MAX_ACCOUNT_ADDRESS_FAILURES):
            login(name, f"{password}{number}")
    kept = str(list(ActivityEvent.objects.values()))
    assert "typed-by-mistake" not in kept
