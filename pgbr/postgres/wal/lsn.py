"""Log sequence numbers (LSNs), which are byte positions in the WAL, and the names of WAL segments."""

from __future__ import annotations

LOG_BYTES = 2**32  # The part of an LSN before the slash counts units of this size.


def parse_lsn(text: str) -> int:
    """Convert an LSN such as "0/3000060" to a byte position. Raise `ValueError` if it is malformed."""
    high, low = text.split("/")
    return int(high, 16) * LOG_BYTES + int(low, 16)


def format_lsn(lsn: int) -> str:
    return f"{lsn // LOG_BYTES:X}/{lsn % LOG_BYTES:X}"


def segment_start(lsn: int, segment_bytes: int) -> int:
    """Return the first position of the segment that contains `lsn`."""
    return lsn - lsn % segment_bytes


def segment_name(timeline: int, lsn: int, segment_bytes: int) -> str:
    """Return the file name of the segment that contains `lsn`."""
    return f"{timeline:08X}{lsn // LOG_BYTES:08X}{lsn % LOG_BYTES // segment_bytes:08X}"


def parse_segment_name(name: str, segment_bytes: int) -> tuple[int, int]:
    """Return the timeline and first position of a segment. Any suffix, such as ".partial", is ignored."""
    return int(name[:8], 16), int(name[8:16], 16) * LOG_BYTES + int(name[16:24], 16) * segment_bytes


def history_name(timeline: int) -> str:
    return f"{timeline:08X}.history"


def parse_history(content: str) -> list[tuple[int, int]]:
    """Return the ancestors in a timeline history file, oldest first, each with the LSN at which it ended."""
    rows = (line.split() for line in content.splitlines())
    return [(int(row[0]), parse_lsn(row[1])) for row in rows if row and not row[0].startswith("#")]


def last_switch(content: str) -> tuple[int, str]:
    """Return the LSN at which a history file's own timeline began, and the reason that the server gave."""
    _, lsn, reason = content.strip().splitlines()[-1].split("\t", 2)
    return parse_lsn(lsn), reason
