"""Encryption, authentication and time limits of email, judged by what an SMTP server received."""

from __future__ import annotations

import ssl
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from pytest_django.fixtures import Settings

from dashboard.health.doctor.run import run_checks
from jobs.access.secrets import encrypt
from jobs.notifications import channel_settings
from jobs.runtime.finding import Finding, Level
from pgbr import env
from pgbr.util.http import RequestFailed, RequestTimeout
from tests.jobs.notifications.conftest import MakeTarget
from tests.jobs.notifications.mailsink import MailSink

pytestmark = pytest.mark.django_db(transaction=True)

Send = Callable[[str], None]


@pytest.fixture
def server() -> Iterator[MailSink]:
    with MailSink() as started:
        yield started


@pytest.fixture
def send(
    server: MailSink, settings: Settings, monkeypatch: pytest.MonkeyPatch, make_target: MakeTarget, user: User
) -> Send:
    """Return a function that sends a test message, given the part of EMAIL_URL before the host."""
    target = make_target(channel="email", sealed_address=encrypt("ops@example.com"))

    def run(start: str) -> None:
        monkeypatch.setenv("EMAIL_URL", f"{start}127.0.0.1:{server.port}")
        settings.SMTP_SERVER = env.smtp_server()
        channel_settings.send_test(target, by=user)

    return run


def email_findings() -> list[Finding]:
    return [finding for finding in run_checks() if finding.title == "email"]


def test_insecure_scheme_uses_starttls_even_with_an_unverifiable_certificate(
    server: MailSink, send: Send, tls: ssl.SSLContext
) -> None:
    server.tls = tls
    send("smtp+insecure://ann:secret@")
    assert (server.logins, len(server.mails)) == ([("ann", "secret")], 1)
    assert server.clear_text.endswith(b"STARTTLS\r\n")


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion:DeprecationWarning")
def test_server_with_only_an_old_tls_version_still_gets_email(
    server: MailSink, send: Send, tls: ssl.SSLContext
) -> None:
    tls.set_ciphers("DEFAULT:@SECLEVEL=0")
    tls.minimum_version = tls.maximum_version = ssl.TLSVersion.TLSv1
    server.tls = tls
    send("smtp+insecure://ann:secret@")
    assert len(server.mails) == 1
    assert server.clear_text.endswith(b"STARTTLS\r\n")


@pytest.mark.parametrize("replies", [{"STARTTLS": "454 not now"}, {}], ids=["refused", "failed handshake"])
def test_failed_starttls_never_falls_back_to_clear_text(
    server: MailSink, send: Send, replies: dict[str, str]
) -> None:
    server.tls, server.replies = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), replies  # It has no certificate.
    with pytest.raises(RequestFailed, match="STARTTLS failed"):
        send("smtp+insecure://ann:secret@")
    assert (server.logins, server.mails) == ([], [])


@pytest.mark.parametrize("offers_starttls", [False, True], ids=["no STARTTLS", "unknown certificate"])
def test_password_needs_verified_tls_and_the_error_names_the_way_to_send_it_anyway(
    server: MailSink, send: Send, tls: ssl.SSLContext, offers_starttls: bool
) -> None:
    server.tls = tls if offers_starttls else None
    with pytest.raises(RequestFailed, match=r"the password was not sent.*smtp\+insecure://"):
        send("smtp://ann:secret@")
    assert (server.logins, server.mails) == ([], [])
    assert b"AUTH" not in server.clear_text
    send("smtp+insecure://ann:secret@")
    assert (server.logins, len(server.mails)) == ([("ann", "secret")], 1)


def test_starttls_is_not_tried_without_a_password(server: MailSink, send: Send) -> None:
    server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    send("smtp://")
    assert len(server.mails) == 1
    assert email_findings() == []


@pytest.mark.parametrize("scheme", ["smtp", "smtp+tls", "smtp+ssl"])
def test_smtp_tls_and_ssl_url_schemes_verify_the_server_certificate(
    server: MailSink, send: Send, tls: ssl.SSLContext, scheme: str, tmp_path: Path
) -> None:
    server.tls, server.implicit_tls = tls, scheme == "smtp+ssl"
    with pytest.raises(RequestFailed, match="certificate verify failed"):
        send(f"{scheme}://ann:secret@")
    assert server.logins == []
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        send(f"{scheme}://ann:secret@")
    assert (server.logins, len(server.mails)) == ([("ann", "secret")], 1)


def test_doctor_recommends_required_tls_for_smtp_and_its_advice_works(
    server: MailSink, send: Send, tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    server.tls = tls
    send("smtp+insecure://ann:secret@")
    (finding,) = email_findings()
    assert finding.level is Level.WARNING
    assert all(word in finding.remedy for word in ("smtp+tls://", f":{server.port}", "SSL_CERT_FILE"))
    assert "secret" not in str(finding)

    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    send("smtp+tls://ann:secret@")
    assert (len(server.mails), email_findings()) == (2, [])


@pytest.mark.parametrize("mechanisms", ["PLAIN", "LOGIN", "CRAM-MD5 PLAIN"])
def test_non_ascii_smtp_credentials_are_sent_as_utf8(
    server: MailSink, send: Send, tls: ssl.SSLContext, mechanisms: str
) -> None:
    server.tls, server.mechanisms = tls, mechanisms
    send("smtp+insecure://jörg:pä%E2%82%AC@")
    assert (server.logins, len(server.mails)) == ([("jörg", "pä€")], 1)


@pytest.mark.parametrize(("mechanisms", "reason"), [("PLAIN", "wrong password"), ("CRAM-MD5", "AUTH PLAIN")])
def test_failed_smtp_login_with_a_non_ascii_password_reports_the_cause(
    server: MailSink, send: Send, mechanisms: str, reason: str
) -> None:
    server.mechanisms = mechanisms
    with pytest.raises(RequestFailed, match=reason):
        send("smtp+insecure://ann:wrong-ä@")
    assert server.mails == []


def test_email_accepted_after_twelve_seconds_succeeds(
    server: MailSink, send: Send, twelve_seconds: float
) -> None:
    server.before_accepting = lambda: time.sleep(twelve_seconds)
    send("smtp+insecure://")
    assert len(server.mails) == 1


@pytest.mark.parametrize("limit", ["reply", "session"])
def test_unresponsive_smtp_server_is_reported_as_a_timeout(
    server: MailSink, send: Send, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    if limit == "reply":
        monkeypatch.setattr("jobs.notifications.smtp.REPLY_SECONDS", 1)
    else:
        monkeypatch.setattr("jobs.notifications.smtp.SESSION_SECONDS", 1)
    released = threading.Event()
    server.before_accepting = lambda: released.wait(10)
    with pytest.raises(RequestTimeout, match="did not respond within 1 s"):
        send("smtp+insecure://")
    released.set()
