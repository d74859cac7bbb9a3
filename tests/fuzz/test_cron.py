"""Any cron expression is parsed or rejected with a message, and run times strictly increase."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from hypothesis import example, given
from hypothesis import strategies as st

from schedules import cron
from schedules.cron.describe import describe_cron
from schedules.cron.fields import CronError
from schedules.cron.user_input import read_timing
from schedules.cron.zones import zone_names
from tests.fuzz.profile import examples
from tests.fuzz.strategies import anything

ZONES = sorted(zone_names())
NAMED = [
    "UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Africa/Cairo", "Asia/Beirut",
    "Pacific/Apia",
    "America/Havana", "Africa/Casablanca", "Antarctica/Troll", "Asia/Kathmandu", "America/St_Johns",
]  # fmt: skip
zones = st.sampled_from(NAMED) | st.sampled_from(ZONES)
values = st.integers(0, 60).map(str) | st.sampled_from(
    ["*", "mon", "SUN", "jan", "dec", "7", "L", "#", "?", "9" * 90]
)
items = st.one_of(
    values, st.builds("{}/{}".format, values, values), st.builds("{}-{}".format, values, values),
    st.builds("{}-{}/{}".format, values, values, values),
)  # fmt: skip
fields = st.lists(items, min_size=1, max_size=3).map(",".join)
arbitrary_expressions = st.lists(fields, min_size=4, max_size=6).map(" ".join)


def _field(low: int, high: int) -> st.SearchStrategy[str]:
    number = st.integers(low, high)
    several = st.lists(number, min_size=1, max_size=3).map(lambda found: ",".join(map(str, found)))
    between = st.tuples(number, number).map(lambda ends: f"{min(ends)}-{max(ends)}")
    return st.just("*") | several | between | st.integers(1, high - low + 1).map("*/{}".format)


valid_expressions = st.tuples(_field(0, 59), _field(0, 23), _field(1, 31), _field(1, 12), _field(0, 6)).map(
    " ".join
)
moments = st.datetimes(datetime(1971, 1, 1), datetime(2090, 1, 1)).map(
    lambda moment: moment.replace(tzinfo=UTC)
)


@examples(150)
@given(
    arbitrary_expressions | valid_expressions | anything | st.sampled_from(["@daily", "@reboot", "@"]),
    zones | anything,
    moments,
)
@example("0 0 29 2 *", "UTC", datetime(2089, 1, 1, tzinfo=UTC))
def test_any_cron_expression_is_parsed_or_rejected_with_a_short_message(
    expression: str, zone: str, after: datetime
) -> None:
    try:
        slot = cron.next_run(expression, zone, after)
    except CronError as error:
        assert 0 < len(str(error)) < 1000  # noqa: PT017
        return
    cron.check(expression, zone)
    assert slot > after
    assert slot.tzinfo is UTC
    assert isinstance(cron.warnings(expression), list)
    assert describe_cron(expression)


@examples(60)
@given(valid_expressions, zones, moments, st.timedeltas(timedelta(0), timedelta(days=400)))
def test_cron_run_times_strictly_increase_and_none_is_skipped(
    expression: str, zone: str, after: datetime, more: timedelta
) -> None:
    try:
        slots = cron.upcoming(expression, zone, after, 4)
    except CronError:
        return
    assert slots == sorted(set(slots))
    assert cron.next_run(expression, zone, after + more) >= slots[0]
    for before, slot in zip([after, *slots], slots, strict=False):
        middle = before + (slot - before) / 2
        assert cron.next_run(expression, zone, middle) == slot
        assert cron.previous_run(expression, zone, slot, after) == slot
        assert cron.next_run(expression, zone, slot - timedelta(microseconds=1)) == slot


@examples(100)
@given(
    st.sampled_from(["", '"', "CRON_TZ=Asia/Tokyo ", "TZ= "]),
    arbitrary_expressions | valid_expressions | anything,
    st.sampled_from(["", '"', " # note", " /bin/true"]),
    st.none() | zones.map(str.lower) | anything,
)
def test_accepted_cron_input_is_normalized_to_a_valid_and_stable_form(
    before: str, expression: str, after: str, zone: str | None
) -> None:
    try:
        stored = read_timing(before + expression + after, zone)
    except CronError:
        return
    cron.check(*stored)
    assert read_timing(*stored) == stored


@examples(60)
@given(valid_expressions, st.sampled_from(ZONES))
def test_standard_cron_expression_and_time_zone_are_stored_unchanged(expression: str, zone: str) -> None:
    try:
        cron.check(expression, zone)
    except CronError:
        return
    assert read_timing(expression, zone) == (expression, zone)
