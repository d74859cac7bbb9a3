"""The authorization code flow against a local provider, and each answer that must be refused."""

from __future__ import annotations

import subprocess
import sys
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from allauth.socialaccount.models import SocialAccount, SocialToken
from cryptography.hazmat.primitives.asymmetric import rsa
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.test import Client

from dashboard.health.doctor.sso import check_sso
from dashboard.middleware import CONTENT_SECURITY_POLICY
from jobs.models import ActivityEvent
from jobs.runtime.finding import Level
from pgbr.oidc import DISCOVERY_PATH, TeamRule
from tests.dashboard.accounts.sso.conftest import PASSWORD, Sso
from tests.dashboard.accounts.sso.provider import CLIENT_SECRET, serving
from tests.workers import CHECKOUT, process_environment


def query_of(url: str) -> dict[str, str]:
    return dict(parse_qsl(urlsplit(url).query))


@pytest.mark.parametrize(
    ("wanted", "reached"), [("/admin/account/", "/admin/account/"), ("https://other.invalid/", "/admin/")]
)
def test_sso_login_redirects_to_the_next_url_only_if_it_is_local(sso: Sso, wanted: str, reached: str) -> None:
    answer = sso.client.get(sso.callback_url(start=f"/sso/login/?next={wanted}"))
    assert (answer.headers["Location"], str(sso.user)) == (reached, "ada")
    assert sso.client.get(reached).status_code == 200
    assert sso.client.session.get_expiry_age() > 86400


def test_sso_authorization_request_uses_base_url_and_ignores_visitor_parameters(sso: Sso) -> None:
    sso.settings.BASE_URL = "https://pgbr.example.com"
    endpoint = f"{sso.provider.url}/oauth2/authorize?p=staff"
    sso.provider.edits[DISCOVERY_PATH] = lambda body: body.update(authorization_endpoint=endpoint)
    query = query_of(sso.client.get("/sso/login/?scope=more&auth_params=a=b").headers["Location"])
    assert query["redirect_uri"] == "https://pgbr.example.com/sso/callback/"
    assert (query["p"], set(query["scope"].split())) == ("staff", {"openid", "profile", "email"})
    assert "a" not in query


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"iss": "https://other.invalid"}, "another issuer"),
        ({"aud": "other"}, "another client"),
        ({"aud": ["pgbr", "other"], "azp": "other"}, "another client"),
        ({"exp": 1000}, "has expired"),
        ({"iat": 2**33}, "not valid yet"),
        ({"nonce": "other"}, "another login"),
        ({"nonce": None}, "another login"),
        ({"sub": "other"}, "another subject"),
        ({"sub": ""}, "empty subject"),
        *(({name: None}, "lacks a required claim") for name in ("iss", "aud", "exp", "sub")),
        ({"sub": 7}, "malformed"),
        ({"exp": []}, "malformed"),
    ],
)
def test_wrong_id_token_is_refused(sso: Sso, claims: dict[str, Any], reason: str) -> None:
    sso.provider.token_claims = claims
    sso.assert_refused(sso.log_in(), reason)
    assert User.objects.count() == 1


def test_id_token_needs_the_providers_signature(sso: Sso) -> None:
    sso.provider.signing_key = rsa.generate_private_key(65537, 2048)
    sso.assert_refused(sso.log_in(), "not signed with one of the provider's keys")
    sso.provider.signing_key = "a-shared-key-" * 3
    for sso.provider.algorithm in ("none", "HS256"):
        sso.assert_refused(sso.log_in(), "public key algorithm")


def test_sso_token_response_without_an_id_token_is_refused(sso: Sso) -> None:
    sso.provider.edits["/oauth2/token"] = lambda body: body.pop("id_token")
    sso.assert_refused(sso.log_in(), "no ID token")


def test_replayed_sso_authorization_code_is_refused(sso: Sso) -> None:
    used = sso.callback_url()
    assert sso.client.get(used).status_code == 302
    assert sso.client.get(used).status_code == 403
    sso.client = Client()
    sso.assert_refused(sso.client.get(used), "already used")
    fresh = query_of(sso.callback_url())
    answer = sso.client.get("/sso/callback/", fresh | {"code": query_of(used)["code"]})
    sso.assert_refused(answer, "invalid_grant")


def test_sso_authorization_code_is_refused_in_another_browser_session(sso: Sso) -> None:
    theirs = sso.callback_url()
    sso.client = Client()
    own = query_of(sso.callback_url())
    sso.assert_refused(sso.client.get(theirs), "another browser")
    answer = sso.client.get("/sso/callback/", own | {"code": query_of(theirs)["code"]})
    sso.assert_refused(answer, "invalid_grant")


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ({"error": "access_denied"}, "cancelled"),
        ({"error": "Call 555"}, "refused the login. Try again"),
        ({}, "refused the login"),
        ({"code": "\0é"}, "invalid_grant"),
        ({"state": "\0"}, "expired"),
    ],
)
def test_sso_callback_with_an_error_or_invalid_code_or_state_is_refused(
    sso: Sso, query: dict[str, str], reason: str
) -> None:
    state = query_of(sso.client.get("/sso/login/").headers["Location"])["state"]
    sso.assert_refused(sso.client.get("/sso/callback/", {"state": state} | query), reason)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"issuer": "https://other.invalid"}, "must be the same"),
        ({"token_endpoint": "http://other.invalid/token"}, "no https:// URL for token_endpoint"),
        ({"authorization_endpoint": "javascript:alert(1)"}, "no https:// URL for authorization_endpoint"),
        ({"jwks_uri": None}, "no https:// URL for jwks_uri"),
    ],
)
def test_oidc_discovery_document_with_a_wrong_issuer_or_non_https_url_is_refused(
    sso: Sso, change: dict[str, Any], reason: str
) -> None:
    sso.provider.edits[DISCOVERY_PATH] = lambda body: body.update(change)
    sso.assert_refused(sso.client.get("/sso/login/"), reason, 503)


def test_sso_login_works_with_trailing_slash_issuer_secret_post_and_no_userinfo(sso: Sso) -> None:
    issuer = f"{sso.provider.url}/"
    sso.provider.token_claims = {"iss": issuer}
    sso.provider.edits[DISCOVERY_PATH] = lambda body: body.update(
        issuer=issuer, token_endpoint_auth_methods_supported=["client_secret_post"], userinfo_endpoint=None
    )
    sso.log_in()
    assert str(sso.user) == "ada"


def test_wrong_oidc_client_secret_error_names_the_setting_but_not_its_value(
    sso: Sso, caplog: pytest.LogCaptureFixture
) -> None:
    sso.configure(client_secret="mistyped-secret")
    answer = sso.log_in()
    sso.assert_refused(answer, "OIDC_CLIENT_SECRET")
    assert "mistyped-secret" not in answer.text + caplog.text + repr(sso.settings.OIDC)


def test_sso_login_neither_stores_nor_logs_tokens_or_the_client_secret(
    sso: Sso, caplog: pytest.LogCaptureFixture
) -> None:
    sso.log_in()
    sessions = [row.get_decoded() for row in Session.objects.all()]
    stored = f"{sessions}{list(SocialAccount.objects.values())}{list(ActivityEvent.objects.values())}"
    assert sso.user
    assert not SocialToken.objects.exists()
    assert not [secret for secret in (*sso.provider.issued, CLIENT_SECRET) if secret in stored + caplog.text]


def test_password_login_works_while_the_sso_provider_is_down(sso: Sso) -> None:
    started = sso.callback_url()
    sso.provider.is_down = True
    sso.assert_refused(sso.client.get(started), "HTTP 503", 503)
    sso.assert_refused(sso.client.get("/sso/login/"), "HTTP 503", 503)
    sso.provider.requests.clear()
    page = sso.client.get("/admin/login/")
    assert "Log in with SSO" in page.text
    assert page.headers["Content-Security-Policy"] == CONTENT_SECURITY_POLICY
    sso.client.post("/admin/login/", {"username": "root", "password": PASSWORD})
    assert (sso.user, sso.provider.requests) == (sso.root, [])


def test_sso_login_returns_503_when_the_provider_is_unreachable(sso: Sso) -> None:
    with serving(sso.provider) as url:
        sso.configure(issuer=url)
    sso.assert_refused(sso.client.get("/sso/login/"), "the connection failed", 503)


def test_sso_login_is_hidden_and_disabled_when_no_issuer_is_configured(sso: Sso) -> None:
    sso.configure(issuer="")
    assert "/sso/" not in sso.client.get("/admin/login/").text
    for path in ("/sso/login/", "/sso/callback/"):
        assert sso.client.get(path).headers["Location"] == "/admin/login/"


def test_doctor_reports_working_misconfigured_and_disabled_sso(sso: Sso) -> None:
    def findings() -> str:
        return "\n".join(f"{Level(each.level).name.lower()}: {each.detail}" for each in check_sso())

    sso.log_in()
    assert findings() == (
        f"ok: {sso.provider.url} answers. The redirect URL is http://127.0.0.1:8000/sso/callback/. "
        "Sign-up is open to the allowed domains and groups."
    )
    sso.configure(issuer=f"{sso.provider.url}/typo", teams=(TeamRule("dba", "Shop", "admin"),))
    sso.settings.ALLOWED_HOSTS = ["pgbr.example.com"]
    for expected in ("HTTP 404", "not in ALLOWED_HOSTS", "'Shop', which does not exist", "such as ada"):
        assert expected in findings()
    sso.configure(issuer="")
    assert findings().startswith("warning: It is off")
    sso.configure(client_id="")
    assert not findings()


@pytest.mark.slow
def test_loading_urls_and_sso_template_tags_does_not_import_jwt_or_requests(db: None) -> None:
    code = (
        "import django, sys; django.setup(); import pgbr.urls, dashboard.templatetags.sso; "
        "print({'jwt', 'requests'} & sys.modules.keys())"
    )
    environment = process_environment(DJANGO_SETTINGS_MODULE="pgbr.settings")
    output = subprocess.check_output([sys.executable, "-c", code], cwd=CHECKOUT, env=environment, text=True)
    assert output == "set()\n"
