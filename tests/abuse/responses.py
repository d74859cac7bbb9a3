"""Helpers that check and compare the responses to hostile requests."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.db import transaction
from django.http import HttpResponseBase

from dashboard.middleware import CONTENT_SECURITY_POLICY

# Workers belong to no account, so every user may view their pages.
SHARED = "admin:jobs_workerprocess_"
TOKENS = re.compile(r'(csrfmiddlewaretoken" value|name="next" value|data-live-seen|datetime|title)="[^"]*"')


STATIC = "/static/pgbr/pgbr.css"
HEADERS = {
    "Content-Security-Policy": CONTENT_SECURITY_POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
}


def check(answer: HttpResponseBase, what: str) -> None:
    found = {name: answer.headers.get(name) for name in HEADERS}
    assert found == HEADERS, what
    if what != STATIC:
        assert answer.headers["X-Frame-Options"] == "DENY", what
        assert "no-store" in answer.headers["Cache-Control"], what
        assert "public" not in answer.headers["Cache-Control"], what


@contextmanager
def rolled_back() -> Iterator[None]:
    """Roll back all database changes made in the block."""
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


def comparable_response(answer: Any) -> tuple[int, str, str]:
    """Return the status, redirect target and body, without values that change between requests."""
    body = "" if answer.streaming else answer.content.decode(errors="replace")
    return answer.status_code, answer.headers.get("Location", ""), TOKENS.sub("", body)
