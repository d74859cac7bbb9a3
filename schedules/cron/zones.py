"""Lookup of IANA time zones, and location of their clock changes."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from difflib import get_close_matches
from functools import lru_cache
from zoneinfo import ZoneInfo, available_timezones

from schedules.cron.fields import CronError

# These names are specific to a host, so they would mean something else on another one.
HOST_SPECIFIC_ZONES = {"localtime", "Factory"}
OFFSET = re.compile(r"(?:etc/)?(?:utc|gmt)?([+-])([0-9]{1,2})(?:[:.]?([0-9]{2}))?")
OPPOSITE_SIGN = {"+": "-", "-": "+"}
USE_A_PLACE = "use the name of a place, such as Europe/Berlin"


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


def find_zone_name(text: str) -> str:
    """Return the IANA name for `text`, ignoring case and spaces for underscores. Raises `CronError`."""
    name = _names_by_folded().get(_fold(text), text)
    get_zone(name)
    return name


def zone_warnings(name: str) -> list[str]:
    """Return warnings about a valid time zone whose name is commonly misunderstood."""
    if fixed := re.fullmatch(r"Etc/GMT([+-])([1-9]\d?)", name):
        return [
            f"{name} is UTC{OPPOSITE_SIGN[fixed[1]]}{fixed[2]}, because Etc names reverse the sign. It has "
            "no daylight saving time."
        ]
    if place := {"EST": "America/New_York", "MST": "America/Denver"}.get(name):
        return [f"{name} has no daylight saving time. To follow it, use a place such as {place}."]
    return []


def _fold(name: str) -> str:
    return re.sub(r"[\s_-]+(?=[a-z])", "_", "/".join(part.strip() for part in name.lower().split("/")))


@lru_cache(maxsize=1)
def _names_by_folded() -> dict[str, str]:
    return {_fold(name): name for name in zone_names()}


def _suggestion(name: str) -> str:
    """Return advice for an unknown zone. Only places are suggested by similarity, never offsets."""
    folded = _fold(name[:100])
    if folded in _names_by_folded():
        return f"did you mean {_names_by_folded()[folded]}?"
    if offset := OFFSET.fullmatch(folded.replace(" ", "").replace("\u2212", "-")):
        sign, hours, minutes = offset[1], int(offset[2]), int(offset[3] or 0)
        fixed = f"Etc/GMT{OPPOSITE_SIGN[sign]}{hours}"
        if minutes or fixed not in zone_names():
            return f"{USE_A_PLACE}."
        if not hours:
            return "did you mean UTC?"
        return (
            f"{USE_A_PLACE}, which follows daylight saving time. For UTC{sign}{hours} all year, use {fixed} "
            "(Etc names reverse the sign)."
        )
    if re.fullmatch(r"[a-z]{1,3}t", folded):
        return f"abbreviations are ambiguous, so {USE_A_PLACE}."
    places: dict[str, list[str]] = {}
    for known in sorted(zone_names()):
        if "/" in known and not known.startswith("Etc/"):
            places.setdefault(_fold(known).rpartition("/")[2], []).append(known)
    if close := get_close_matches(folded.rpartition("/")[2], places, n=1, cutoff=0.8):
        return f"did you mean {' or '.join(places[close[0]])}?"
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
