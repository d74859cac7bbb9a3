"""Calculation of run times from a cron expression and a time zone.

An expression has the five standard fields: minute, hour, day of month, month and day of week. Each is `*`, a
number or name (mon, jan), a range, a step, or a list of these. Sunday is 0 or 7. `@hourly`, `@daily`,
`@midnight`, `@weekly`, `@monthly`, `@yearly` and `@annually` are shorthands. If both day of month and day of
week are set, a day that matches either one runs. `schedules.cron.fields` defines what is rejected.

Clock changes, such as daylight saving time, follow these rules:

- With fixed hours (such as `2`, `1-5`, `2,14` or `8/4`), each specified local time fires exactly once. A time
  that does not exist on a day fires at the first minute after the gap, and times that thereby coincide fire
  once: if 02:00-03:00 is skipped, `0,30 2 * * *` fires once, at 03:00. A time that occurs twice fires only
  the first time. A day that a zone skipped entirely (Apia, 2011-12-30) is one long gap.
- With `*` or `*/n` as the hour, the schedule follows elapsed time and fires at every real minute at which the
  wall clock matches. When clocks go back, both occurrences fire. When they go forward, the skipped times do
  not.

A slot is a scheduled run time. Slots are whole wall clock minutes and are returned in UTC.
"""

from __future__ import annotations

from bisect import bisect_left
from datetime import UTC, date, datetime, time, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from croniter import croniter

from schedules.cron.fields import CronError, ParsedCron, parse
from schedules.cron.zones import find_offset_change, first_instant_at, get_zone, zone_warnings

__all__ = ["CronError", "check", "next_run", "previous_run", "upcoming", "warnings"]

MINUTE = timedelta(minutes=1)
DAY = timedelta(days=1)


def check(expression: str, timezone: str) -> None:
    """Validate a cron expression and a time zone.

    Raises `CronError` for invalid fields, an unknown time zone, or a date that never occurs.
    """
    parse(expression)
    get_zone(timezone)


def warnings(expression: str, timezone: str = "UTC") -> list[str]:
    """Return warnings about parts of the timing that may be unintended. Raises `CronError`."""
    fields = parse(expression)
    if not (fields.day_set and fields.weekday_set):
        return zone_warnings(timezone)
    return [
        "Day of month and day of week are both set, so the schedule runs on days that match either field. "
        "Use * for the field that should be ignored.",
        *zone_warnings(timezone),
    ]


def next_run(expression: str, timezone: str, after: datetime) -> datetime:
    """Return a cron expression's first run time strictly after `after`, in UTC.

    `after` must be an aware datetime. Raises `CronError`.
    """
    if after.tzinfo is None:
        raise ValueError("next_run requires a timezone-aware datetime")
    fields, zone = parse(expression), get_zone(timezone)
    step = _next_elapsed if fields.follows_elapsed_time else _next_fixed
    return step(fields, zone, after.astimezone(UTC))


def upcoming(expression: str, timezone: str, after: datetime, count: int) -> list[datetime]:
    """Return a cron expression's next `count` run times after `after`, in UTC. Raises `CronError`."""
    slots: list[datetime] = []
    for _ in range(count):
        after = next_run(expression, timezone, after)
        slots.append(after)
    return slots


def _next_fixed(fields: ParsedCron, zone: ZoneInfo, after: datetime) -> datetime:
    wall = after.astimezone(zone).replace(tzinfo=None)
    while True:
        wall = _next_wall_time(fields, wall.replace(second=0, microsecond=0) + MINUTE)
        slot = first_instant_at(zone, wall)
        if slot > after:
            return slot


def _next_elapsed(fields: ParsedCron, zone: ZoneInfo, after: datetime) -> datetime:
    local = after.astimezone(zone)
    moment = after - timedelta(seconds=local.second, microseconds=local.microsecond) + MINUTE
    while True:
        wall = moment.astimezone(zone).replace(tzinfo=None)
        wanted = _next_wall_time(fields, wall)
        if wanted == wall:
            return moment
        moment = _next_candidate(zone, wanted, moment)


def _next_candidate(zone: ZoneInfo, wanted: datetime, moment: datetime) -> datetime:
    """Return the next instant after `moment` at which local time could match the cron expression.

    `wanted` is the next matching wall clock time. If the clocks go back before then, the result is the moment
    of that change, because earlier times repeat from there. After the change, it advances a minute at a time
    until the repeated period is over.
    """
    instant = first_instant_at(zone, wanted)
    again = moment.astimezone(zone).replace(fold=1).astimezone(UTC)
    if again > moment:
        instant = min(instant, find_offset_change(zone, moment, again))
    return max(instant, moment + MINUTE)


def previous_run(expression: str, timezone: str, before: datetime, not_before: datetime) -> datetime | None:
    """Return the latest run between `not_before` and `before` inclusive, in UTC, or None.

    A binary search keeps this fast even for a year of runs every minute. Raises `CronError`.
    """
    slot = next_run(expression, timezone, not_before - timedelta(microseconds=1))
    if slot > before:
        return None
    if next_run(expression, timezone, slot) > before:
        return slot
    none_after = before
    while none_after - slot >= MINUTE:
        middle = slot + (none_after - slot) / 2
        later = next_run(expression, timezone, middle)
        if later <= before:
            slot = later
        else:
            none_after = middle
    return slot


def _next_wall_time(fields: ParsedCron, wall: datetime) -> datetime:
    """Return the first naive time from `wall` on that matches the cron fields.

    Clock changes are ignored.
    """
    today = wall.date()
    if _next_day(fields.day_fields, today) == today:
        later = _next_time_of_day(fields, wall)
        if later is not None:
            return datetime.combine(today, later)
    first = time(fields.hours[0], fields.minutes[0])
    return datetime.combine(_next_day(fields.day_fields, today + DAY), first)


@lru_cache(maxsize=8192)
def _next_day(days: str, first: date) -> date:
    """Return the first date from `first` on that matches `days`, the last three cron fields."""
    eve = datetime.combine(first, time()) - MINUTE
    found: datetime = croniter(f"0 0 {days}", eve).get_next(datetime)
    return found.date()


def _next_time_of_day(fields: ParsedCron, wall: datetime) -> time | None:
    """Return the first time of day from `wall` on that matches the cron hours and minutes.

    Return None if none is left that day.
    """
    at = bisect_left(fields.hours, wall.hour)
    if at < len(fields.hours) and fields.hours[at] == wall.hour:
        left = bisect_left(fields.minutes, wall.minute)
        if left < len(fields.minutes):
            return time(wall.hour, fields.minutes[left])
        at += 1
    return time(fields.hours[at], fields.minutes[0]) if at < len(fields.hours) else None
