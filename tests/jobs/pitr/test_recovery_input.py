"""Typed times and untrusted tar files, without a server."""

import io
import tarfile
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from jobs import times
from jobs.errors import ServiceError
from jobs.pitr.recovery import unpack
from jobs.runtime.interface import JobFailed
from jobs.times import format_time, parse_bound, parse_time
from pgbr.postgres.client.errors import CorruptArchive

MOMENT = datetime(2025, 3, 1, 8, 30, 5, 250000, UTC)
BERLIN = ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize(
    "text",
    [
        "2025-03-01 08:30:05.25",
        " 2025-03-01  8:30:05,250 utc\n",
        "2025-03-01t08:30:05.250000999Z",
        "2025-03-01 08:30:05.25+00",
        "2025-03-01T09:30:05.250+01:00",
        "2025-03-01 03:00:05.25 -0530",
        "2025-03-01 09:30:05.25 UTC+1",
        "2025-03-01 09:30:05.25 Europe/Berlin",
        "2025-03-01 09:30:05.25 europe/berlin",
        "2025-03-01 03:30:05.25-05:00",
        "2025-03-01 8:30:05.25 AM",
        format_time(MOMENT),
    ],
)
def test_recovery_time_is_parsed_in_iso_offset_and_zone_name_formats(text):
    assert parse_time(text) == MOMENT


def test_default_time_zone_applies_only_if_the_typed_time_has_none():
    assert parse_time("2025-03-01 09:30", BERLIN) == parse_time("2025-03-01 08:30Z", BERLIN)
    assert format_time(MOMENT, BERLIN) == "2025-03-01 09:30:05.250000 CET"


def test_displayed_time_with_a_zone_abbreviation_parses_back_to_the_same_moment():
    repeated = [datetime(2025, 10, 26, hour, 30, tzinfo=UTC) for hour in (0, 1)]
    for moment in (MOMENT, *repeated):
        assert parse_time(format_time(moment, BERLIN), BERLIN) == moment
    for text in ("2025-03-01 09:30 CEST", "2025-03-01 09:30 EST"):
        with pytest.raises(ServiceError, match="not a known time zone"):
            parse_time(text, BERLIN)


def test_a_time_without_a_date_is_the_most_recent_one_in_its_zone(monkeypatch):
    class Frozen(datetime):
        @classmethod
        def now(cls, _):
            return datetime(2025, 10, 26, 23, 30, tzinfo=UTC)  # Berlin's clocks went back that morning.

    monkeypatch.setattr(times, "datetime", Frozen)
    for text, expected in [
        ("0:30", "2025-10-26 23:30:00"),
        ("00:30:01", "2025-10-25 22:30:01"),
        ("14:30 CET", "2025-10-26 13:30:00"),
        ("23:31 UTC", "2025-10-25 23:31:00"),
        ("08:00 Asia/Tokyo", "2025-10-26 23:00:00"),
        ("20:00-05", "2025-10-26 01:00:00"),
        ("20:00-05:00", "2025-10-26 01:00:00"),
        ("09:00 UTC-10:00", "2025-10-26 19:00:00"),
        ("08:00 America/Lima", "2025-10-26 13:00:00"),
        ("2:30 PM", "2025-10-26 13:30:00"),
        ("3am", "2025-10-26 02:00:00"),
        ("yesterday 3 PM", "2025-10-26 14:00:00"),
        ("2025-10-01 12am UTC", "2025-10-01 00:00:00"),
        ("12:10am", "2025-10-26 23:10:00"),
        ("12:10 p.m. UTC", "2025-10-26 12:10:00"),
        ("Yesterday 14:30", "2025-10-26 13:30:00"),
        ("yesterday at 2:30 pm UTC", "2025-10-25 14:30:00"),
        ("today 14:30", "2025-10-27 13:30:00"),
    ]:
        assert format_time(parse_time(text, BERLIN)) == f"{expected} UTC", text
    with pytest.raises(ServiceError, match="clocks change"):
        parse_time("02:30", BERLIN)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("now", 0), ("90s ago", 90), ("2 Hours ago", 7200), ("an hour ago", 3600), ("1 week ago", 604800)],
)
def test_relative_times_such_as_2_hours_ago_are_parsed(text, seconds):
    before = datetime.now(UTC)
    assert before <= parse_time(text) + timedelta(seconds=seconds) <= datetime.now(UTC)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        *(
            (text, "not a date with a time")
            for text in (
                "",
                "14:30 PM",
                "0:30 AM",
                "14",
                "13pm",
                "3am-4",
                "a month ago",
                "25:30",
                "1/3/2025 14:30",
                "\0",
            )
        ),
        ("2025-02-30 10:00", "not a date with a time"),
        ("0001-01-01 00:00+05", "not a date with a time"),
        ("2025-03-01 10:00+25", "not a date with a time"),
        ("10:00+25", "not a date with a time"),
        ("10:00+14:30", "not a date with a time"),
        ("2025-03-01 10:00-13", "not a date with a time"),
        ("23:50-00:10", "not a date with a time"),
        ("14:00-14:20", 'period.*"14:00"'),
        ("2025-03-01 09:00-09:20", 'period.*"2025-03-01 09:00"'),
        ("9:00-10:00", 'period.*"9:00 UTC-10:00"'),
        ("yesterday 09:00 - 10:00", "period"),
        ("yesterday 23:00-01:00", "period"),
        ("yesterday 11:30-1:00", "period"),
        ("2:00 PM-3:00", "period"),
        ("1h", '"1h ago"'),
        ("2025-03-01", '"2025-03-01 00:00"'),
        ("yesterday", '"yesterday 00:00"'),
        ("2025-03-01 10:00 CST", "not a known time zone"),
        ("2025-03-01 10:00 ../x", "not a known time zone"),
        ("2025-03-01 10:00 America/Indiana", "not a known time zone"),
        ("2025-10-26 02:30 Europe/Berlin", r"\+0200 or \+0100"),
        ("2025-03-30 02:30 Europe/Berlin", "clocks change"),
    ],
)
def test_invalid_or_ambiguous_recovery_times_are_refused(text, message):
    with pytest.raises(ServiceError, match=message):
        parse_time(text)


def test_a_search_includes_the_whole_day_that_starts_or_ends_it():
    assert format_time(parse_bound(" 2025-10-26", BERLIN, is_end=False)) == "2025-10-25 22:00:00 UTC"
    assert format_time(parse_bound("2025-10-26", BERLIN, is_end=True)) == "2025-10-26 22:59:59.999999 UTC"
    before = datetime.now(UTC)
    start = parse_bound("Yesterday", is_end=False)
    assert before - timedelta(days=2) < start <= datetime.now(UTC) - timedelta(days=1)
    assert (start.hour, start.minute) == (0, 0)
    assert before <= parse_bound("today", is_end=True) <= datetime.now(UTC)
    for text in ("2025-02-30", "9999-12-31"):
        with pytest.raises(ServiceError, match="not a valid date"):
            parse_bound(text, is_end=True)


def packed(*members: tuple[str, bytes], size: int = 1) -> list[bytes]:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, kind in members:
            info = tarfile.TarInfo(name)
            info.type, info.mode, info.linkname = kind, 0o4777, ".."
            info.size = size if kind == tarfile.REGTYPE else 0
            tar.addfile(info, io.BytesIO(bytes(size)))
    return [buffer.getvalue()]


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("../outside", tarfile.REGTYPE),
        ("base/../../outside", tarfile.DIRTYPE),
        ("{tmp}/outside", tarfile.REGTYPE),
        ("pg_wal", tarfile.SYMTYPE),
        ("copy", tarfile.LNKTYPE),
        ("pipe", tarfile.FIFOTYPE),
        ("tablespace_map", tarfile.REGTYPE),
        ("./PG_VERSION", tarfile.REGTYPE),
        ("PG_VERSION/below", tarfile.REGTYPE),
    ],
)
def test_base_backup_extraction_refuses_links_path_traversal_and_duplicate_members(tmp_path, name, kind):
    data = tmp_path / "data"
    data.mkdir()
    with pytest.raises(CorruptArchive, match="cannot be unpacked"):
        unpack.extract_tar(
            iter(packed(("PG_VERSION", tarfile.REGTYPE), (name.format(tmp=tmp_path), kind))), data
        )
    assert sorted(tmp_path.rglob("*")) == [data, data / "PG_VERSION"]
    assert (data / "PG_VERSION").stat().st_mode & 0o7777 == 0o600


def test_unpacking_stops_before_the_disk_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(unpack, "SPACE_CHECK_BYTES", 2**20)
    monkeypatch.setattr(unpack, "RESERVE_BYTES", 2**60)
    with pytest.raises(JobFailed, match="free disk space"):
        unpack.extract_tar(iter(packed(("big", tarfile.REGTYPE), size=2**22)), tmp_path)
    assert (tmp_path / "big").stat().st_size <= 2**20
