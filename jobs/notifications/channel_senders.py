"""Immediate delivery of one notification by email, webhook or Apprise."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import urlsplit

from django.conf import settings
from django.core.mail import EmailMessage

from jobs.access.secrets import decrypt
from jobs.models import Notification, NotificationTarget
from jobs.models.notification import Channel
from jobs.notifications import message
from jobs.notifications.message import Message
from jobs.notifications.smtp import send_email
from pgbr import paths
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.programs.parent import die_with_parent_prefix
from pgbr.util.http import RequestFailed, RequestTimeout, post_text

WEBHOOK_SECONDS = 30.0
APPRISE_SECONDS = 30.0  # includes starting the subprocess
TRUST_VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR")
NO_MAIL_SERVER = "No email server is configured. Set EMAIL_URL for the web server and the workers."


def deliver(notification: Notification) -> None:
    """Send a notification through its channel. Raise `RequestFailed` with the recipient's error."""
    target = notification.target
    try:
        address = decrypt(target.sealed_address, f"The address of {target.name!r}")
        secret = decrypt(target.sealed_secret, f"The secret of {target.name!r}")
    except CannotDecrypt as error:
        raise RequestFailed(str(error)) from error
    facts = Message.from_json(notification.facts)
    if target.channel == Channel.WEBHOOK:
        _send_webhook(address, secret, notification, facts)
    elif target.channel == Channel.EMAIL:
        _send_email(address, notification, facts)
    else:
        text = message.format_text(facts, notification.at, settings.BASE_URL)
        send_with_apprise(address, message.format_title(facts), text)


def unavailable_reason(channel: str) -> str:
    """Return why this host cannot use `channel` and how to fix that, or "" if it can."""
    if channel == Channel.EMAIL and not settings.SMTP_SERVER.host:
        return NO_MAIL_SERVER
    if channel == Channel.APPRISE and find_spec("apprise") is None:
        return f"Apprise is not installed. Run `{_install_command()}` for the web server and the workers."
    return ""


def _install_command() -> str:
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return "pipx inject pgbr apprise"
    packages = ["apprise"] if paths.INSTALLED else ["-r", str(paths.ROOT / "requirements-extra.txt")]
    return shlex.join([sys.executable, "-m", "pip", "install", *packages])


def format_address(target: NotificationTarget) -> str:
    """Return the part of a channel's address that is safe to display.

    URLs often contain a secret, so only the host of a webhook or the scheme of an Apprise URL is shown.
    """
    try:
        address = decrypt(target.sealed_address, "")
    except CannotDecrypt:
        return "unreadable (cannot be decrypted; enter it again)"
    if target.channel == Channel.EMAIL:
        return address
    parts = urlsplit(address)
    return parts.hostname or "" if target.channel == Channel.WEBHOOK else f"{parts.scheme}://…"


def _send_webhook(url: str, secret: str, notification: Notification, facts: Message) -> None:
    content = message.format_webhook_body(
        notification.kind, facts, notification.at, str(notification.thread), settings.BASE_URL
    )  # fmt: skip
    headers = message.signature_headers(secret, str(notification.pk), int(time.time()), content)
    headers |= {"Content-Type": "application/json"}
    post_text(url, content, headers=headers, seconds=WEBHOOK_SECONDS, proxy=settings.WEBHOOK_PROXY)


def _send_email(address: str, notification: Notification, facts: Message) -> None:
    """Send a notification by email.

    A duplicate has the same Message-ID, so most mail clients show it once.
    """
    if reason := unavailable_reason(Channel.EMAIL):
        raise RequestFailed(reason)
    host = urlsplit(settings.BASE_URL).hostname
    headers = {
        "Message-ID": f"<{notification.pk}@{host}>",
        "References": f"<{notification.thread}@{host}>",
        "Auto-Submitted": "auto-generated",
    }
    text = message.format_text(facts, notification.at, settings.BASE_URL)
    send_email(EmailMessage(message.format_title(facts), text, to=[address], headers=headers))


def send_with_apprise(url: str, title: str, text: str) -> None:
    """Send a message through Apprise in a subprocess. With empty `text`, only validate the URL."""
    if reason := unavailable_reason(Channel.APPRISE):
        raise RequestFailed(reason)
    request = json.dumps({"url": url, "title": title, "text": text})
    trust = {name: str(Path(os.environ[name]).absolute()) for name in TRUST_VARIABLES if os.environ.get(name)}
    try:
        command = [*die_with_parent_prefix("KILL"), sys.executable, "-m", "jobs.notifications.apprise_child"]
        result = subprocess.run(
            command, input=request, text=True, encoding="utf-8", capture_output=True,
            timeout=APPRISE_SECONDS, cwd=settings.BASE_DIR, check=False,
            env={"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8", "PYTHONIOENCODING": "utf-8"} | trust,
        )  # fmt: skip
    except subprocess.TimeoutExpired as error:
        raise RequestTimeout(f"The service did not respond within {APPRISE_SECONDS:.0f} s.") from error
    except OSError as error:
        raise RequestFailed(f"Apprise could not be started: {error}") from error
    if result.returncode != 0:
        raise RequestFailed(result.stdout.strip() or "Apprise failed without an error message.")
