"""Masking of secrets in logs and messages."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import quote, quote_plus

MASK = "••••"
# Shorter secrets occur inside ordinary words, so masking them would ruin the log and protect nothing.
MIN_SECRET_CHARS = 3


def mask_secrets(text: str, secrets: Iterable[str]) -> str:
    """Replace every secret in `text`, whether literal or percent-encoded, with dots."""
    spellings = {
        spelling for secret in secrets for spelling in (secret, quote(secret, safe=""), quote_plus(secret))
    }
    for spelling in sorted(spellings, key=len, reverse=True):
        if len(spelling) >= MIN_SECRET_CHARS:
            text = text.replace(spelling, MASK)
    return text
