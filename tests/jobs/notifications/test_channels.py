"""Delivery through each type of channel, with database names that attempt injection."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from apprise import Apprise
from django.contrib.auth.models import User
from pytest_django.fixtures import Settings

from jobs.access.secrets import encrypt
from jobs.models import Database, Notification, NotificationTarget
from jobs.notifications import channel_senders, channel_settings
from jobs.notifications.apprise_child import send_text, split_long_messages
from jobs.notifications.message import new_secret
from pgbr.env import SmtpServer
from pgbr.postgres.servers.free_port import free_port
from pgbr.util.http import RequestFailed
from tests.jobs.notifications.conftest import MakeTarget, deliver, ended
from tests.jobs.notifications.mailsink import MailSink
from tests.schedules.monitor import Called, Monitor
from tests.workers import CHECKOUT

pytestmark = pytest.mark.django_db(transaction=True)

HOSTILE = 'shop\r\nBcc: eve@example.com\r\n\r\n<b>"}\u2028\u202e' + "x" * 60
TELEGRAM = "tgram://123456789:abcdefg/100"


@pytest.fixture
def mails(settings: Settings) -> Iterator[MailSink]:
    with MailSink() as sink:
        settings.SMTP_SERVER = SmtpServer("127.0.0.1", sink.port)
        yield sink


@pytest.fixture
def hostile(database: Database) -> Database:
    Database.objects.update(name=HOSTILE)
    database.refresh_from_db()
    return database


def verified(secret: str, called: Called) -> Any:
    """Verify a webhook's signature with the example code from the documentation."""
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

    page = (CHECKOUT / "docs" / "monitoring-reference.md").read_text()
    body = json.loads(sink.calls[0].body)
    assert [name for name in [*body, *body["data"]] if f"`{name}`" not in page] == []


def test_database_name_cannot_inject_headers_into_a_notification_email(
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


def test_rejected_email_reports_the_smtp_servers_reason(
    make_target: MakeTarget, mails: MailSink, user: User
) -> None:
    target = make_target(channel="email", sealed_address=encrypt("nobody@example.com"))
    with pytest.raises(RequestFailed, match="no such person"):
        channel_settings.send_test(target, by=user)


def test_sending_email_without_a_server_says_to_set_email_url(make_target: MakeTarget, user: User) -> None:
    target = make_target(channel="email", sealed_address=encrypt("ops@example.com"))
    with pytest.raises(RequestFailed, match="Set EMAIL_URL"):
        channel_settings.send_test(target, by=user)


@pytest.fixture(autouse=True)
def long_apprise_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow for the slow start of a process on a busy machine."""
    monkeypatch.setattr(channel_senders, "APPRISE_SECONDS", 120.0)


def apprise(make_target: MakeTarget, url: str) -> NotificationTarget:
    return make_target(channel="apprise", sealed_address=encrypt(url))


def test_apprise_channel_delivers_the_notification_with_a_one_line_title(
    hostile: Database, make_target: MakeTarget, sink: Monitor
) -> None:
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
def test_failed_apprise_delivery_reports_the_reason(
    make_target: MakeTarget, user: User, url: str, expected: str
) -> None:
    with pytest.raises(RequestFailed, match=expected):
        channel_settings.send_test(apprise(make_target, url.format(port=free_port())), by=user)


def test_apprise_channel_without_the_package_says_how_to_install_it(
    make_target: MakeTarget, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channel_senders, "find_spec", lambda _: None)
    with pytest.raises(RequestFailed, match=r"pip install -r \S+/requirements-extra"):
        channel_settings.send_test(apprise(make_target, "json://127.0.0.1"), by=user)


@pytest.mark.parametrize(("query", "is_split"), [("", True), ("?overflow=upstream", False)])
def test_long_chat_message_is_split_unless_the_apprise_url_says_otherwise(
    sink: Monitor, query: str, is_split: bool
) -> None:
    """Apprise allows Mattermost 4,000 characters. Unlike Discord's and Telegram's, its URL names the host."""
    lines = [f"Warning: table {number:03} is missing." for number in range(200)]
    url = f"{sink.url}/token{query}".replace("http", "mmost")
    channel_senders.send_with_apprise(url, "pgbr: failed", "\n".join(lines))

    texts = [json.loads(called.body)["text"] for called in sink.calls]
    assert (max(map(len, texts)) <= 4000) is is_split
    assert "\n".join(texts).splitlines() == ["pgbr: failed", *lines]


@pytest.mark.parametrize(
    ("url", "field", "limit"),
    [(f"discord://{'1' * 24}/{'t' * 64}", "content", 2000), (TELEGRAM, "text", 4096)],
    ids=["discord", "telegram"],
)
def test_pieces_of_a_long_message_fit_the_documented_limit_of_the_chat_service(
    sink: Monitor, url: str, field: str, limit: int
) -> None:
    service: Any = Apprise.instantiate(url)
    service.notify_url = f"{sink.url}/"
    split_long_messages(service, url)
    text = "\n".join(f"Warning: table_{number:03} is missing." for number in range(200))
    assert send_text(service, "pgbr: failed", text)

    texts = [json.loads(called.body)[field] for called in sink.calls]
    assert max(map(len, texts)) <= limit
    assert re.findall(r"\d{3}", "".join(texts)) == re.findall(r"\d{3}", text)


def test_telegram_message_keeps_the_text_after_a_less_than_sign(sink: Monitor) -> None:
    service: Any = Apprise.instantiate(TELEGRAM)
    service.notify_url = f"{sink.url}/"
    assert send_text(service, "pgbr: <shop>", "CHECK (a <b) failed")

    (called,) = sink.calls
    assert json.loads(called.body)["text"] == "<b>pgbr: &lt;shop&gt;</b>\r\nCHECK (a &lt;b) failed"
