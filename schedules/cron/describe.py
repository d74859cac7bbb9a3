"""Descriptions of cron expressions in plain English."""

from __future__ import annotations

from functools import lru_cache

from cron_descriptor import ExpressionDescriptor, Options

from schedules.cron.fields import expand_shorthand, format_values, parse


@lru_cache(maxsize=4096)
def describe_cron(expression: str) -> str:
    """Describe a cron expression in English, with a 24-hour clock and no time zone.

    For example, `30 2 * * mon` is "At 02:30, only on Monday". Raises `CronError`.
    """
    fields, texts = parse(expression), expand_shorthand(expression).split()
    times = f"{_step_or_list(texts[0], fields.minutes, 60)} {_step_or_list(texts[1], fields.hours, 24)}"
    month = _range_or_list(texts[3], fields.months, 12)
    if fields.matches_all_days:
        return _describe(f"{times} * {month} *")
    day, weekday = _range_or_list(texts[2], fields.days, 31), _range_or_list(texts[4], fields.weekdays, 7)
    if not (fields.day_set and fields.weekday_set):
        return _describe(f"{times} {day} {month} {weekday}")
    by_day, by_weekday = _describe(f"{times} {day} {month} *"), _describe(f"{times} * {month} {weekday}")
    return f"{by_day}; also {by_weekday[0].lower()}{by_weekday[1:]}"


def _step_or_list(text: str, values: tuple[int, ...], size: int) -> str:
    """Rewrite a cron field for description, keeping a step such as `*/15` only if it is regular.

    An irregular step becomes a list of its values. "Every 15 minutes" is accurate, but "every 7 minutes" is
    not, because the hour's last interval is shorter.
    """
    _, slash, step = text.partition("/")
    if slash and "," not in text and len(values) > 1 and ("-" in text or size % int(step) == 0):
        return text
    return _range_or_list(text, values, size)


def _range_or_list(text: str, values: tuple[int, ...], size: int) -> str:
    """Return a cron field unchanged if it is a simple range, otherwise as a list of its values."""
    is_range = "-" in text and "," not in text and "/" not in text
    return text if is_range and 1 < len(values) < size else format_values(values, size)


def _describe(text: str) -> str:
    every_hour = text.split()[1].startswith("*")
    # Verbose output gives "At 02:30, every day", which "Every 6 hours" does not need. The text is English
    # regardless of the server's locale.
    options = Options(use_24hour_time_format=True, verbose=not every_hour, locale_code="en_US")
    description: str = ExpressionDescriptor(text, options).get_description()
    return description
