"""The second factor on every login path, its limits, and REQUIRE_2FA."""

from __future__ import annotations

import re
import subprocess
import sys
from dataclasses import dataclass
from datetime import timedelta
from io import StringIO
from types import SimpleNamespace
from typing import Any

import pytest
from allauth.account.utils import perform_login
from allauth.core.context import request_context
from cryptography.fernet import Fernet
from django.contrib import auth
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.core.exceptions import PermissionDenied
from django.core.management import CommandError, call_command
from django.test import Client
from django.urls import get_resolver, reverse
from django.utils import timezone
from pytest_django.fixtures import Settings

from dashboard.accounts import login, second_factor, sessions
from dashboard.accounts.login_link import create_login_link
from dashboard.health.doctor.keys import check_keys
from dashboard.pages.activity.entries import describe_event
from jobs.access import teams, tokens
from jobs.access.secrets import reencrypt_all
from jobs.models import ActivityEvent, Database, SecondFactor
from tests.abuse.addresses import UNUSED_UUID, patterns
from tests.at_once import at_once
from tests.dashboard.accounts.authenticator import code_for
from tests.workers import CHECKOUT, process_environment

pytestmark = pytest.mark.django_db

PASSWORD, NEW_PASSWORD = "correct horse battery", "a different long phrase"
LOGIN, CODE, SETUP = "/admin/login/", "/admin/login/code/", "/admin/account/2fa/"
NOW = 1_800_000_000
WRONG = "12345"  # Too short to match by chance.


@pytest.fixture(autouse=True)
def frozen_codes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(second_factor, "time", SimpleNamespace(time=lambda: NOW))


@dataclass
class Device:
    key: str
    recovery: list[str]
    client: Client

    def code(self, steps: int = 0) -> str:
        return code_for(self.key, steps=steps, now=NOW)


def element(response: Any, element_id: str) -> str:
    return re.findall(f'id="{element_id}"[^>]*>([^<]*)', response.content.decode())[0]


def with_password(**form: str) -> Client:
    client = Client()
    assert client.post(LOGIN, {"username": "ada", "password": PASSWORD} | form).status_code == 302
    return client


def enroll(client: Client) -> Device:
    """Set up an app with the previous code, which leaves the current and the next one unused."""
    key = element(client.get(SETUP), "totp-key")
    page = client.post(SETUP, {"code": code_for(key, steps=-1, now=NOW)})
    return Device(key, element(page, "recovery-codes").split(), client)


def is_logged_in(client: Client) -> bool:
    return client.get("/admin/account/").status_code == 200


def submit(client: Client, code: str) -> str:
    return client.post(CODE, {"code": code}, follow=True).content.decode()


def activity() -> list[str]:
    events = ActivityEvent.objects.order_by("id")
    return [describe_event(each.action, each.object_type, each.object_name, each.username) for each in events]


@pytest.fixture
def device(user: User) -> Device:
    return enroll(with_password())


def test_totp_test_helper_matches_the_rfc_6238_vector() -> None:
    assert code_for("GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ", now=1111111109) == "081804"


def test_2fa_setup_needs_a_correct_code_and_ends_other_sessions(user: User) -> None:
    here, elsewhere, copied = with_password(), with_password(), Client()
    copied.cookies["pgbr_session"] = here.cookies["pgbr_session"].value
    key = element(here.get(SETUP), "totp-key")
    refused = here.post(SETUP, {"code": WRONG})
    assert b"Incorrect code" in refused.content
    assert element(refused, "totp-key") == key
    assert not SecondFactor.objects.exists()
    assert key.replace(" ", "") not in str([row.get_decoded() for row in Session.objects.all()])

    device = enroll(here)
    assert len(set(device.recovery)) == 10
    assert (is_logged_in(here), is_logged_in(elsewhere), is_logged_in(copied)) == (True, False, False)
    assert activity() == ["ada turned on two-factor authentication for the user ada"]
    visible = here.get(SETUP).content.decode() + str(list(SecondFactor.objects.values()))
    assert not [each for each in (key, key.replace(" ", ""), *device.recovery) if each in visible]


def test_2fa_setup_needs_a_recent_login(user: User) -> None:
    client = with_password()
    key = element(client.get(SETUP), "totp-key")
    session = client.session
    session[sessions.LOGIN_INFO_KEY] = {"at": (timezone.now() - timedelta(minutes=16)).isoformat()}
    session.save()
    assert b"Log in again" in client.post(SETUP, {"code": code_for(key, now=NOW)}).content
    assert not SecondFactor.objects.exists()
    again = client.post("/admin/logout/", {"next": SETUP}, follow=True)
    assert again.redirect_chain[-1][0] == f"{LOGIN}?next={SETUP}"


def test_correct_password_grants_no_access_until_the_2fa_code_is_entered(device: Device, user: User) -> None:
    before = User.objects.get().last_login
    client = with_password(next="/admin/settings/")
    assert "Incorrect code" in submit(client, WRONG)
    assert not is_logged_in(client)
    assert client.get("/api/events").status_code == 401
    assert client.get(f"/api/backups/{UNUSED_UUID}/download").headers["Location"].startswith(LOGIN)
    assert User.objects.get().last_login == before

    pasted = f"\ufeff {device.code()[:3]} {device.code()[3:]}\r\n"
    assert client.post(CODE, {"code": pasted}).headers["Location"] == "/admin/settings/"
    assert is_logged_in(client)
    assert client.session.get_expiry_age() == 7 * 86400


def test_2fa_code_without_the_password_is_refused(device: Device) -> None:
    assert "Your login has expired" in submit(Client(), device.code())


@pytest.mark.parametrize("change", ["time", "password", "inactive"])
def test_login_awaiting_a_2fa_code_ends_on_timeout_password_change_or_deactivation(
    device: Device, user: User, change: str
) -> None:
    client = with_password()
    if change == "time":
        session = client.session
        session[login.PENDING_KEY]["until"] -= login.PENDING_SECONDS + 1
        session.save()
    else:
        User.objects.update(**({"password": "other"} if change == "password" else {"is_active": False}))
    assert "Your login has expired" in submit(client, device.code())


@pytest.mark.parametrize(("steps", "accepted"), [(-1, False), (0, True), (1, True), (2, False)])
def test_totp_allows_one_step_of_drift_and_rejects_the_code_used_for_setup(
    device: Device, steps: int, accepted: bool
) -> None:
    client = with_password()
    submit(client, device.code(steps))
    assert is_logged_in(client) == accepted


def test_malformed_2fa_input_is_reported_as_an_incorrect_code(device: Device) -> None:
    client = with_password()
    for code in ("", "\0", "é\u0663", "9" * 5000, "<b>x</b>"):
        assert "Incorrect code" in submit(client, code)


def test_a_recovery_code_works_once(device: Device) -> None:
    assert "have 9 left" in submit(with_password(), f" {device.recovery[3].upper()}\n")
    assert "only once" in submit(with_password(), device.recovery[3])
    assert activity()[-1] == "ada used a recovery code of the user ada"


def test_authenticator_code_still_works_after_all_recovery_codes_are_used(device: Device, user: User) -> None:
    assert [second_factor.verify(user, code) for code in device.recovery] == list(range(9, -1, -1))
    with pytest.raises(second_factor.CodeRejected):
        second_factor.verify(user, "")
    assert second_factor.verify(user, device.code()) is None


@pytest.mark.django_db(transaction=True)
def test_concurrent_2fa_attempts_accept_a_code_once_and_respect_the_failure_limit(
    device: Device, user: User
) -> None:
    def outcomes(count: int, code: str) -> list[str]:
        def attempt() -> str:
            try:
                second_factor.verify(user, code)
            except second_factor.CodeRejected as error:
                return type(error).__name__
            return "accepted"

        return at_once(count, attempt)

    assert outcomes(4, device.recovery[0]).count("accepted") == 1
    assert outcomes(4, device.code()).count("accepted") == 1
    assert outcomes(14, WRONG).count("CodesLocked") == 5
    assert SecondFactor.objects.get().failures == 10


def test_2fa_lockout_survives_a_new_login_and_doubles_in_length(device: Device) -> None:
    for minutes in (15, 30):
        SecondFactor.objects.update(locked_until=timezone.now())
        client = with_password()
        for _ in range(10):
            submit(client, WRONG)
        locked = with_password().post(CODE, {"code": device.code()}, REMOTE_ADDR="192.0.2.9")
        assert locked.status_code == 429
        assert f"Try again in {minutes} minutes" in locked.content.decode()
    assert activity()[-1] == "Authenticator codes for ada were blocked after too many incorrect ones"
    submit(client, device.recovery[0])
    assert is_logged_in(client)
    assert SecondFactor.objects.values_list("failures", "locked_until").get() == (0, None)


def test_login_link_does_not_reset_the_password_without_the_2fa_code(
    device: Device, settings: Settings
) -> None:
    settings.REQUIRE_2FA = True
    client, link = Client(), create_login_link(User.objects.get()).removeprefix(settings.BASE_URL)
    address = client.get(link).headers["Location"]
    assert b'name="code"' in client.get(address).content
    form = {"new_password1": NEW_PASSWORD, "new_password2": NEW_PASSWORD}
    assert b"Incorrect code" in client.post(address, form).content
    assert (is_logged_in(client), is_logged_in(device.client)) == (False, True)
    assert User.objects.get().check_password(PASSWORD)

    client.post(address, form | {"new_password2": "a typo", "code": device.code()})  # This spares the code.
    client.post(address, form | {"code": device.code()})
    assert (is_logged_in(client), is_logged_in(device.client)) == (True, False)
    assert User.objects.get().check_password(NEW_PASSWORD)


def test_sso_login_of_a_passwordless_user_still_asks_for_the_2fa_code(device: Device, user: User) -> None:
    user.set_unusable_password()
    user.save()
    client = Client()
    request = client.get(LOGIN).wsgi_request
    with request_context(request):
        assert perform_login(request, user, redirect_url="https://example.com/").url == CODE
    request.session.save()
    client.cookies["pgbr_session"] = str(request.session.session_key)
    assert not is_logged_in(client)
    assert client.post(CODE, {"code": device.code()}).headers["Location"] == "/admin/"
    assert is_logged_in(client)


def test_direct_django_login_that_skips_the_second_factor_is_denied(device: Device, user: User) -> None:
    request = Client().get(LOGIN).wsgi_request
    with pytest.raises(PermissionDenied):
        auth.login(request, user, login.BACKEND)
    assert auth.SESSION_KEY not in request.session


def test_allauth_account_and_mfa_urls_are_not_exposed() -> None:
    names = {name for name, _ in patterns()} | set(map(str, get_resolver().namespace_dict))
    assert not [name for name in names if re.match("(admin:)?(account_|mfa|socialaccount_social)", name)]


def test_replacing_recovery_codes_and_disabling_2fa_need_a_valid_code(device: Device) -> None:
    client = device.client
    for action in ("replace_codes", "turn_off"):
        assert b"Incorrect code" in client.post(SETUP, {"action": action, "code": WRONG}).content
    page = client.post(SETUP, {"action": "replace_codes", "code": device.code()})
    assert b"Incorrect" in client.post(SETUP, {"action": "turn_off", "code": device.recovery[0]}).content
    client.post(SETUP, {"action": "turn_off", "code": element(page, "recovery-codes").split()[0]})
    assert is_logged_in(with_password())
    assert activity()[1] == "ada replaced the recovery codes of the user ada"
    assert activity()[-1] == "ada removed the second factor of the user ada"


def test_a_user_without_a_password_confirms_deleting_their_data_with_a_code(device: Device) -> None:
    url, client, ada = reverse("wipe-my-data"), device.client, User.objects.get(username="ada")
    ada.set_unusable_password()
    ada.save()
    session = client.session
    session[auth.HASH_SESSION_KEY] = ada.get_session_auth_hash()
    session.save()
    Database.objects.create(user=ada, name="shop")
    page = client.get(url).content
    assert (b'name="code"' in page, b'name="password"' in page) == (True, False)
    for word, code in (("ada", WRONG), ("ada", ""), ("eve", device.code())):
        assert client.post(url, {"word": word, "code": code}).status_code == 400
    assert SecondFactor.objects.get().failures > 0
    assert Database.objects.exists()
    assert client.post(url, {"word": "ada", "code": device.code()}).status_code == 302
    assert not Database.objects.exists()

    SecondFactor.objects.all().delete()
    Database.objects.create(user=ada, name="shop")
    page = client.get(url).content
    assert (SETUP.encode() in page, b'name="word"' in page) == (True, False)
    assert client.post(url, {"word": "ada", "code": device.code(1), "password": ""}).status_code == 400
    assert Database.objects.exists()


def test_2fa_login_fails_with_advice_without_the_master_key_and_works_after_rotation(
    device: Device, settings: Settings
) -> None:
    old, new = settings.ENCRYPTION_KEYS, [Fernet.generate_key().decode()]
    settings.ENCRYPTION_KEYS = new
    client = with_password()
    assert b"user reset-2fa --user ada</code>" in client.get(CODE).content
    assert "user reset-2fa --user ada" in submit(client, device.code())
    assert not is_logged_in(client)
    assert b"Cannot be decrypted" in device.client.get(SETUP).content
    assert "the authenticator secret of user 'ada'" in next(check_keys()).detail

    settings.ENCRYPTION_KEYS = new + old
    reencrypt_all()
    settings.ENCRYPTION_KEYS = new
    for code in (device.code(), device.recovery[0]):
        client = with_password()
        submit(client, code)
        assert is_logged_in(client)


def test_reset_2fa_command_removes_the_second_factor_and_ends_sessions(device: Device) -> None:
    def reset(name: str) -> str:
        call_command("reset_2fa", "--user", name, stdout=(output := StringIO()))
        return output.getvalue()

    with pytest.raises(CommandError, match=r"no user 'bob'\. Users with a second factor: ada"):
        reset("bob")
    assert "Removed the second factor of ada" in reset("ada")
    assert (is_logged_in(device.client), is_logged_in(with_password())) == (False, True)
    assert activity()[-1] == "A pgbr command removed the second factor of the user ada"
    assert "Nothing was changed" in reset("ada")


def test_require_2fa_confines_an_existing_session_to_the_setup_page(
    superuser: User, settings: Settings
) -> None:
    client = with_password(username="root")
    settings.REQUIRE_2FA = True
    for name, pattern in patterns():
        if name in ("2fa", "admin:logout", "health", "ready") or pattern.pattern.regex.groups:
            continue
        for method in ("GET", "POST"):
            answer = client.generic(method, reverse(name))
            assert answer.status_code in (401, 405) or answer.headers["Location"] == SETUP, name
    download = client.get(f"/api/backups/{UNUSED_UUID}/download", follow=True)
    assert download.redirect_chain[-1][0] == SETUP
    assert b"requires two-factor authentication" in download.content
    assert b"live.js" not in download.content

    device = enroll(client)
    assert is_logged_in(client)
    removed = client.post(SETUP, {"action": "turn_off", "code": device.code()})
    assert (removed.headers["Location"], is_logged_in(client)) == (SETUP, False)


def test_require_2fa_redirects_to_setup_after_a_password_or_link_login(
    user: User, settings: Settings
) -> None:
    settings.REQUIRE_2FA = True
    client = with_password()
    assert client.get("/admin/").headers["Location"] == SETUP
    address = client.get(create_login_link(User.objects.get()).removeprefix(settings.BASE_URL))["Location"]
    page = client.post(address, {"new_password1": NEW_PASSWORD, "new_password2": NEW_PASSWORD}, follow=True)
    assert page.redirect_chain[-1][0] == SETUP
    client.post("/admin/logout/")
    assert client.get(SETUP).headers["Location"].startswith(LOGIN)


def test_require_2fa_logs_out_an_enrolled_users_session_that_never_entered_a_code(
    device: Device, settings: Settings
) -> None:
    settings.REQUIRE_2FA = True
    session = device.client.session
    del session[login.VERIFIED_KEY]
    session.save()
    assert device.client.get("/admin/", follow=True).redirect_chain[-1][0] == LOGIN


def test_api_tokens_work_without_a_code_when_2fa_is_required(user: User, settings: Settings) -> None:
    settings.REQUIRE_2FA = True
    call_command("create_token", "deploy", "--user", "ada", stdout=(output := StringIO()), stderr=StringIO())
    headers = {
        "Authorization": f"Bearer {re.findall(tokens.PREFIX + r'[^ ]+', output.getvalue())[0].strip()}"
    }
    for client in (Client(), with_password()):
        assert client.get("/api/v1/databases", headers=headers).status_code == 200


def test_workers_do_not_import_the_sso_and_qr_code_libraries() -> None:
    program = (
        "import sys, django; django.setup(); import dashboard.management.commands.runworker; "
        "print({'requests', 'jwt', 'oauthlib', 'qrcode'} & set(sys.modules))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=CHECKOUT,
        env=process_environment() | {"DJANGO_SETTINGS_MODULE": "pgbr.settings"},
        capture_output=True,
        text=True,
    )
    assert done.stdout == "set()\n", done.stderr


def test_second_factor_belongs_to_the_team_member_not_the_team_account(
    user: User, superuser: User, settings: Settings
) -> None:
    team = teams.create("ops", by=superuser)
    teams.set_member(team, user, "viewer", by=superuser)
    client = with_password()
    assert client.get("/admin/").wsgi_request.user.pk == team.account_id
    settings.REQUIRE_2FA = True
    assert client.get("/api/events", {"_account": team.account_id}).status_code == 401
    enroll(client)
    assert SecondFactor.objects.get().user == user
    assert client.get("/admin/").wsgi_request.user.pk == team.account_id
