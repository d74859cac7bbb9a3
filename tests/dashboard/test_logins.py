"""Logging in: limits on failed attempts, the data recorded about them, and session lifetime."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Any

import pytest
from axes.models import AccessAttempt, AccessLog
from django.conf import settings
from django.contrib.auth import hashers
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.test import Client
from django.utils import timezone
from pytest_django import Settings

from dashboard.accounts import sessions, throttle
from dashboard.accounts.throttle import (
    MAX_ACCOUNT_ADDRESS_FAILURES,
    MAX_ACCOUNT_FAILURES,
    MAX_ADDRESS_FAILURES,
)
from jobs.models import ActivityEvent

pytestmark = pytest.mark.slow

PASSWORD = "correct horse battery"
PROXY = "10.0.0.1"


@pytest.fixture(autouse=True)
def behind_a_proxy(settings: Settings) -> None:
    settings.TRUSTED_PROXIES = [f"{PROXY}/32"]


def post_login(name: str, password: str, address: str, client: Client | None = None, **form: str) -> Any:
    """Post a login as the trusted proxy would forward it from `address`."""
    client = client or Client()
    return client.post(
        "/admin/login/", {"username": name, "password": password} | form, REMOTE_ADDR=PROXY,
        headers={"X-Forwarded-For": address},
    )  # fmt: skip


def guess(times: int, *, name: str = "ada", address: str = "203.0.113.9") -> list[int]:
    """Statuses of wrong passwords; `{}` in name and address is the number of the attempt."""
    return [
        post_login(name.format(number), f"wrong-{number}", address.format(number)).status_code
        for number in range(times)
    ]


def logs_in(name: str, address: str) -> bool:
    return bool(post_login(name, PASSWORD, address).status_code == 302)


# Limits ------------------------------------------------------------------------------------------


def test_failed_logins_lock_an_account_only_for_the_guessing_ip_address(user: User) -> None:
    statuses = guess(MAX_ACCOUNT_ADDRESS_FAILURES + 3)
    assert statuses == [200] * (MAX_ACCOUNT_ADDRESS_FAILURES - 1) + [429] * 4
    assert not logs_in("ada", "203.0.113.9")
    assert logs_in("ada", "198.51.100.7")


def test_ip_address_that_guesses_passwords_of_many_accounts_is_locked_out(user: User) -> None:
    statuses = guess(MAX_ADDRESS_FAILURES + 1, name="somebody-{}")
    assert statuses == [200] * (MAX_ADDRESS_FAILURES - 1) + [429] * 2
    assert not logs_in("ada", "203.0.113.9")
    assert logs_in("ada", "198.51.100.7")


def test_distributed_guessing_locks_an_account_except_from_its_known_ip_addresses(user: User) -> None:
    assert logs_in("ada", "198.51.100.7")
    statuses = guess(MAX_ACCOUNT_FAILURES + 1, address="203.0.113.{}")
    assert statuses == [200] * (MAX_ACCOUNT_FAILURES - 1) + [429] * 2
    assert not logs_in("ada", "192.0.2.1")
    assert logs_in("ada", "198.51.100.7"), "an address that the account has logged in from"
    assert post_login("eve", "wrong", "192.0.2.1").status_code == 200, "other accounts are not concerned"


def test_known_ip_address_has_the_same_failed_login_limit_as_others(user: User) -> None:
    assert logs_in("ada", "198.51.100.7")
    assert 429 in guess(MAX_ACCOUNT_ADDRESS_FAILURES, address="198.51.100.7")


def test_login_lockout_treats_an_ipv6_64_network_as_one_address(user: User) -> None:
    assert 429 in guess(MAX_ACCOUNT_ADDRESS_FAILURES, address="2001:db8:1:2::{}")
    assert not logs_in("ada", "2001:db8:1:2:ffff::1")
    assert logs_in("ada", "2001:db8:1:3::1")


def test_spoofed_x_forwarded_for_does_not_evade_the_login_lockout(user: User) -> None:
    for number in range(MAX_ACCOUNT_ADDRESS_FAILURES):
        post_login("ada", "wrong", f"198.51.100.{number}, 203.0.113.9")
    assert not logs_in("ada", "198.51.100.99, 203.0.113.9")
    for number in range(MAX_ACCOUNT_ADDRESS_FAILURES):
        Client().post(
            "/admin/login/", {"username": "eve", "password": "x"}, REMOTE_ADDR="192.0.2.66",
            headers={"X-Forwarded-For": f"198.51.100.{number}"},
        )  # fmt: skip
    assert AccessAttempt.objects.filter(ip_address="192.0.2.66").count() == 1


def test_changing_the_user_agent_does_not_evade_the_login_lockout(user: User) -> None:
    for number in range(MAX_ACCOUNT_ADDRESS_FAILURES):
        client = Client(headers={"User-Agent": f"browser {number}"})
        last = post_login("ada", "wrong", "203.0.113.9", client)
    assert last.status_code == 429


def test_login_lockout_expires_and_further_attempts_do_not_extend_it(user: User) -> None:
    guess(MAX_ACCOUNT_ADDRESS_FAILURES)
    lasts = timedelta(hours=settings.AXES_COOLOFF_TIME)
    AccessAttempt.objects.update(attempt_time=timezone.now() - lasts + timedelta(minutes=3))
    page = post_login("ada", "wrong", "203.0.113.9")
    assert "try again in 3 minutes" in page.content.decode()
    assert page.headers["Retry-After"] == "180"
    AccessAttempt.objects.update(attempt_time=timezone.now() - lasts - timedelta(seconds=1))
    assert logs_in("ada", "203.0.113.9")


def test_one_time_login_link_works_during_a_lockout(user: User) -> None:
    from dashboard.accounts.login_link import create_login_link

    guess(MAX_ACCOUNT_ADDRESS_FAILURES)
    page = Client().get(create_login_link(user).removeprefix(settings.BASE_URL), follow=True)
    assert "Choose a password" in page.content.decode()


# What is said and kept ---------------------------------------------------------------------------


def test_lockout_page_does_not_reveal_whether_the_account_exists(user: User) -> None:
    guess(MAX_ACCOUNT_ADDRESS_FAILURES)
    guess(MAX_ACCOUNT_ADDRESS_FAILURES, name="nobody", address="203.0.113.10")
    pages = [post_login("ada", "x", "203.0.113.9"), post_login("nobody", "x", "203.0.113.10")]
    texts = [re.sub(r"\d\d:\d\d|\d+ minutes?", "its end", page.content.decode()) for page in pages]
    assert [page.status_code for page in pages] == [429, 429]
    assert "lockout ends automatically" in texts[0]
    assert "ada" not in texts[0]
    assert texts[0] == texts[1]
    assert pages[0].headers["Content-Security-Policy"]


def test_login_lockout_is_recorded_once_in_the_audit_log_with_the_ip_address(user: User) -> None:
    guess(MAX_ACCOUNT_ADDRESS_FAILURES + 5)
    line = ActivityEvent.objects.get(action="lock out")
    assert (line.object_name, line.owner_id, line.address) == ("ada", user.pk, "203.0.113.9")


def test_failed_logins_never_store_or_log_a_password_even_if_typed_as_the_username(
    user: User, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG")
    secret = "hunter2-is-my-password"
    for number in range(MAX_ACCOUNT_ADDRESS_FAILURES + 1):
        post_login("ada", secret, "203.0.113.9")
        post_login(secret, f"wrong-{number}", "203.0.113.9")  # in the wrong field
    kept = [str(row) for row in AccessAttempt.objects.values()] + [str(ActivityEvent.objects.values())]
    assert len(kept) == 3
    assert not [row for row in kept if secret in row]
    assert secret not in caplog.text


def test_failed_login_has_the_same_hash_count_and_page_for_known_and_unknown_users(
    user: User, monkeypatch: pytest.MonkeyPatch, settings: Settings
) -> None:
    """Password hashing dominates the response time, so count hashes instead of measuring time."""
    User.objects.create_user("invited", password=None, is_staff=True)
    User.objects.create_user("gone", password=PASSWORD, is_staff=True, is_active=False)
    made: list[str] = []
    encode = hashers.MD5PasswordHasher.encode

    def counting(self: Any, password: str, salt: str) -> str:
        made.append(password)
        return encode(self, password, salt)

    monkeypatch.setattr(hashers.MD5PasswordHasher, "encode", counting)
    counts, pages = {}, {}
    for name in ("ada", "nobody", "invited", "gone"):
        made.clear()
        page = post_login(name, "wrong", "203.0.113.9").content.decode()
        pages[name] = re.sub(r'value="[^"]*"', "", page)
        counts[name] = len(made)
    assert set(counts.values()) == {1}
    assert len(set(pages.values())) == 1


def test_expired_sessions_and_old_login_records_are_purged(user: User) -> None:
    logs_in("ada", "203.0.113.9")
    assert sessions.purge_expired() == 0
    Session.objects.update(expire_date=timezone.now() - timedelta(seconds=1))
    AccessLog.objects.update(attempt_time=timezone.now() - timedelta(days=throttle.KNOWN_ADDRESS_DAYS + 1))
    assert sessions.purge_expired() == 2


# Sessions ----------------------------------------------------------------------------------------


def test_a_session_gets_a_new_key_at_login(user: User) -> None:
    client = Client()
    session = client.session
    session["planted"] = "x"
    session.save()
    planted = session.session_key
    post_login("ada", PASSWORD, "203.0.113.9", client)
    assert client.session.session_key != planted
    assert not Session.objects.filter(session_key=planted).exists()


def test_session_and_csrf_cookies_are_httponly_and_samesite_lax(user: User) -> None:
    client = Client()
    client.get("/admin/login/")
    post_login("ada", PASSWORD, "203.0.113.9", client)
    session, token = client.cookies[settings.SESSION_COOKIE_NAME], client.cookies[settings.CSRF_COOKIE_NAME]
    for cookie in (session, token):
        assert (cookie["httponly"], cookie["samesite"], cookie["path"]) == (True, "Lax", "/")
    assert session["max-age"] == 7 * 86400


def test_a_session_ends_a_week_after_its_login_however_busy_it_is(user: User) -> None:
    client = Client()
    post_login("ada", PASSWORD, "203.0.113.9", client)
    ends = Session.objects.get().expire_date
    client.get("/admin/")
    assert Session.objects.get().expire_date == ends
    Session.objects.update(expire_date=timezone.now() - timedelta(seconds=1))
    assert client.get("/admin/").status_code == 302


@pytest.mark.parametrize(
    "where", ["https://evil.test/", "//evil.test/", r"\\evil.test", "javascript:alert(1)", "https:evil.test"]
)
def test_login_next_parameter_cannot_redirect_to_another_site(user: User, where: str) -> None:
    answer = Client().post(
        "/admin/login/", {"username": "ada", "password": PASSWORD, "next": where}, REMOTE_ADDR="192.0.2.5"
    )
    assert answer.headers["Location"] == "/admin/"
    referred = Client()
    referred.force_login(user, backend="django.contrib.auth.backends.ModelBackend")
    assert referred.get(f"/admin/login/?next={where}").headers["Location"] == "/admin/"


def test_settings_enable_login_throttling_and_put_client_address_middleware_first() -> None:
    assert f"{throttle.__name__}.ThrottleHandler" == settings.AXES_HANDLER
    assert settings.MIDDLEWARE[0] == "dashboard.middleware.ClientAddressMiddleware"
