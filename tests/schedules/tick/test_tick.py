"""How one scheduler tick handles due schedules."""

from __future__ import annotations

from datetime import datetime, timedelta
from unittest.mock import patch

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext
from pytest_django.fixtures import Settings

from jobs.models import BackupJob, Database, QueuedJob, Storage, TimelineLine
from jobs.worker.upkeep import TaskLoop, UpkeepTask
from schedules import cron
from schedules import tick as ticking
from schedules.models import Schedule, ScheduleStorage, SkippedSlot
from schedules.tick import tick
from tests.schedules.conftest import RARELY, MakeSchedule, ago, clock, fresh, next_of

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("long_rounds")]


def create_schedules_like(number: int, like: Schedule, **columns: object) -> None:
    row = {"user": like.user, "database": like.database, "cron_expression": RARELY} | columns
    Schedule.objects.bulk_create(Schedule(name=f"s{n}", **row) for n in range(number))


def test_due_schedule_queues_a_backup_job_and_advances_its_next_run_time(
    make_schedule: MakeSchedule, database: Database
) -> None:
    due = ago(seconds=20)
    schedule = make_schedule(next_run_at=due, flags={"format": "plain"})

    assert tick() == 1

    job = QueuedJob.objects.get()
    assert (job.queue, job.status, job.user_id) == ("backup", "pending", database.user_id)
    assert (job.schedule_id, job.slot, job.max_attempts) == (schedule.id, due, 1)
    assert job.payload == {
        "database_id": str(database.id), "database_name": "shop", "flags": {"format": "plain"},
        "schedule_name": "nightly",
    }  # fmt: skip
    line = TimelineLine.objects.get(job_id=job.id)
    assert (line.event, line.detail) == ("enqueued", "by its schedule")
    row = fresh(schedule)
    assert row.next_run_at == cron.next_run(RARELY, "UTC", clock())
    assert row.last_slot == due
    assert tick() == 0


def test_scheduler_computes_the_next_run_from_now_in_the_schedules_time_zone(
    make_schedule: MakeSchedule,
) -> None:
    columns = {"cron_expression": "30 2 29 2 *", "timezone": "Asia/Kolkata"}
    schedule = make_schedule(**columns, next_run_at=ago(seconds=1))

    tick()

    assert fresh(schedule).next_run_at == cron.next_run("30 2 29 2 *", "Asia/Kolkata", clock())


def test_schedule_that_is_not_due_or_disabled_is_left_alone(make_schedule: MakeSchedule) -> None:
    later = make_schedule("later", next_run_at=clock() + timedelta(minutes=1))
    off = make_schedule("off", next_run_at=ago(hours=1), enabled=False)

    assert tick() == 0
    assert fresh(later).next_run_at == later.next_run_at
    assert fresh(off).next_run_at == off.next_run_at


def test_thousand_schedules_without_a_next_run_time_get_one_but_queue_no_job(
    make_schedule: MakeSchedule,
) -> None:
    create_schedules_like(
        1000, make_schedule("first", next_run_at=clock() + timedelta(days=1)), cron_expression="* * * * *"
    )
    before = clock()

    assert tick() == 0

    assert not QueuedJob.objects.exists()
    times = set(Schedule.objects.exclude(name="first").values_list("next_run_at", "last_slot"))
    expected = {cron.next_run("* * * * *", "UTC", moment) for moment in (before, clock())}
    assert times <= {(moment, None) for moment in expected}


def test_scheduler_tick_processes_batches_until_no_schedule_is_due(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ticking, "BATCH", 7)
    create_schedules_like(30, make_schedule("first", next_run_at=ago(minutes=1)), next_run_at=ago(seconds=30))

    assert tick() == 31
    assert QueuedJob.objects.values("schedule_id").distinct().count() == 31


def test_scheduler_tick_that_runs_out_of_time_leaves_the_rest_to_the_next_tick(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch, settings: Settings
) -> None:
    monkeypatch.setattr(ticking, "BATCH", 7)
    settings.HEARTBEAT_SECONDS = 0.0
    create_schedules_like(20, make_schedule("first", next_run_at=ago(minutes=1)), next_run_at=ago(seconds=30))

    assert [tick() for _ in range(4)] == [7, 7, 7, 0]


@pytest.mark.django_db(transaction=True)
def test_a_tick_that_runs_out_of_time_continues_after_the_other_tasks(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch, settings: Settings
) -> None:
    monkeypatch.setattr(ticking, "BATCH", 7)
    settings.HEARTBEAT_SECONDS = 0.0
    create_schedules_like(17, make_schedule("first", next_run_at=ago(minutes=1)), next_run_at=ago(seconds=30))
    seen = []
    other = UpkeepTask("heartbeat", lambda: seen.append(QueuedJob.objects.count()), 0.0)
    loop = TaskLoop([UpkeepTask("tick", tick, 3600.0), other])

    for _ in range(3):
        loop.run_once()
    make_schedule("late", next_run_at=ago(minutes=1))
    loop.run_once()

    assert seen == [7, 14, 18, 18]


def test_number_of_queries_does_not_grow_with_the_schedules(make_schedule: MakeSchedule) -> None:
    first = make_schedule("first", next_run_at=ago(seconds=30), overlap="skip")
    with CaptureQueriesContext(connection) as one:
        tick()
    create_schedules_like(200, first, next_run_at=ago(seconds=30), overlap="skip")

    with CaptureQueriesContext(connection) as more:
        assert tick() == 200

    assert len(more) <= len(one)


def test_scheduled_backup_is_queued_for_the_schedules_primary_storage(
    make_schedule: MakeSchedule, user: User
) -> None:
    schedule = make_schedule(next_run_at=ago(seconds=1))
    first, second = (Storage.objects.create(user=user, name=name, bucket="b") for name in ("z", "a"))
    for position, storage in ((1, second), (0, first)):
        ScheduleStorage.objects.create(schedule=schedule, storage=storage, position=position)

    tick()

    assert QueuedJob.objects.get().payload["storage_id"] == str(first.id)


# A slot fires once ------------------------------------------------------------------------------


@pytest.fixture
def slot(make_schedule: MakeSchedule) -> datetime:
    """Create two due schedules and return their common scheduled time."""
    due = ago(seconds=10)
    make_schedule("used", next_run_at=due)
    make_schedule("other", next_run_at=due)
    return due


def test_scheduled_time_that_already_has_a_queued_job_gets_no_duplicate(slot: datetime) -> None:
    used = Schedule.objects.get(name="used")
    QueuedJob.objects.create(queue="backup", user=used.user, schedule_id=used.id, slot=slot)

    assert tick() == 1
    assert QueuedJob.objects.filter(schedule_id=used.id).count() == 1
    assert next_of(used) > clock()


def test_scheduled_time_already_in_the_backup_history_gets_no_duplicate_job(slot: datetime) -> None:
    used = Schedule.objects.get(name="used")
    BackupJob.objects.create(
        user=used.user, database_name="shop", schedule_id=used.id, slot=slot, status="failed"
    )

    assert tick() == 1
    assert not QueuedJob.objects.filter(schedule_id=used.id).exists()
    assert next_of(used) > clock()


# While the previous one is unfinished -----------------------------------------------------------


@pytest.mark.parametrize(("status", "words"), [("pending", "queued"), ("active", "running")])
def test_scheduled_run_is_skipped_with_a_reason_while_the_previous_is_unfinished(
    make_schedule: MakeSchedule, status: str, words: str
) -> None:
    due = ago(seconds=10)
    schedule = make_schedule(next_run_at=due, overlap="skip")
    job = QueuedJob.objects.create(
        queue="backup", user=schedule.user, schedule_id=schedule.id, slot=ago(hours=1), status=status,
        claim_id=schedule.id, locked_by="w", heartbeat_at=clock(),
    )  # fmt: skip
    if status == "active":
        BackupJob.objects.create(id=job.id, user=schedule.user, database_name="shop", status="running")

    assert tick() == 0

    skipped = SkippedSlot.objects.get()
    assert (skipped.schedule, skipped.slot) == (schedule, due)
    assert skipped.reason == f"The previous run had not finished: job {job.id} was still {words}."
    assert skipped.backup_id == (job.id if status == "active" else None)
    assert fresh(schedule).last_slot == due
    assert next_of(schedule) > clock()


def test_scheduled_runs_may_overlap_by_default_and_finished_jobs_are_no_overlap(
    make_schedule: MakeSchedule,
) -> None:
    allowing = make_schedule("allowing", next_run_at=ago(seconds=10))
    careful = make_schedule("careful", next_run_at=ago(seconds=10), overlap="skip")
    for schedule, status in ((allowing, "pending"), (careful, "completed"), (careful, "failed")):
        QueuedJob.objects.create(queue="backup", user=schedule.user, schedule_id=schedule.id, status=status)

    assert tick() == 2
    assert not SkippedSlot.objects.exists()


def test_scheduled_run_is_not_recorded_as_skipped_for_overlapping_its_own_job(
    make_schedule: MakeSchedule,
) -> None:
    schedule = make_schedule(next_run_at=ago(seconds=10), overlap="skip")
    tick()
    Schedule.objects.update(next_run_at=schedule.next_run_at)

    assert tick() == 0
    assert not SkippedSlot.objects.exists()


# Errors in a single schedule --------------------------------------------------------------------


def test_unexpected_error_in_one_schedule_marks_it_broken_and_others_still_run(
    make_schedule: MakeSchedule,
) -> None:
    odd = make_schedule("odd", cron_expression="0 3 * * *", next_run_at=ago(seconds=10))
    make_schedule("plain", next_run_at=ago(seconds=10))
    real = cron.next_run

    def next_run(expression: str, timezone: str, after: datetime) -> datetime:
        if expression == odd.cron_expression:
            raise OverflowError("date value out of range")
        return real(expression, timezone, after)

    with patch("schedules.cron.next_run", next_run):
        assert tick() == 1

    assert fresh(odd).broken == "The schedule cannot be loaded: OverflowError: date value out of range"
