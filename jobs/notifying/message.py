"""Notification content, with pure functions that format and sign it for each channel."""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import json
import secrets
from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC, datetime

from jobs.notifying.facts import Facts
from jobs.pgtools.scope import LABELS, Scope
from jobs.units import in_bytes, in_time

LONGEST_TITLE = 150  # characters
PREFIX = "whsec_"
SHORTEST_KEY, LONGEST_KEY = 24, 64  # bytes, as required by Standard Webhooks


def title(facts: Facts) -> str:
    """Return a one-line subject. Unprintable characters, which names may contain, become spaces."""
    printable = "".join(letter if letter.isprintable() else " " for letter in facts.title)
    return f"pgbr: {' '.join(printable.split())}"[:LONGEST_TITLE]


def text(facts: Facts, at: datetime, base_url: str) -> str:
    """Return the message as human-readable plain text."""
    return "\n".join(
        [*([facts.detail, ""] if facts.detail else []), *_lines(facts, at), "", f"{base_url}{facts.path}"]
    )


def _lines(facts: Facts, at: datetime) -> Iterator[str]:
    named = {"Database": facts.target_database or facts.database}
    if facts.target_database not in (None, facts.database):
        named["Connection"] = facts.database
    named |= {"Schedule": facts.schedule, "Storage": facts.storage}
    yield from (f"{word}: {name}" for word, name in named.items() if name)
    if facts.scope in LABELS:
        yield f"Scope: {Scope(facts.scope, tuple(facts.selection), tuple(facts.omissions)).description}"
    if facts.failed_statements:
        yield f"Failed statements: {facts.failed_statements:,}"
    yield from (f"Warning: {warning}" for warning in facts.warnings)
    if facts.size is not None:
        yield f"Size: {in_bytes(facts.size)}"
    if facts.duration is not None:
        yield f"Duration: {in_time(facts.duration)}"
    yield f"Time: {at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"


def body(kind: str, facts: Facts, at: datetime, thread: str, base_url: str) -> str:
    """Return a webhook's ASCII-only JSON body. docs/notifications.md describes each field."""
    data = asdict(facts)
    url = f"{base_url}{data.pop('path')}"
    moment = at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return json.dumps({"type": kind, "timestamp": moment, "data": {"incident": thread, "url": url, **data}})


def new_secret() -> str:
    return PREFIX + base64.b64encode(secrets.token_bytes(32)).decode()


def key_of(secret: str) -> bytes:
    """Return the signing key in a webhook secret. Raise ValueError with a user-facing message."""
    try:
        key = base64.b64decode(secret.removeprefix(PREFIX), validate=True)
    except (binascii.Error, ValueError):
        key = b""
    if not (secret.startswith(PREFIX) and SHORTEST_KEY <= len(key) <= LONGEST_KEY):
        raise ValueError(f"A secret is {PREFIX} and {SHORTEST_KEY} to {LONGEST_KEY} random bytes in base64.")
    return key


def signed(secret: str, message_id: str, sent_at: int, content: str) -> dict[str, str]:
    """Return the Standard Webhooks signature headers. `sent_at` is this attempt's Unix time."""
    mac = hmac.new(key_of(secret), f"{message_id}.{sent_at}.{content}".encode(), hashlib.sha256)
    return {
        "webhook-id": message_id,
        "webhook-timestamp": str(sent_at),
        "webhook-signature": f"v1,{base64.b64encode(mac.digest()).decode()}",
    }
