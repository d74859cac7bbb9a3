"""The health of schedules, and the queries that compute it."""

from __future__ import annotations

import uuid
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext

from jobs.catalog.storages import default_storage
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, Storage
from schedules.health import ScheduleHealth, health_by_schedule, schedules_with_problems
from schedules.models import Schedule
from schedules.tick import tick
from tests.schedules.conftest import MakeSchedule, ago, clock
from tests.schedules.runs import Run
from tests.schedules.runs import run as run

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def health_of(schedule: Schedule) -> ScheduleHealth:
    return health_by_schedule(Schedule.objects.filter(id=schedule.id))[schedule.id]


def queue(schedule: Schedule, *, created_at: datetime | None = None, **columns: Any) -> QueuedJob:
    return QueuedJob.objects.create(
        queue="backup", user=schedule.user, schedule_id=schedule.id, created_at=created_at or clock(),
        **columns,
    )  # fmt: skip


ACTIVE: dict[str, Any] = {"status": "active", "claim_id": uuid.uuid4(), "locked_by": "w"}


def test_health_of_a_schedule_that_never_ran_has_only_its_next_run_time(make_schedule: MakeSchedule) -> None:
    later = clock() + timedelta(hours=1)

    assert health_of(make_schedule(next_run_at=later)) == ScheduleHealth(
        None, None, 0, "", later, False, False, 0, None
    )


def test_schedule_health_counts_failures_since_the_last_success(
    make_schedule: MakeSchedule, run: Run
) -> None:
    schedule = make_schedule()
    run(schedule, "failed", hours_ago=9)
    good = run(schedule, "completed", hours_ago=8)
    for hours in (7, 6, 5):
        run(schedule, "failed", hours_ago=hours)
    run(schedule, "cancelled", hours_ago=4)

    found = health_of(schedule)

    assert (found.last_success_id, found.last_success) == (good.id, good.completed_at)
    assert (found.failures, found.last_status) == (3, "cancelled")


def test_schedule_health_counts_failures_when_no_backup_ever_succeeded(
    make_schedule: MakeSchedule, run: Run
) -> None:
    schedule = make_schedule()
    run(schedule, "failed", hours_ago=1)

    assert (health_of(schedule).failures, health_of(schedule).last_success) == (1, None)


def test_trashed_backup_is_not_the_last_success_but_resets_the_failure_count(
    make_schedule: MakeSchedule, run: Run
) -> None:
    schedule = make_schedule()
    older = run(schedule, "completed", hours_ago=9)
    run(schedule, "failed", hours_ago=8)
    run(schedule, "completed", hours_ago=7, trashed_at=clock())

    assert (health_of(schedule).last_success_id, health_of(schedule).failures) == (older.id, 0)


def test_schedule_health_ignores_manual_backups_and_those_of_other_schedules(
    make_schedule: MakeSchedule, run: Run
) -> None:
    schedule, other = make_schedule(), make_schedule("other")
    run(other, "completed", hours_ago=1)
    BackupJob.objects.create(user=other.user, database_name="shop", status="failed")

    assert health_of(schedule) == ScheduleHealth(None, None, 0, "", None, False, False, 0, None)


def test_schedule_health_reads_queued_and_running_status_from_the_job_queue(
    make_schedule: MakeSchedule, run: Run
) -> None:
    waiting, running = make_schedule("waiting"), make_schedule("running")
    for schedule in (waiting, running):
        run(schedule, "completed", hours_ago=24)
    queue(waiting)
    queue(running, heartbeat_at=clock(), **ACTIVE)

    assert (health_of(waiting).last_status, health_of(waiting).running) == ("pending", False)
    assert (health_of(running).last_status, health_of(running).running) == ("running", True)


def test_enabled_schedule_is_overdue_five_minutes_after_its_next_run_time(
    make_schedule: MakeSchedule,
) -> None:
    passed, just, off = (
        make_schedule("passed", next_run_at=ago(minutes=6)),
        make_schedule("just", next_run_at=ago(minutes=4)),
        make_schedule("off", next_run_at=ago(days=1), enabled=False),
    )

    assert [health_of(schedule).overdue for schedule in (passed, just, off)] == [True, False, False]


def test_schedule_is_overdue_if_its_job_is_queued_for_over_an_hour_but_not_running(
    make_schedule: MakeSchedule,
) -> None:
    stuck, fresh, running = make_schedule("stuck"), make_schedule("fresh"), make_schedule("running")
    queue(stuck, created_at=ago(minutes=61))
    queue(fresh, created_at=ago(minutes=59))
    queue(running, created_at=ago(hours=6), heartbeat_at=clock(), **ACTIVE)

    assert [health_of(schedule).overdue for schedule in (stuck, fresh, running)] == [True, False, False]


def test_schedule_with_an_invalid_cron_expression_is_reported_broken_and_overdue(
    make_schedule: MakeSchedule,
) -> None:
    schedule = make_schedule(cron_expression="every day", next_run_at=ago(hours=1))
    tick()

    found = health_of(schedule)

    assert found.broken
    assert found.overdue


def test_schedule_health_counts_failed_and_slow_copies_as_lagging(
    make_schedule: MakeSchedule, run: Run, user: User
) -> None:
    schedule = make_schedule()
    good, trashed = (
        run(schedule, "completed", hours_ago=1),
        run(schedule, "completed", hours_ago=2, trashed_at=clock()),
    )
    elsewhere = Storage.objects.create(user=user, name="elsewhere", bucket="b")
    late = {"created_at": ago(minutes=16)}

    def copy(backup: BackupJob, key: str, **columns: Any) -> None:
        BackupCopy.objects.create(backup=backup, storage=elsewhere, storage_key=key, **columns)

    BackupCopy.objects.create(backup=good, storage=default_storage(), storage_key="1", state="good", **late)
    copy(good, "2", state="writing", is_first=False)
    copy(good, "3", state="writing", is_first=False, **late)
    copy(good, "4", state="failed", is_first=False, error="full")
    copy(good, "5", state="deleting", is_first=False, error="away", **late)
    copy(trashed, "6", state="failed", is_first=False, error="full", **late)

    assert health_of(schedule).copies_lagging == 2


def test_query_for_problem_schedules_agrees_with_the_full_health_check(
    make_schedule: MakeSchedule, run: Run, user: User
) -> None:
    """Each kind of problem has one schedule with it and a similar schedule without it."""
    now = clock()
    for name in ("fails", "failed before", "cancelled since", "trashed since", "never ran"):
        make_schedule(name)
    for schedule in Schedule.objects.exclude(name="never ran"):
        run(schedule, "completed", hours_ago=9)
    named = {schedule.name: schedule for schedule in Schedule.objects.all()}
    run(named["fails"], "failed", hours_ago=3)
    run(named["failed before"], "failed", hours_ago=12)
    for status in ("failed", "cancelled"):
        run(named["cancelled since"], status, hours_ago=3 if status == "failed" else 2)
    run(named["trashed since"], "failed", hours_ago=3)
    run(named["trashed since"], "completed", hours_ago=2, trashed_at=now)
    make_schedule("late", next_run_at=ago(minutes=6))
    make_schedule("not yet late", next_run_at=ago(minutes=4))
    make_schedule("late, but off", next_run_at=ago(days=1), enabled=False)
    for minutes in (61, 59):
        queue(make_schedule(f"waits for {minutes}"), created_at=ago(minutes=minutes))
    queue(make_schedule("runs"), created_at=ago(hours=6), heartbeat_at=now, **ACTIVE)
    queue(make_schedule("waits, but off", enabled=False), created_at=ago(hours=6))
    for reason in ("no such zone", ""):
        make_schedule(f"broken by {reason!r}", broken=reason)
        make_schedule(f"keeps {reason!r}", retention_error=reason)
    elsewhere = Storage.objects.create(user=user, name="elsewhere", bucket="b")
    for state in ("failed", "good"):
        copied = make_schedule(f"copy is {state}")
        BackupCopy.objects.create(
            backup=run(copied, "completed", hours_ago=1), storage=elsewhere, storage_key=state, state=state,
            created_at=ago(minutes=16), is_first=False,
        )  # fmt: skip

    with CaptureQueriesContext(connection) as queries:
        found = dict(schedules_with_problems(Schedule.objects.all()))

    assert len(queries) == 2
    of_all = health_by_schedule(Schedule.objects.all())
    assert found == {each: of_all[each.pk] for each in Schedule.objects.all() if of_all[each.pk].has_problems}
    assert {schedule.name for schedule in found} == {
        "fails", "cancelled since", "late", "waits for 61", "broken by 'no such zone'",
        "keeps 'no such zone'", "copy is failed",
    }  # fmt: skip


def test_health_of_many_schedules_is_read_in_two_queries(make_schedule: MakeSchedule, run: Run) -> None:
    for number in range(20):
        schedule = make_schedule(f"s{number}")
        run(schedule, "completed", hours_ago=2)
        run(schedule, "failed", hours_ago=1)

    with CaptureQueriesContext(
        connection,
    ) as queries:
        found = health_by_schedule(Schedule.objects.all())

    assert len(queries) == 2
    assert len(found) == 20
    assert {each.failures for each in found.values()} == {1}


def test_health_lookup_for_no_schedules_returns_an_empty_result(db: None) -> None:
    assert health_by_schedule(Schedule.objects.none()) == {}


def test_schedule_health_reads_backup_history_by_index_without_a_sequential_scan(
    make_schedule: MakeSchedule, database: Database
) -> None:
    schedules = [make_schedule(f"s{number}") for number in range(20)]
    BackupJob.objects.bulk_create(
        BackupJob(
            user=database.user,
            database_name="shop",
            schedule_id=schedules[number % 20].id,
            status="failed",
            completed_at=ago(hours=1),
        )
        for number in range(4000)
    )
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE backup_jobs; ANALYZE backup_schedules")
    with CaptureQueriesContext(connection) as queries:
        health_by_schedule(Schedule.objects.all())
    with connection.cursor() as cursor:
        plan = ""
        for query in queries:
            cursor.execute("EXPLAIN " + query["sql"])
            plan += "".join(f"{line}\n" for (line,) in cursor.fetchall())

    assert "backup_jobs_live_ended" in plan
    assert "Seq Scan on backup_jobs" not in plan
