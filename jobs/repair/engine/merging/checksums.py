"""Recognize a column that the application computes from a whole value, and that a merge would leave wrong."""

from __future__ import annotations

import hashlib
import re
import zlib
from collections.abc import Sequence

MAX_CHARS = 200  # of a column that may hold a checksum
ALGORITHMS = ("md5", "sha1", "sha256")
# It may be quoted as an ETag, start with its algorithm, or be a bytea.
DIGEST = re.compile(r'(W/)?"?(\w+[:-]|\\x)?([0-9a-fA-F]{32,}|[A-Za-z0-9+/]{22,}==?)"?')
TAG = re.compile("<[^>]*>")
WORD = re.compile(r"[^\W\d_]{2,}")
MIN_WORDS = 4
MIN_SHARE = 0.8


def has_checksum(new: str, live: str, new_row: Sequence[str | None], live_row: Sequence[str | None]) -> bool:
    """Return whether one of the row's other columns has a value's length, its checksum or a rendering of it.

    `new` and `live` are the value's versions, and the rows have the other columns at those times. A column
    that the changes lack is None in `new_row`.
    """
    digests = [hashlib.new(name, live.encode(), usedforsecurity=False).hexdigest() for name in ALGORITHMS]
    new_measures = _measures(new)
    live_measures = _measures(live)
    for before, now in zip(new_row, live_row, strict=True):
        if now is None:
            continue
        digits = now.lower().replace("-", "")
        if any(digest in digits for digest in digests):
            return True
        if now in live_measures and (before != now or before in new_measures):
            return True
        # A digest that has changed with the value may be salted, or of another form of the value.
        if before and before != now and DIGEST.fullmatch(before) and DIGEST.fullmatch(now):
            return True
        if before not in (None, now) and _is_rendering(now, live):
            return True
    return False


def _is_rendering(start: str, text: str) -> bool:
    """Return whether a column's start has mostly the words of a text, as its HTML or its excerpt does."""
    words = WORD.findall(TAG.sub(" ", start))
    shared = sum(word in text for word in words)
    return len(words) >= MIN_WORDS and shared >= MIN_SHARE * len(words)


def _measures(text: str) -> set[str]:
    data = text.encode()
    crc = zlib.crc32(data)
    return {str(len(text)), str(len(data)), str(crc), f"{crc:08x}"}
