"""Cron expressions and time zones as people type them."""

from __future__ import annotations

import pytest

from schedules import cron
from schedules.cron.user_input import read_timing, read_zone


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ('"0 3 * * *"', "0 3 * * *"),
        ("\u201c0\u00a03 * * *\u201d\u200b\n", "0 3 * * *"),
        ("0 3 * * * # nightly", "0 3 * * *"),
        ("0 3 ? * MON", "0 3 * * MON"),
        ("0 3 1 * ?", "0 3 1 * *"),
        ("0 3 * * Monday", "0 3 * * mon"),
        ("0 3 * Sept Tues\u2013Thursday", "0 3 * sep tue-thu"),
        ("0 3 * * mon, fri", "0 3 * * mon,fri"),
        ("Daily", "@daily"),
    ],
)
def test_typed_cron_expression_is_normalized_to_standard_form(typed: str, stored: str) -> None:
    assert read_timing(typed, None) == (stored, "UTC")


@pytest.mark.parametrize("zone", [None, "europe/berlin"])
@pytest.mark.parametrize("prefix", ["CRON_TZ=Europe/Berlin", 'TZ="Europe/Berlin"'])
def test_cron_tz_prefix_sets_the_time_zone(prefix: str, zone: str | None) -> None:
    assert read_timing(f"{prefix} 0 3 * * *", zone) == ("0 3 * * *", "Europe/Berlin")


@pytest.mark.parametrize(
    ("typed", "says"),
    [
        ("CRON_TZ=Europe/Berlin 0 3 * * *", "give Europe/Berlin as the time zone by itself"),
        ("0 3 * * * /usr/local/bin/backup.sh", "leave the command out"),
        ("0 3 * * * root PGPASSWORD=s3cret pg_dump " + "x" * 200, "leave the command out"),
        ("@daily backup.sh", "leave the command out"),
        ("0 0 3 ? * MON-FRI", "seconds and years are not supported"),
        ("0 3 ? * 2", "1 is Sunday in Quartz"),
        ("0 3 * * Mondays", "day of week: 'Mondays' is invalid"),
        ("every day at 3 in the morning", "five fields are required"),
    ],
)
def test_ambiguous_cron_input_is_rejected_with_advice_and_without_echoing_secrets(
    typed: str, says: str
) -> None:
    with pytest.raises(cron.CronError, match=says) as caught:
        read_timing(typed, "UTC")
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    ("typed", "name"),
    [
        ("europe/berlin", "Europe/Berlin"),
        ("America/New York", "America/New_York"),
        ("'America / Port au Prince'", "America/Port-au-Prince"),
        ("utc", "UTC"),
        ("etc/gmt-2", "Etc/GMT-2"),
    ],
)
def test_time_zone_lookup_ignores_case_spaces_and_quotes(typed: str, name: str) -> None:
    assert read_zone(typed) == name


@pytest.mark.parametrize(
    ("typed", "says"),
    [
        ("GMT+2", r"UTC\+2 all year, use Etc/GMT-2 \(Etc names reverse the sign"),
        ("UTC+2", "use Etc/GMT-2"),
        ("UTC \u221205:00", r"use Etc/GMT\+5"),
        ("+05:30", r"; use the name of a place, such as Europe/Berlin\.$"),
        ("CEST", "; abbreviations are ambiguous"),
        ("WEST", "; abbreviations are ambiguous"),
        ("Asia/Bangalore", "; use an IANA name"),
        ("New York", r"did you mean America/New_York\?"),
    ],
)
def test_unknown_time_zone_error_never_suggests_a_zone_with_another_offset(typed: str, says: str) -> None:
    with pytest.raises(cron.CronError, match=says):
        read_zone(typed)


def test_etc_gmt_time_zone_gets_a_warning_about_its_reversed_sign() -> None:
    (warning,) = cron.warnings("@daily", "Etc/GMT+2")
    assert "is UTC-2" in warning
