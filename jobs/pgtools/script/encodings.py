"""Encodings in which a byte of a multibyte character can look like ASCII, such as a backslash.

PostgreSQL allows them only as client encodings. As in psql, such characters are masked before the text is
scanned.
"""

from __future__ import annotations

import re

# No character may include a line break, because psql scans one line at a time.
_DOUBLE_BYTE = re.compile(rb"[\x80-\xff][^\n]?")
_SJIS = re.compile(rb"[\x80-\xa0\xe0-\xff][^\n]?")
_MULTIBYTE_PATTERNS = {
    "SJIS": _SJIS,
    "SHIFT_JIS_2004": _SJIS,
    "GB18030": re.compile(rb"[\x80-\xff](?:[0-9][^\n]{0,2}|[^0-9\n])?"),
    "BIG5": _DOUBLE_BYTE,
    "GBK": _DOUBLE_BYTE,
    "UHC": _DOUBLE_BYTE,
    "JOHAB": re.compile(rb"\x8f[^\n]{0,2}|[\x80-\xff][^\n]?"),
}


def mask_multibyte(text: bytes, encoding: str) -> bytes:
    """Replace the bytes of multibyte characters with 0xff, keeping the length of the text.

    Every remaining byte below 128 is a real ASCII character. `text` must start at a character boundary, and
    `encoding` is the client_encoding that the server reports.
    """
    return _MULTIBYTE_PATTERNS[encoding].sub(lambda found: b"\xff" * len(found.group()), text)


def needs_masking(encoding: str) -> bool:
    """Return whether text in this encoding must be masked before it is scanned."""
    return encoding in _MULTIBYTE_PATTERNS
