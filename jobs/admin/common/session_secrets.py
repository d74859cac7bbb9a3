"""Encrypted session storage for URLs and keys entered in a wizard, which are never sent back."""

from __future__ import annotations

import secrets

from django.http import HttpRequest

from jobs.crypto.fernet import CannotDecrypt
from jobs.secrets import decrypt, encrypt

SESSION_KEY = "typed_urls"
MAX_SECRETS = 6  # Only this many of the most recent secrets are kept.


def store_secret(request: HttpRequest, secret: str) -> str:
    """Store a secret in the session and return a token that is valid only in this session."""
    name = secrets.token_urlsafe(12)
    earlier = list(_stored_secrets(request).items())[1 - MAX_SECRETS :]
    request.session[SESSION_KEY] = dict(earlier) | {name: encrypt(secret)}
    return name


def load_secret(request: HttpRequest, name: str) -> str:
    """Return the decrypted secret that the session holds under a token, or "" if there is none."""
    try:
        return decrypt(_stored_secrets(request).get(name, ""), "What was typed before")
    except CannotDecrypt:
        return ""


def clear_secrets(request: HttpRequest) -> None:
    request.session.pop(SESSION_KEY, None)


def _stored_secrets(request: HttpRequest) -> dict[str, str]:
    found = request.session.get(SESSION_KEY)
    return found if isinstance(found, dict) else {}
