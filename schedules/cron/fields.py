"""A strict parser for five-field cron expressions, which rejects anything that could mislead."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cached_property, lru_cache


class CronError(ValueError):
    """An invalid cron expression or time zone. The message gives the field, the error and a fix."""


SHORTHANDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
MAX_DAYS_IN_MONTH = dict.fromkeys((4, 6, 9, 11), 30) | {2: 29}
ITEM_PATTERN = re.compile(
    r"(?P<low>\*|[0-9]+|[A-Za-z]+)(?:-(?P<high>[0-9]+|[A-Za-z]+))?(?:/(?P<step>[0-9]+))?"
)
MAX_EXPRESSION_CHARS = 200  # The length of the database column.


@dataclass(frozen=True)
class FieldSpec:
    name: str
    first: int
    last: int
    names: tuple[str, ...] = ()

    @property
    def allowed_values(self) -> str:
        named = f" or {self.names[0]}-{self.names[-1]}" if self.names else ""
        return f"{self.first}-{self.last}{named}"


FIELDS = (
    FieldSpec("minute", 0, 59),
    FieldSpec("hour", 0, 23),
    FieldSpec("day of month", 1, 31),
    FieldSpec("month", 1, 12, MONTHS),
    FieldSpec("day of week", 0, 7, WEEKDAYS),
)


@dataclass(frozen=True)
class ParsedCron:
    """A parsed cron expression: the sorted values of each field, with Sunday as 0."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: tuple[int, ...]
    months: tuple[int, ...]
    weekdays: tuple[int, ...]
    day_set: bool  # The field is not `*`.
    weekday_set: bool
    follows_elapsed_time: bool  # The hour is `*` or `*/n`.

    @property
    def matches_all_days(self) -> bool:
        """Return whether day of month and day of week are both set and one of them covers every day.

        A date needs to match only one of the two, so the schedule then runs on all days.
        """
        return self.day_set and self.weekday_set and (len(self.days) == 31 or len(self.weekdays) == 7)

    @cached_property
    def day_fields(self) -> str:
        """Return the day of month, month and day of week fields as cron text, such as "1,15 * *".

        Each field is a list of numbers, or `*` if the list is complete.
        """
        days, weekdays = format_values(self.days, 31), format_values(self.weekdays, 7)
        if self.matches_all_days:
            days = weekdays = "*"
        return f"{days} {format_values(self.months, 12)} {weekdays}"


def format_values(values: tuple[int, ...], size: int) -> str:
    """Format values as "1,15", or as "*" if all `size` values are present."""
    return "*" if len(values) == size else ",".join(map(str, values))


def expand_shorthand(expression: str) -> str:
    """Return a cron expression with single spaces and a shorthand such as `@daily` expanded.

    Raises `CronError` for an unknown shorthand.
    """
    text = " ".join(expression.split())
    if not text.startswith("@"):
        return text
    if text.lower() in SHORTHANDS:
        return SHORTHANDS[text.lower()]
    known = ", ".join(SHORTHANDS)
    raise CronError(f"{text!r} is not a supported shorthand. Use one of: {known}.")


@lru_cache(maxsize=4096)
def parse(expression: str) -> ParsedCron:
    """Parse a cron expression. Raises `CronError` with the field, the error and what is accepted."""
    if len(expression) > MAX_EXPRESSION_CHARS:
        raise CronError(
            f"the expression is longer than {MAX_EXPRESSION_CHARS} characters; split it into two schedules."
        )
    texts = expand_shorthand(expression).split()
    if len(texts) != len(FIELDS):
        raise CronError(_field_count_error(len(texts)))
    minutes, hours, days, months, weekdays = (
        _parse_field(field, text) for field, text in zip(FIELDS, texts, strict=True)
    )
    fields = ParsedCron(
        minutes,
        hours,
        days,
        months,
        weekdays,
        day_set=not _is_wildcard(texts[2]),
        weekday_set=not _is_wildcard(texts[4]),
        follows_elapsed_time=all(part.startswith("*") for part in texts[1].split(",")),
    )
    _reject_impossible_date(fields)
    return fields


def _field_count_error(count: int) -> str:
    wanted = "but five fields are required: minute, hour, day of month, month, day of week (30 2 * * *)"
    more = "; seconds and years are not supported" if count > len(FIELDS) else ""
    return f"the expression has {count} field{'' if count == 1 else 's'}, {wanted}{more}."


def _is_wildcard(text: str) -> bool:
    return text in ("*", "*/1")


def _parse_field(field: FieldSpec, text: str) -> tuple[int, ...]:
    found: set[int] = set()
    for part in text.split(","):
        found.update(_parse_item(field, part, text))
    if field.names == WEEKDAYS:
        found = {value % 7 for value in found}
    return tuple(sorted(found))


def _parse_item(field: FieldSpec, part: str, text: str) -> range:
    match = ITEM_PATTERN.fullmatch(part)
    if match is None or (match["low"] == "*" and match["high"]):
        raise CronError(_syntax_error(field, part, text))
    step = _parse_step(field, match["step"])
    low, high = _parse_bounds(field, match["low"], match["high"], stepped=match["step"] is not None)
    if low > high:
        raise CronError(
            f"{field.name}: the range {part!r} is reversed; "
            f"use {match['low']}-{field.last},{field.first}-{match['high']} instead."
        )
    return range(low, high + 1, step)


def _parse_bounds(field: FieldSpec, low: str, high: str | None, *, stepped: bool) -> tuple[int, int]:
    open_end = 6 if field.names == WEEKDAYS else field.last
    if low == "*":
        return field.first, open_end
    start = _parse_number(field, low)
    if high is None:
        return start, max(start, open_end) if stepped else start
    end = _parse_number(field, high)
    # In a range that ends on Sunday, such as fri-sun, Sunday is 7.
    return start, 7 if field.names == WEEKDAYS and end == 0 and start > 0 else end


def _parse_number(field: FieldSpec, text: str) -> int:
    if text.lower() in field.names:
        return field.names.index(text.lower()) + (1 if field.names == MONTHS else 0)
    if not text.isdigit():
        raise CronError(f"{field.name}: {text!r} is invalid; expected {field.allowed_values}.")
    number = int(text)
    if not field.first <= number <= field.last:
        raise CronError(f"{field.name}: {text} is out of range; expected {field.allowed_values}.")
    return number


def _parse_step(field: FieldSpec, text: str | None) -> int:
    if text is None:
        return 1
    step, most = int(text), 7 if field.names == WEEKDAYS else field.last - field.first + 1
    if not 1 <= step <= most:
        raise CronError(f"{field.name}: a step of {text} is out of range; expected 1-{most}.")
    return step


def _syntax_error(field: FieldSpec, part: str, text: str) -> str:
    if not part:
        return f"{field.name}: {text!r} has an extra comma."
    return (
        f"{field.name}: {part!r} is invalid; expected {field.allowed_values}. "
        "Use * for all values, a-b for a range, /n for a step and commas for a list."
    )


def _reject_impossible_date(fields: ParsedCron) -> None:
    if fields.weekday_set and fields.day_set:
        return
    if min(fields.days) > max(MAX_DAYS_IN_MONTH.get(month, 31) for month in fields.months):
        raise CronError(
            "day of month: this date never occurs, because none of the selected months has "
            f"a day {fields.days[0]}; February has at most 29 days, and April, June, September and "
            "November have 30."
        )
