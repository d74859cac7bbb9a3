"""The figures of the report."""

from __future__ import annotations

from datetime import timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.contrib.auth.models import User
from django.db import transaction
from django.utils import timezone

from dashboard.accounts.ownership_transfer import transfer_ownership
from dashboard.accounts.transfer_scope import TransferScope
from jobs.catalog import deletion
from jobs.errors import InvalidValue
from jobs.history.wipe import delete_account_data
from jobs.models import BackupCopy, BackupJob, Database, RestoreJob, Storage
from jobs.models.instance import Instance
from schedules.models import SkippedSlot
from schedules.report.build import build_report
from schedules.report.period import Period, read_period
from schedules.tick import tick
from tests.schedules.conftest import MakeSchedule
from tests.schedules.report.conftest import DAY, add_database, day, drill, report, rows, run

pytestmark = pytest.mark.django_db


def gap(row: dict[str, Any]) -> tuple[str | None, str | None]:
    return row["longest_gap_since"], row["longest_gap_until"]


def days(first: float, last: float) -> tuple[str, str]:
    return day(first).isoformat(), day(last).isoformat()


@pytest.mark.parametrize(
    ("added", "backups", "expected"),
    [
        (0, [], (0, 20)),
        (14, [], (14, 20)),
        (0, [9, 11, 16, 19], (11, 16)),
        (0, [1, 3, 11, 15, 19], (3, 11)),
        (0, [9, 11, 12, 25], (12, 20)),
        (0, [8, 30], (8, 20)),
        (12, [2, 11, 17, 19], (12, 17)),
        (0, [9.5, 10, 16, 20], (10, 16)),
    ],
)
def test_reports_longest_gap_between_backups_includes_gaps_at_the_period_edges(
    user: User, added: int, backups: list[float], expected: tuple[int, int]
) -> None:
    database = add_database(user, "shop", added)
    for ended in backups:
        run(database, ended)

    row = rows(user)["shop"]

    assert gap(row) == days(*expected)
    assert row["longest_gap_seconds"] == (expected[1] - expected[0]) * DAY
    assert row["completed"] == sum(10 <= ended < 20 for ended in backups)


def test_only_completed_full_backups_end_a_backup_gap_in_the_report(
    superuser: User, database: Database
) -> None:
    run(database, 9)
    run(database, 10)
    run(database, 12, "failed")
    run(database, 13, "cancelled")
    run(database, 14, flags={"schema_only": True})
    run(database, 15, flags={"tables": ["orders"]})
    base = run(database, 16, flags={"physical": True}, database_name="cluster")
    BackupJob.objects.filter(pk=base.pk).update(database=None)
    run(database, 19, flags={"exclude_tables": ["log"]}, storage_key="a.dump.age", expired_at=day(30))
    RestoreJob.objects.create(
        user=database.user, mode="drill", database_name="cluster", recovery={"server_id": "1"},
        status="completed", proof="proven", completed_at=day(17),
    )  # fmt: skip

    found = rows(superuser)

    shop, server = found["shop"], found["cluster"]
    counts = [shop[name] for name in ("completed", "failed", "cancelled", "partial", "encrypted")]
    assert (counts, gap(shop)) == ([4, 1, 1, 2, 1], days(10, 19))
    assert (server["kind"], server["completed"], server["drills_passed"]) == ("server", 1, 1)
    assert gap(server) == (None, None)
    assert list(rows(database.user)) == ["shop"]


def test_report_distinguishes_renamed_removed_and_re_added_databases(user: User, database: Database) -> None:
    run(database, 11, database_name="former name")
    old, silent = add_database(user, "old"), add_database(user, "silent")
    for each, ended in [(old, 9), (old, 12), (old, 13), (silent, 5), (silent, 25)]:
        run(each, ended)
    Database.objects.exclude(pk=database.pk).delete()
    add_database(user, "old", 18)
    add_database(user, "later", 21)

    found = [(row["database"], row["kind"], row["completed"], gap(row)) for row in report(user)["databases"]]

    assert found == [
        ("old", "database", 0, days(18, 20)),
        ("old", "removed", 2, days(9, 12)),
        ("shop", "database", 1, days(0, 11)),
        ("silent", "removed", 0, days(5, 20)),
    ]


def test_report_notes_erased_history_and_does_not_count_it_as_a_backup_gap(
    user: User, database: Database
) -> None:
    Instance.objects.update_or_create(only=True, defaults={"history_since": day(15)})
    for ended in (1, 14, 17, 19):
        run(database, ended)

    found = report(user)

    assert found["history_since"] == day(15).isoformat()
    assert "before 2024-01-16 00:00:00 UTC is incomplete" in found["notes"][0]
    assert gap(found["databases"][0]) == days(14, 17)
    assert gap(rows(user, 2, 12)["shop"]) == (None, None)
    assert report(user, 15, 20)["notes"] == []


@pytest.mark.parametrize(
    ("endpoint", "state", "expected"),
    [
        ("https://s3.example.com", "good", 1),
        ("https://s3.example.com", "writing", 0),
        ("https://db.example.com:9000", "good", 0),
        ("http://localhost:9000", "good", 0),
    ],
)
def test_reports_offsite_copy_count_is_unchanged_after_the_backup_expires(
    user: User, database: Database, endpoint: str, state: str, expected: int
) -> None:
    storage = Storage.objects.create(user=user, name="bucket", kind="s3", bucket="b", endpoint=endpoint)
    backup = run(database, 11)
    copy = BackupCopy.objects.create(
        backup=backup, storage=storage, state=state, is_first=False, size=1, sha256=backup.sha256,
        completed_at=day(11) if state == "good" else None,
    )  # fmt: skip
    assert rows(user)["shop"]["offsite"] == expected

    with transaction.atomic():
        deletion.mark_backup(backup)
    deletion._delete_row(copy)

    assert not BackupJob.objects.exists()
    assert rows(user)["shop"]["offsite"] == expected


def test_report_lists_drills_under_the_tested_database_with_their_restore_times(
    user: User, database: Database
) -> None:
    backup, staging = run(database, 11), add_database(user, "staging")
    drill(backup, 12, proof="proven", restore_seconds=4.0)
    drill(backup, 13, proof="partly", restore_seconds=9.5, database=staging, target_name="staging")
    drill(backup, 14, proof="failed", status="failed")
    drill(backup, 15, status="failed")
    drill(backup, 20, proof="proven", restore_seconds=99.0)

    found = rows(user)

    assert [(each["result"], each["restore_seconds"]) for each in found["shop"]["drills"]] == [
        ("passed", 4.0), ("passed_with_gaps", 9.5), ("failed", None), ("inconclusive", None),
    ]  # fmt: skip
    assert (found["shop"]["slowest_restore_seconds"], found["staging"]["drills"]) == (9.5, [])


@pytest.mark.parametrize("skip_missed", [False, True])
def test_report_counts_each_run_missed_during_downtime_in_the_period_it_was_due(
    user: User, database: Database, make_schedule: MakeSchedule, skip_missed: bool
) -> None:
    schedule = make_schedule(cron_expression="0 */6 * * *", next_run_at=day(12), skip_missed=skip_missed)
    assert "overdue since 2024-01-13" in rows(user)["shop"]["notes"][0]

    tick()
    schedule.delete()

    assert [rows(user, *period)["shop"]["skipped"] for period in [(1, 12), (10, 20), (20, 21)]] == [0, 32, 4]
    database.delete()
    assert (rows(user)["shop"]["kind"], rows(user)["shop"]["skipped"]) == ("removed", 32)


def test_report_history_follows_an_ownership_transfer_and_is_deleted_with_user_data(
    user: User, other_user: User, superuser: User, database: Database, make_schedule: MakeSchedule
) -> None:
    SkippedSlot.objects.create(schedule=make_schedule(), slot=day(11), reason="…")
    run(database, 12, expired_at=day(30))

    transfer_ownership(TransferScope(user, frozenset([database.pk])), other_user, by=superuser)

    moved = rows(other_user)["shop"]
    assert (rows(user), moved["skipped"], moved["completed"]) == ({}, 1, 1)
    delete_account_data(other_user)
    assert rows(superuser) == {}


def test_report_query_count_does_not_grow_with_the_number_of_databases(
    user: User, django_assert_max_num_queries: Any
) -> None:
    for number in range(20):
        drill(run(add_database(user, f"db{number}"), 11), 12)

    with django_assert_max_num_queries(16):
        build_report(Period(day(10), day(20)), by=user)


def test_report_period_dates_cover_whole_days_and_never_end_in_the_future() -> None:
    assert read_period("2024-01-11", "2024-01-20") == Period(day(10), day(20))
    assert read_period(None, "2024-02-10 00:00") == Period(day(10), day(40))
    short = read_period("2024-03-31", "2024-03-31", ZoneInfo("Europe/Berlin"))
    assert short.until - short.since == timedelta(hours=23)
    assert read_period("2024-01-01", "9000-01-01").until <= timezone.now()


@pytest.mark.parametrize(
    ("since", "until", "field"),
    [
        ("2024-02-30", None, "since"),
        ("", None, "since"),
        ("9000-01-01", None, "since"),
        ("2024-02-02", "2024-02-01", "since"),
        (None, "9999-12-31", "until"),
        (None, "0001-01-01", "until"),
        (None, "last week", "until"),
    ],
)
def test_invalid_report_period_is_rejected_and_the_field_is_named(
    since: str | None, until: str | None, field: str
) -> None:
    with pytest.raises(InvalidValue) as refused:
        read_period(since, until)
    assert refused.value.field == field
