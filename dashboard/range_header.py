"""Parsing of the HTTP Range header (RFC 9110).

Only a single range is supported. A request for several gets the whole object, as the RFC allows.
"""

from __future__ import annotations

import re

SINGLE_RANGE = re.compile(r"bytes=(\d{0,18})-(\d{0,18})")


class RangeNotSatisfiable(ValueError):
    """The range contains no byte of the object (HTTP 416)."""


def parse_range(header: str, size: int) -> tuple[int, int] | None:
    """Parse an HTTP Range header into (start, end) byte offsets, or None to send the whole object.

    `size` is the object's length in bytes. `end` is exclusive.
    """
    match = SINGLE_RANGE.fullmatch(header.strip())
    if match is None or match[1] == match[2] == "":
        return None
    if match[1] == "":
        return _suffix_range(int(match[2]), size)
    start = int(match[1])
    last = int(match[2]) if match[2] else max(start, size - 1)
    if last < start:
        return None  # An invalid range must be ignored.
    if start >= size:
        raise RangeNotSatisfiable
    return start, min(last + 1, size)


def _suffix_range(count: int, size: int) -> tuple[int, int]:
    if count == 0 or size == 0:
        raise RangeNotSatisfiable
    return max(size - count, 0), size
