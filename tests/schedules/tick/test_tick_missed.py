"""Runs missed while no scheduler was running lead to one catch-up run, or to none."""

from __future__ import annotations

from datetime import timedelta

import pytest

from jobs.models import BackupJob, QueuedJob
from jobs.queue import history
from jobs.queue.job import QueueRow
from schedules import cron
from schedules.models import SkippedSlot
from schedules.tick import tick
from tests.schedules.conftest import MakeSchedule, ago, clock, fresh, next_of

pytestmark = pytest.mark.django_db

# Every six hours, at a minute that is half an hour or more away from now.
EXPRESSION = "{} */6 * * *"


@pytest.fixture
def expression() -> str:
    return EXPRESSION.format((clock().minute + 30) % 60)


def test_scheduler_downtime_causes_one_catch_up_run_for_the_latest_missed_time(
    make_schedule: MakeSchedule, expression: str
) -> None:
    now = clock()
    slots = cron.upcoming(expression, "UTC", now - timedelta(days=3), 11)
    schedule = make_schedule(cron_expression=expression, next_run_at=slots[0])

    assert tick() == 1

    job = QueuedJob.objects.get()
    latest = cron.previous_run(expression, "UTC", now, slots[0])
    assert (job.slot, job.payload["late"]) == (latest, True)
    assert next_of(schedule) == cron.next_run(expression, "UTC", now)
    assert fresh(schedule).last_slot == latest
    missed = SkippedSlot.objects.get()
    assert missed.first_slot == slots[0]
    assert cron.next_run(expression, "UTC", missed.slot) == latest


def test_backup_queued_six_minutes_after_its_scheduled_time_is_recorded_as_late(
    make_schedule: MakeSchedule,
) -> None:
    make_schedule(next_run_at=ago(minutes=6))
    tick()
    job = QueuedJob.objects.get()

    history.start(QueueRow(**{name: getattr(job, name) for name in QueueRow.__dataclass_fields__}))

    assert BackupJob.objects.get().late


def test_scheduled_run_delayed_by_four_minutes_is_neither_late_nor_skipped(
    make_schedule: MakeSchedule,
) -> None:
    make_schedule(next_run_at=ago(minutes=4), skip_missed=True)

    assert tick() == 1
    assert "late" not in QueuedJob.objects.get().payload


def test_every_minute_schedule_queues_one_on_time_run_after_long_downtime(
    make_schedule: MakeSchedule,
) -> None:
    make_schedule(cron_expression="* * * * *", next_run_at=ago(days=300))

    assert tick() == 1

    job = QueuedJob.objects.get()
    assert job.slot is not None
    assert clock() - job.slot < timedelta(minutes=2)
    assert "late" not in job.payload


def test_schedule_with_skip_missed_records_missed_runs_and_queues_no_job(
    make_schedule: MakeSchedule, expression: str
) -> None:
    now = clock()
    slots = cron.upcoming(expression, "UTC", now - timedelta(days=1), 3)
    schedule = make_schedule(cron_expression=expression, next_run_at=slots[0], skip_missed=True)

    assert tick() == 0

    skipped = SkippedSlot.objects.get()
    latest = cron.previous_run(expression, "UTC", now, slots[0])
    assert (skipped.slot, skipped.backup_id) == (latest, None)
    since = f"{slots[0]:%Y-%m-%d %H:%M} UTC"
    assert (
        skipped.reason
        == f"Missed: no worker picked up the run within 5 minutes. All runs since {since} were missed."
    )
    assert next_of(schedule) == cron.next_run(expression, "UTC", now)
    assert fresh(schedule).last_slot == latest
    assert tick() == 0
    assert not QueuedJob.objects.exists()


def test_single_missed_scheduled_run_is_recorded_as_one_skip_with_a_reason(
    make_schedule: MakeSchedule,
) -> None:
    due = ago(hours=1)
    make_schedule(next_run_at=due, skip_missed=True)

    tick()

    assert SkippedSlot.objects.get().reason == "Missed: no worker picked up the run within 5 minutes."
