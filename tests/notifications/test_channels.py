"""Each channel for real, with names that would like to be more than names."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from django.contrib.auth.models import User
from pytest_django.fixtures import Settings

from jobs.models import Database, Notification, NotificationTarget
from jobs.notifications import channel_senders, channel_settings
from jobs.notifications.message import new_secret
from jobs.secrets import encrypt
from jobs.util.http import RequestFailed
from pgbr.postgres.free_port import free_port
from tests.notifications.conftest import MakeTarget, deliver, ended
from tests.notifications.mailsink import MailSink
from tests.schedules.monitor import Called, Monitor
from tests.workers import CHECKOUT

pytestmark = pytest.mark.django_db(transaction=True)

HOSTILE = 'shop\r\nBcc: eve@example.com\r\n\r\n<b>"}\u2028\u202e' + "x" * 60


@pytest.fixture
def mails(settings: Settings) -> Iterator[MailSink]:
    settings.EMAIL_BACKEND = "django.core.mail.backends.smtp.EmailBackend"
    with MailSink() as sink:
        settings.EMAIL_HOST, settings.EMAIL_PORT = "127.0.0.1", sink.port
        yield sink


@pytest.fixture
def hostile(database: Database) -> Database:
    Database.objects.update(name=HOSTILE)
    database.refresh_from_db()
    return database


def verified(secret: str, called: Called) -> Any:
    """By the code that the documentation gives."""
    page = (CHECKOUT / "docs" / "monitoring.md").read_text()
    (code,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    names: dict[str, Any] = {}
    exec(code, names)  # noqa: S102  it is ours  # nosec B102
    return names["verified"](secret, called.headers, called.body.encode())


def test_webhook_is_signed_as_documented(hostile: Database, make_target: MakeTarget, sink: Monitor) -> None:
    secret = new_secret()
    make_target(sealed_secret=encrypt(secret))
    ended(hostile)
    deliver()

    (called,) = sink.calls
    assert called.body.isascii()
    assert called.headers["Content-Type"] == "application/json"
    assert called.headers["webhook-id"] == str(Notification.objects.get().pk)
    found = verified(secret, called)
    assert (found["type"], found["data"]["database"]) == ("failed", HOSTILE)
    with pytest.raises(ValueError, match="signature"):
        verified(new_secret(), called)
    called.body = called.body.replace("failed", "passed")
    with pytest.raises(ValueError, match="signature"):
        verified(secret, called)


def test_every_field_of_a_webhook_is_documented(
    database: Database, make_target: MakeTarget, sink: Monitor
) -> None:
    make_target()
    ended(database)
    deliver()

    page = (CHECKOUT / "docs" / "monitoring.md").read_text()
    body = json.loads(sink.calls[0].body)
    assert [name for name in [*body, *body["data"]] if f"`{name}`" not in page] == []


def test_mail_has_one_subject_and_one_recipient_whatever_a_name_holds(
    hostile: Database, make_target: MakeTarget, mails: MailSink
) -> None:
    make_target(channel="email", sealed_address=encrypt("ops@example.com"))
    ended(hostile)
    deliver()

    (mail,) = mails.received
    assert (mail["To"], mail["Bcc"]) == ("ops@example.com", None)
    assert str(mail["Subject"]).startswith("pgbr: The backup of shop Bcc: eve@example.com <b>")
    assert "disk full" in mail.get_content()
    assert str(Notification.objects.get().pk) in mail["Message-ID"]


def test_mail_that_is_refused_says_why(make_target: MakeTarget, mails: MailSink, user: User) -> None:
    target = make_target(channel="email", sealed_address=encrypt("nobody@example.com"))
    with pytest.raises(RequestFailed, match="no such person"):
        channel_settings.send_test(target, by=user)


def test_without_a_mail_server_it_says_what_to_set(make_target: MakeTarget, user: User) -> None:
    target = make_target(channel="email", sealed_address=encrypt("ops@example.com"))
    with pytest.raises(RequestFailed, match="Set EMAIL_URL"):
        channel_settings.send_test(target, by=user)


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine it takes long until a process begins."""
    monkeypatch.setattr(channel_senders, "APPRISE_SECONDS", 120.0)


def apprise(make_target: MakeTarget, url: str) -> NotificationTarget:
    return make_target(channel="apprise", sealed_address=encrypt(url))


def test_apprise_takes_the_message(hostile: Database, make_target: MakeTarget, sink: Monitor) -> None:
    apprise(make_target, f"{sink.url}/chat".replace("http", "json"))
    ended(hostile)
    deliver()

    (called,) = sink.calls
    said = json.loads(called.body)
    assert "\n" not in said["title"]
    assert "disk full" in said["message"]


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("json://127.0.0.1:{port}/x", "Connection error"),
        ("json://169.254.169.254/latest", "cloud metadata"),
        ("nonsense://x", "does not recognize"),
        ("syslog://", "does not recognize|on this host"),
    ],
)
def test_apprise_that_fails_says_why(make_target: MakeTarget, user: User, url: str, expected: str) -> None:
    with pytest.raises(RequestFailed, match=expected):
        channel_settings.send_test(apprise(make_target, url.format(port=free_port())), by=user)


def test_apprise_is_an_option(make_target: MakeTarget, user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel_senders, "find_spec", lambda _: None)
    with pytest.raises(RequestFailed, match=r"pip install -r \S+/requirements-extra"):
        channel_settings.send_test(apprise(make_target, "json://127.0.0.1"), by=user)
