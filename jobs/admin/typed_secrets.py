"""Encrypted session storage for URLs and keys entered in a wizard, which are never sent back."""

from __future__ import annotations

import secrets

from django.http import HttpRequest

from jobs.crypto import CannotDecrypt
from jobs.secrets import seal, unseal

KEY = "typed_urls"
MOST = 6  # Only this many of the most recent secrets are kept.


def keep(request: HttpRequest, secret: str) -> str:
    """Store a secret in the session and return a token that is valid only in this session."""
    name = secrets.token_urlsafe(12)
    earlier = list(_all(request).items())[1 - MOST :]
    request.session[KEY] = dict(earlier) | {name: seal(secret)}
    return name


def kept(request: HttpRequest, name: str) -> str:
    """Return the secret stored under this token, or "" if there is none."""
    try:
        return unseal(_all(request).get(name, ""), "What was typed before")
    except CannotDecrypt:
        return ""


def forget(request: HttpRequest) -> None:
    request.session.pop(KEY, None)


def _all(request: HttpRequest) -> dict[str, str]:
    found = request.session.get(KEY)
    return found if isinstance(found, dict) else {}
