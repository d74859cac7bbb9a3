"""Parsing and formatting of sizes, times, durations, counts and names."""

from __future__ import annotations

import re
import string
from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from decimal import Decimal
from itertools import islice
from uuid import UUID

SIZE_UNITS = ("kB", "MB", "GB", "TB", "PB")
SIZE_PATTERN = re.compile(
    r"(?P<number>\d{1,20}(?:\.\d{1,20})?)\s*(?P<unit>[kmgtp]i?b?|b)?", re.ASCII | re.IGNORECASE
)
MAX_NAMES_SHOWN = 10
# PostgreSQL folds only the ASCII letters of an unquoted identifier.
ASCII_LOWERCASE = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
UNSTORABLE = re.compile(r"[\x00\ud800-\udfff]")  # PostgreSQL stores neither NUL nor lone surrogates.
PERIODS = ((86400 * 365, "year"), (86400 * 30, "month"), (86400, "day"), (3600, "hour"), (60, "minute"))


def parse_bytes(text: str, *, unit: str = "B") -> int:
    """Parse a size such as "50 GB", "1.5tb", "512MiB" or "1000" into bytes.

    `unit` applies to a number without a unit. Raise ValueError with a user-facing message.
    """
    found = SIZE_PATTERN.fullmatch(text.strip())
    if found is None:
        raise ValueError(f"Enter a size such as 50 GB or 1.5 TB, not {text[:40]!r}.")
    given = (found["unit"] or unit).lower()
    power = "bkmgtp".index(given[0])
    return int(Decimal(found["number"]) * (1024 if "i" in given else 1000) ** power)


def uuid_or_none(value: object) -> UUID | None:
    """Parse an ID from untrusted JSON, or return None if it is not a UUID."""
    try:
        return UUID(str(value))
    except ValueError:
        return None


def valid_uuids(values: Iterable[object]) -> set[UUID]:
    """Parse untrusted IDs, omitting those that are not UUIDs."""
    return set(filter(None, map(uuid_or_none, values)))


def format_bytes(count: float) -> str:
    """Format bytes in decimal units with three significant digits: "512 B", "15.3 MB", "1.25 GB"."""
    if abs(count) < 1000:
        return f"{count:.0f} B"
    power = 1
    while abs(count) >= 999.5 * 1000**power and power < len(SIZE_UNITS):
        power += 1
    value = count / 1000**power
    digits = 2 if abs(value) < 9.995 else 1 if abs(value) < 99.95 else 0
    return f"{value:.{digits}f} {SIZE_UNITS[power - 1]}"


def exact_size(count: int) -> int | str:
    """Return a size in the largest unit that divides it, such as "50GB" or "2GiB", or else in bytes."""
    for power, unit in reversed(list(enumerate(SIZE_UNITS, 1))):
        for base, name in ((1000, unit), (1024, f"{unit[0].upper()}iB")):
            if count % base**power == 0:
                return f"{count // base**power}{name}"
    return count


def format_limit(count: int) -> str:
    """Format a configured size exactly, in the unit that needs the fewest digits: "10 GB", "1.5 GiB".

    `parse_bytes` returns the same count for the result.
    """
    exact = []
    for power, unit in enumerate(SIZE_UNITS, 1):
        for size, name in ((1000**power, unit), (1024**power, f"{unit[0].upper()}iB")):
            number = f"{count / size:.2f}".rstrip("0").rstrip(".")
            if count >= size and parse_bytes(f"{number} {name}") == count:
                exact.append(f"{number} {name}")
    return min(reversed(exact), key=len, default=f"{count} B")


def format_duration(seconds: float) -> str:
    """Format a duration, such as "0.4s", "12s", "3m 12s", "2h 5m" or "3d 4h"."""
    if seconds < 0.95:
        return f"{max(seconds, 0.0):.1f}s"
    whole = round(seconds)
    days, hours, minutes = whole // 86400, whole // 3600 % 24, whole // 60 % 60
    if days:
        return f"{days}d {hours}h" if hours else f"{days}d"
    if hours:
        return f"{hours}h {minutes}m" if minutes else f"{hours}h"
    if minutes:
        return f"{minutes}m {whole % 60}s" if whole % 60 else f"{minutes}m"
    return f"{whole}s"


def format_age(moment: datetime, now: datetime) -> str:
    """Format a time relative to `now`, such as "just now", "5 minutes ago" or "in 2 hours"."""
    seconds = (now - moment).total_seconds()
    distance = abs(seconds)
    if distance < 45:
        return "just now" if seconds >= 0 else "in a moment"
    length, name = next(((length, name) for length, name in PERIODS if distance >= length), PERIODS[-1])
    # Round future times to the nearest unit, so that a week from now reads as 7 days and not 6.
    count = max(int(distance // length) if seconds >= 0 else round(distance / length), 1)
    words = f"{count} {name}" if count == 1 else f"{count} {name}s"
    return f"{words} ago" if seconds >= 0 else f"in {words}"


def format_utc(moment: datetime, *, seconds: bool = False) -> str:
    """Format a time for a message, such as "2026-11-30 09:15 UTC". Pages convert this form to local time."""
    return moment.astimezone(UTC).strftime("%Y-%m-%d %H:%M:%S UTC" if seconds else "%Y-%m-%d %H:%M UTC")


def iso_time(moment: datetime | None) -> str | None:
    """Format a time for JSON."""
    return moment.isoformat() if moment else None


def first_of(items: Collection[str], limit: int, rest: str = "And {} more.") -> list[str]:
    """Return the first `limit` items. If there are others, append `rest` with their number."""
    more = len(items) - limit
    return [*islice(items, limit), *([rest.format(f"{more:,}")] if more > 0 else [])]


def join_first(items: Collection[str], limit: int, separator: str = ", ") -> str:
    """Join the first `limit` items and count the others, as in "a, b, c and 2 more"."""
    shown = first_of(items, limit, " and {} more")
    return separator.join(shown[:limit]) + "".join(shown[limit:])


def join_names(names: Collection[str], limit: int = MAX_NAMES_SHOWN) -> str:
    """Join names as "a, b and c". Of more than `limit`, count the rest."""
    shown = first_of(names, limit, "{} more")
    return " and ".join(filter(None, [", ".join(shown[:-1]), *shown[-1:]]))


def format_names(names: Iterable[str]) -> str:
    """Sort and join names as "a, b and c". Of more than ten, list ten and count the rest."""
    return join_names(sorted(names))


def pluralize(count: int, one: str, many: str = "") -> str:
    """Return a count with its noun, such as "1 table" or "214 tables"."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def quote_identifier(name: str) -> str:
    """Quote a name as an SQL identifier."""
    doubled = name.replace('"', '""')
    return f'"{doubled}"'


def unquote_identifier(identifier: str) -> str:
    """Return the name that an SQL identifier stands for."""
    if identifier.startswith('"'):
        return identifier[1:-1].replace('""', '"')
    return identifier.translate(ASCII_LOWERCASE)
