"""The period of a report, read from typed dates or times."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo

from django.utils import timezone

from jobs.errors import InvalidValue, ServiceError
from jobs.times import WHOLE_DAY, format_time, parse_bound

DEFAULT_DAYS = 30


@dataclass(frozen=True)
class Period:
    """The time from `since` up to, but not including, `until`. Both are in UTC."""

    since: datetime
    until: datetime


def read_period(since: str | None, until: str | None, zone: tzinfo = UTC) -> Period:
    """Return the period between two typed dates or times, or raise `InvalidValue`.

    A date stands for its whole day in `zone`. The period never extends into the future, which would count as
    time without a backup. By default it ends now and starts at midnight, 30 days before its end.
    """
    now = timezone.now()
    end = now if until is None else min(now, _read("until", until, zone))
    first_day = end.astimezone(zone).date() - timedelta(days=DEFAULT_DAYS)
    start = _midnight(first_day, zone) if since is None else _read("since", since, zone)
    if start >= end:
        limit = "in the past" if end == now else f"before its end, {format_time(end, zone)}"
        raise InvalidValue("since", f"The period must start {limit}. Choose an earlier start.")
    return Period(start, end)


def _read(field: str, text: str, zone: tzinfo) -> datetime:
    is_day = WHOLE_DAY.fullmatch(text.strip())
    is_end = field == "until"
    try:
        moment = parse_bound(text, zone, is_end=is_end)
    except ServiceError as error:
        hint = "" if is_day else ' A date such as "2025-03-01" also works.'
        raise InvalidValue(field, f"{error}{hint}") from error
    return moment + timedelta.resolution if is_day and is_end else moment  # A `Period` excludes its end.


def _midnight(day: date, zone: tzinfo) -> datetime:
    return datetime.combine(day, time(), zone).astimezone(UTC)
