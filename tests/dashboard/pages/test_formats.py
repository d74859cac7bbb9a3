from __future__ import annotations

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django.utils import timezone

from dashboard.pages.common import formats
from dashboard.pages.common.local_times import localize_message, localize_timestamps
from jobs.kinds import BY_NAME
from jobs.runtime.summaries import JobSubject

NOW = datetime(2026, 3, 4, 12, 0, tzinfo=UTC)


@pytest.mark.parametrize(
    ("count", "shown"),
    [
        (None, formats.EMPTY_VALUE),
        (0, "0 B"),
        (999, "999 B"),
        (1000, "1.00 kB"),
        (15_300_000, "15.3 MB"),
        (154_000_000, "154 MB"),
        (999_999_999, "1.00 GB"),
        (1_250_000_000, "1.25 GB"),
        (5 * 10**12, "5.00 TB"),
        (10**19, "10000 PB"),
    ],
)
def test_byte_counts_are_formatted_with_decimal_units(count: int | None, shown: str) -> None:
    assert formats.size(count) == shown


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [
        (None, formats.EMPTY_VALUE),
        (-3, "0.0s"),
        (0.42, "0.4s"),
        (12, "12s"),
        (59.7, "1m"),
        (192, "3m 12s"),
        (3600, "1h"),
        (7512, "2h 5m"),
        (86400 * 3 + 4 * 3600, "3d 4h"),
    ],
)
def test_durations_are_formatted_with_at_most_two_units(seconds: float | None, shown: str) -> None:
    assert formats.duration(seconds) == shown


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [
        (0, "just now"),
        (-10, "in a moment"),
        (50, "1 minute ago"),
        (300, "5 minutes ago"),
        (3599, "59 minutes ago"),
        (7200, "2 hours ago"),
        (-7200, "in 2 hours"),
        (60 - 86400 * 7, "in 7 days"),
        (86400 * 45, "1 month ago"),
        (86400 * 800, "2 years ago"),
    ],
)
def test_timestamps_are_formatted_as_relative_times(seconds: int, shown: str) -> None:
    assert formats.age(NOW - timedelta(seconds=seconds), NOW) == shown


def test_relative_time_has_the_exact_timestamp_as_its_tooltip() -> None:
    assert 'title="2026-03-04 12:00:00 UTC"' in formats.when(NOW)
    assert formats.when(None) == formats.EMPTY_VALUE


def test_timestamps_in_stored_text_are_converted_to_the_viewers_time_zone() -> None:
    with timezone.override("Europe/Berlin"):
        assert localize_timestamps("shop, 2026-11-30 23:27 UTC") == "shop, 2026-12-01 00:27 CET"
        for text in ("dump.sql", "2026-13-01 10:00 UTC.dump", "0001-01-01 00:00 UTC 9999-12-31 23:59 UTC"):
            assert localize_timestamps(text).endswith(text[-10:])


@pytest.mark.parametrize(
    ("year", "zone", "shown"),
    [
        (9999, "Pacific/Kiritimati", "9999-12-31 23:00:00 UTC"),
        (2026, "Asia/Tokyo", "2027-01-01 08:00:00 JST"),
    ],
)
def test_timestamp_falls_back_to_utc_if_its_local_time_is_after_year_9999(
    year: int, zone: str, shown: str
) -> None:
    """As somebody may have written it into the database."""
    with timezone.override(ZoneInfo(zone)):
        assert formats.exact(datetime(year, 12, 31, 23, tzinfo=UTC)) == shown


def test_backticks_in_a_message_become_escaped_code_elements() -> None:
    assert formats.codes("Run `a <b>` & `c`.") == "Run <code>a &lt;b&gt;</code> &amp; <code>c</code>."


def test_status_badge_has_a_colour_an_icon_and_an_escaped_label() -> None:
    badge = formats.status("failed", "<b>")
    assert "badge-failed" in badge
    assert formats.ICONS["failed"] in badge
    assert "&lt;b&gt;" in badge
    assert "badge-pending" in formats.status('"><script>')


def test_target_description_adds_the_connection_name_only_if_it_differs() -> None:
    assert JobSubject(BY_NAME["restore"], "shop", "shop").name == "shop"
    assert JobSubject(BY_NAME["restore"], "shop", "copy").name == "copy (via shop)"


def test_times_in_commands_and_quoted_text_stay_in_utc() -> None:
    copied = """Use `--at "2026-11-30 23:27 UTC"` or '2026-11-30 23:27 UTC'."""
    with timezone.override("Europe/Berlin"):
        shown = localize_message(f"It ends at 2026-11-30 23:27:01.500000 UTC. {copied}")
    assert shown == f"It ends at 2026-12-01 00:27:01.500000 CET. {copied}"
