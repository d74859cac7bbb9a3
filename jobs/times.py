"""Parsing and formatting of the time to recover to."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo, available_timezones

from jobs.errors import ServiceError

MAX_LENGTH = 100
EXAMPLES = '"14:30", "2025-03-01 14:30:05", "2025-03-01T14:30:05.250+01:00" or "10 minutes ago"'
ABSOLUTE = re.compile(
    r"(?:(?P<date>\d{4}-\d\d-\d\d)[T _]|(?P<day>today|yesterday) (?:at )?)?"
    r"(?P<hour>\d\d?)(?P<rest>:\d\d(?::\d\d(?:[.,]\d+)?)?|(?= ?[ap]\.?m\b))"  # "3am" has no rest.
    r"(?: ?(?P<half>[ap])\.?m\b\.?)? ?(?P<zone>.*)",
    re.ASCII | re.IGNORECASE,
)
OFFSET = re.compile(r"(?:UTC|GMT)?([+-])(\d\d?)(?::?([0-5]\d))?(?: UTC)?", re.ASCII | re.IGNORECASE)
RELATIVE = re.compile(
    r"(\d{1,5} ?|an? |one )(s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) ago",
    re.ASCII | re.IGNORECASE,
)
WHOLE_DAY = re.compile(r"\d{4}-\d\d-\d\d|today|yesterday", re.ASCII | re.IGNORECASE)
DAY_WITH_ZONE = re.compile(rf"(?P<day>{WHOLE_DAY.pattern}) +(?P<zone>[a-z]\S*)", WHOLE_DAY.flags)
PERIOD_END = re.compile(r"- ?(\d\d?:\d\d)", re.ASCII)
OFFSET_MINUTES = range(-12 * 60, 14 * 60 + 1, 15)  # No time zone has any other offset.
DAYS_AGO = {"today": 0, "yesterday": 1}
UNIT_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
FIRST_YEAR, LAST_YEAR = 1970, 9998


def parse_time(text: str, zone: tzinfo = UTC) -> datetime:
    """Return a typed time in UTC, or raise `ServiceError`. `zone` applies if the text names none.

    ISO 8601, PostgreSQL's output, zone names such as Europe/Berlin, "now" and "5 minutes ago" are accepted.
    So is the abbreviation that `zone` has at that time, because the pages show times with it.
    A time without a date, "today" or "yesterday" means the most recent such time in its zone.
    """
    text = " ".join(text.split())
    if text.lower() == "now":
        return datetime.now(UTC)
    ago = RELATIVE.fullmatch(text)
    if ago:
        amount, unit = ago.groups()
        count = int(amount) if amount[0].isdigit() else 1
        seconds = count * UNIT_SECONDS[unit[0].lower()]
        return datetime.now(UTC) - timedelta(seconds=seconds)
    # Neither is guessed: as the end of a repair's period, "20m" could count from its start or from now.
    if RELATIVE.fullmatch(f"{text} ago"):
        raise ServiceError(f'{text!r} is a duration. For that long before now, write "{text} ago".')
    if WHOLE_DAY.fullmatch(text):
        raise ServiceError(f'{text!r} is a whole day. Add a time, as in "{text} 00:00" or "{text} 23:59:59".')
    invalid = ServiceError(f"{text[:MAX_LENGTH]!r} is not a date with a time. Examples: {EXAMPLES}.")
    found = ABSOLUTE.fullmatch(text) if len(text) <= MAX_LENGTH else None
    if found is None:
        raise invalid
    _refuse_period(found)
    given = found["zone"]
    try:
        clock, offset = _read_clock(found), _parse_offset(given)
        if found["date"]:
            naive = datetime.fromisoformat(f"{found['date']}T{clock}")
        else:
            naive = _add_date(clock, found["day"], offset or _zone_or_default(given, zone))
        if not FIRST_YEAR <= naive.year <= LAST_YEAR:
            raise invalid
        if offset:
            return naive.replace(tzinfo=offset).astimezone(UTC)
    except ValueError:
        raise invalid from None
    abbreviated = _read_abbreviation(naive, given, zone)
    if abbreviated is not None:
        return abbreviated
    return _localize(naive, _find_zone(given) if given else zone)


def parse_bound(text: str, zone: tzinfo = UTC, *, is_end: bool) -> datetime:
    """Return the start or the end of a period to read, as `parse_time` does, but also accept a whole day.

    A day ends with its last microsecond in `zone`, and today ends now. Jobs that write use `parse_time`.
    """
    text = text.strip()
    if found := DAY_WITH_ZONE.fullmatch(text):
        text, zone = found["day"], _find_zone(found["zone"])
    if not WHOLE_DAY.fullmatch(text):
        return parse_time(text, zone)
    now = datetime.now(UTC)
    today = now.astimezone(zone).date()
    day = _read_day(text, today)
    if is_end and day == today:
        return now
    if is_end:
        midnight = datetime.combine(day + timedelta(days=1), time(), zone)
        return midnight.astimezone(UTC) - timedelta.resolution
    return datetime.combine(day, time(), zone).astimezone(UTC)


def _read_day(text: str, today: date) -> date:
    if text.lower() in DAYS_AGO:
        return today - timedelta(days=DAYS_AGO[text.lower()])
    with suppress(ValueError):
        day = date.fromisoformat(text)
        if FIRST_YEAR <= day.year <= LAST_YEAR:
            return day
    raise ServiceError(f'{text!r} is not a valid date, such as "2025-03-01".')


def lacks_date(text: str) -> bool:
    """Return whether pgbr has to choose the date of a typed time or day."""
    if text.strip().lower() in DAYS_AGO:
        return True
    found = ABSOLUTE.fullmatch(" ".join(text.split()))
    return found is not None and not found["date"]


def format_time(moment: datetime, zone: tzinfo = UTC) -> str:
    """Return a time with its zone and any microseconds, such as "2025-03-01 14:30:05.250000 UTC"."""
    local = moment.astimezone(zone)
    return f"{local.replace(tzinfo=None).isoformat(' ')} {local:%Z}"


def _refuse_period(found: re.Match[str]) -> None:
    """Refuse a period such as 09:00-10:00, whose end would be read as an offset from UTC."""
    end = PERIOD_END.match(found["zone"])
    if end is None:
        return
    # "20:00-05:00" is ISO 8601, but "yesterday 23:00-01:00" is not.
    if not found["day"] and end[1].zfill(5) <= found["hour"].zfill(2) + found["rest"]:
        return
    start = found.string[: found.start("zone")].strip()
    message = f'{found.string!r} looks like a period. Give a single time, such as "{start}".'
    with suppress(ValueError):
        if _parse_offset(found["zone"]):
            has_seconds = found["rest"].count(":") == 2
            if found["date"] or has_seconds:  # This is ISO 8601, as programs write it.
                return
            message += f' For an offset, write "{start} UTC{found["zone"]}".'
    raise ServiceError(message)


def _read_clock(found: re.Match[str]) -> time:
    """Return the time of day in a match of `ABSOLUTE`. Raise `ValueError` if there is no such time."""
    hour = int(found["hour"])
    if found["half"]:
        if not 1 <= hour <= 12 or found["zone"].startswith("-"):  # "11:00 AM-1:00" is a period.
            raise ValueError(found.string)
        hour = hour % 12 + (12 if found["half"].lower() == "p" else 0)
    return time.fromisoformat(f"{hour:02}{found['rest']}")


def _parse_offset(text: str) -> tzinfo | None:
    """Return the zone of an offset such as +01:00, or None. Raise `ValueError` if it is out of range."""
    found = OFFSET.fullmatch(text)
    if found is None:
        return None
    sign = -1 if found[1] == "-" else 1
    minutes = sign * (int(found[2]) * 60 + int(found[3] or 0))
    if minutes not in OFFSET_MINUTES:
        raise ValueError(text)
    return timezone(timedelta(minutes=minutes))


def _add_date(clock: time, day: str | None, zone: tzinfo) -> datetime:
    """Return the naive time on a day of `DAYS_AGO`, or when the clocks in `zone` last showed `clock`."""
    now = datetime.now(UTC)
    today = datetime.combine(now.astimezone(zone).date(), clock)
    if day:
        return today - timedelta(days=DAYS_AGO[day.lower()])
    return today if today.replace(tzinfo=zone) <= now else today - timedelta(days=1)


def _read_abbreviation(naive: datetime, abbreviation: str, zone: tzinfo) -> datetime | None:
    """Return the time in UTC if `zone` has this abbreviation at exactly one reading of `naive`."""
    matching: set[datetime] = set()
    for fold in (0, 1):
        reading = naive.replace(tzinfo=zone, fold=fold)
        if reading.tzname() == abbreviation.upper():
            matching.add(reading.astimezone(UTC))
    return matching.pop() if len(matching) == 1 else None


def _zone_or_default(name: str, default: tzinfo) -> tzinfo:
    try:
        return _find_zone(name)
    except ServiceError:  # It is empty, an abbreviation of the default, or refused later.
        return default


def _find_zone(name: str) -> tzinfo:
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if "/" in name:  # An abbreviation such as CST or IST stands for several zones.
        with suppress(LookupError, ValueError, OSError):
            return ZoneInfo(name)
        if known := next((each for each in available_timezones() if each.lower() == name.lower()), None):
            return ZoneInfo(known)
    raise ServiceError(
        f"{name!r} is not a known time zone. Use UTC, an offset such as +01:00, or a name such as "
        "Europe/Berlin."
    )


def _localize(naive: datetime, zone: tzinfo) -> datetime:
    first, second = (naive.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    if first.utcoffset() != second.utcoffset():
        raise ServiceError(
            f"{naive} is skipped or repeated in {zone}, because the clocks change. Add the offset: "
            f"{first:%z} or {second:%z}."
        )
    return first.astimezone(UTC)
