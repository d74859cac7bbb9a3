"""Lookup of IANA time zones, and location of their clock changes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from difflib import get_close_matches
from functools import lru_cache
from zoneinfo import ZoneInfo, available_timezones

from schedules.cron.fields import CronError

# These names are specific to a host, so they would mean something else on another one.
HOST_SPECIFIC_ZONES = {"localtime", "Factory"}


@lru_cache(maxsize=1)
def zone_names() -> frozenset[str]:
    """Return the names of all time zones known on this host, such as "Europe/Berlin" and "UTC"."""
    return frozenset(available_timezones() - HOST_SPECIFIC_ZONES)


@lru_cache(maxsize=1024)
def get_zone(name: str) -> ZoneInfo:
    """Return the named time zone. Raises `CronError`, suggesting similar names, if it is unknown."""
    if name in zone_names():
        return ZoneInfo(name)
    raise CronError(f"time zone: {name[:100]!r} is not a known time zone; {_suggestion(name)}")


def _suggestion(name: str) -> str:
    by_lower = {known.lower(): known for known in zone_names()}
    close = get_close_matches(name.strip().lower()[:100], by_lower, n=3, cutoff=0.7)
    if close:
        return f"did you mean {' or '.join(by_lower[one] for one in close)}?"
    return "use an IANA name such as Europe/Berlin or UTC."


def first_instant_at(zone: ZoneInfo, wall: datetime) -> datetime:
    """Return the first UTC instant at which the clocks in `zone` reach or skip the naive `wall`."""
    instant = wall.replace(tzinfo=zone).astimezone(UTC)
    if instant.astimezone(zone).replace(tzinfo=None) == wall:
        return instant
    return find_offset_change(zone, wall.replace(tzinfo=zone, fold=1).astimezone(UTC), instant)


def find_offset_change(zone: ZoneInfo, low: datetime, high: datetime) -> datetime:
    """Return when a time zone's UTC offset changes between `low` and `high`.

    The result is the first whole wall clock minute with the new offset. The offset at `high` must differ from
    the one at `low`.
    """
    offset = low.astimezone(zone).utcoffset()
    same, other = 0, int((high - low).total_seconds())
    while other - same > 1:
        middle = (same + other) // 2
        if (low + timedelta(seconds=middle)).astimezone(zone).utcoffset() == offset:
            same = middle
        else:
            other = middle
    change = low + timedelta(seconds=other)
    return change + timedelta(seconds=-change.astimezone(zone).second % 60)
