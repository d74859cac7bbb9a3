"""Notification content, with pure functions that format and sign it for each channel."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import secrets
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from typing import Any

from pgbr.postgres.dump.scope import LABELS, Scope
from pgbr.util.text import format_bytes, format_duration, format_utc

MAX_TITLE_LENGTH = 150  # characters
SIGNING_KEY_PREFIX = "whsec_"
MIN_KEY_BYTES, MAX_KEY_BYTES = 24, 64  # bytes, as required by Standard Webhooks


@dataclass(frozen=True)
class Message:
    """The content of a notification.

    `title` is one line, `detail` is any number of lines, and `path` is the URL path of the related page. The
    other fields are machine-readable, with sizes in bytes and durations in seconds.
    """

    title: str
    detail: str = ""
    path: str = "/admin/"
    queue: str | None = None
    job: str | None = None
    database: str | None = None
    schedule: str | None = None
    storage: str | None = None
    size: int | None = None
    duration: float | None = None
    kind: str | None = None
    target_database: str | None = None
    scope: str | None = None
    selection: list[str] = field(default_factory=list)
    omissions: list[str] = field(default_factory=list)
    failed_statements: int | None = None
    unfinished: bool = False
    risks: list[dict[str, Any]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    proof: str | None = None
    rerun_at: str | None = None
    user: str | None = None
    token: str | None = None
    team: str | None = None

    @classmethod
    def from_json(cls, value: Any) -> Message:
        """Build a notification's content from stored JSON, ignoring unknown keys.

        Another version of pgbr may have written the JSON.
        """
        stored = value if isinstance(value, dict) else {}
        known = {name: stored[name] for name in cls.__dataclass_fields__ if name in stored}
        known.setdefault("title", "pgbr")
        return cls(**known)


def format_title(message: Message) -> str:
    """Return a notification's one-line subject.

    Unprintable characters, which names may contain, become spaces.
    """
    printable = "".join(char if char.isprintable() else " " for char in message.title)
    return f"pgbr: {' '.join(printable.split())}"[:MAX_TITLE_LENGTH]


def format_text(message: Message, at: datetime, base_url: str) -> str:
    """Return a notification's body as plain text, ending with a link to the related page."""
    detail = [message.detail, ""] if message.detail else []
    return "\n".join([*detail, *_lines(message, at), "", f"{base_url}{message.path}"])


def _lines(message: Message, at: datetime) -> Iterator[str]:
    names = {"Database": message.target_database or message.database}
    if message.target_database not in (None, message.database):
        names["Connection"] = message.database
    names |= {"Schedule": message.schedule, "Storage": message.storage}
    yield from (f"{label}: {name}" for label, name in names.items() if name)
    if message.scope in LABELS:
        yield f"Scope: {Scope(message.scope, tuple(message.selection), tuple(message.omissions)).description}"
    if message.failed_statements:
        yield f"Failed statements: {message.failed_statements:,}"
    yield from (f"Warning: {warning}" for warning in message.warnings)
    if message.size is not None:
        yield f"Size: {format_bytes(message.size)}"
    if message.duration is not None:
        yield f"Duration: {format_duration(message.duration)}"
    yield f"Time: {format_utc(at)}"


def format_webhook_body(kind: str, message: Message, at: datetime, thread: str, base_url: str) -> str:
    """Return a webhook's ASCII-only JSON body. docs/monitoring-reference.md describes each field."""
    data = asdict(message)
    url = f"{base_url}{data.pop('path')}"
    moment = at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return json.dumps({"type": kind, "timestamp": moment, "data": {"incident": thread, "url": url, **data}})


def new_secret() -> str:
    return SIGNING_KEY_PREFIX + base64.b64encode(secrets.token_bytes(32)).decode()


def signing_key(secret: str) -> bytes:
    """Return the signing key in a webhook secret. Raise ValueError with a user-facing message."""
    try:
        key = base64.b64decode(secret.removeprefix(SIGNING_KEY_PREFIX), validate=True)
    except ValueError:
        key = b""
    if not (secret.startswith(SIGNING_KEY_PREFIX) and MIN_KEY_BYTES <= len(key) <= MAX_KEY_BYTES):
        raise ValueError(
            f"The secret must be {SIGNING_KEY_PREFIX} followed by "
            f"{MIN_KEY_BYTES} to {MAX_KEY_BYTES} random bytes in base64."
        )
    return key


def signature_headers(secret: str, message_id: str, sent_at: int, content: str) -> dict[str, str]:
    """Return the Standard Webhooks signature headers. `sent_at` is this attempt's Unix time."""
    mac = hmac.new(signing_key(secret), f"{message_id}.{sent_at}.{content}".encode(), hashlib.sha256)
    return {
        "webhook-id": message_id,
        "webhook-timestamp": str(sent_at),
        "webhook-signature": f"v1,{base64.b64encode(mac.digest()).decode()}",
    }
