"""Scheduler ticks that run concurrently with each other and with schedule edits."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.db import connection, transaction

from jobs.models import QueuedJob
from schedules import services
from schedules import tick as ticking
from schedules.models import Schedule, SkippedSlot
from schedules.tick import TickDecision, tick
from tests.schedules.conftest import MakeSchedule, ago, clock, fresh, next_of
from tests.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("long_rounds")]


def run_and_close_connection(work: Callable[[], object]) -> object:
    try:
        return work()
    finally:
        connection.close()


@pytest.fixture
def aside() -> Iterator[Callable[..., Future[object]]]:
    """Run something in another thread, on a connection of its own."""
    with ThreadPoolExecutor(4) as pool:
        yield lambda work: pool.submit(run_and_close_connection, work)


Aside = Callable[..., Future[object]]


@contextmanager
def tick_paused_before_writing(monkeypatch: pytest.MonkeyPatch, aside: Aside) -> Iterator[Future[object]]:
    """A tick that has read what is due and writes when this block ends."""
    read, write_now = threading.Event(), threading.Event()
    real = ticking._save_decisions

    def write(verdicts: Sequence[TickDecision]) -> int:
        monkeypatch.setattr(ticking, "_save_decisions", real)
        read.set()
        assert write_now.wait(30)
        return real(verdicts)

    monkeypatch.setattr(ticking, "_save_decisions", write)
    running = aside(tick)
    try:
        assert read.wait(30)
        yield running
    finally:
        write_now.set()


def test_two_concurrent_scheduler_ticks_queue_only_one_job(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch, aside: Aside
) -> None:
    schedule = make_schedule(next_run_at=ago(seconds=20))

    with tick_paused_before_writing(monkeypatch, aside) as first:
        make_schedule("due meanwhile", next_run_at=ago(seconds=10))
        assert aside(tick).result(30) == 0
        assert not QueuedJob.objects.exists()

    assert first.result(30) == 1
    assert QueuedJob.objects.get().slot == schedule.next_run_at
    assert tick() == 1
    assert tick() == 0


def test_unique_constraint_prevents_a_duplicate_scheduled_job_without_locks(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch, aside: Aside
) -> None:
    make_schedule(next_run_at=ago(seconds=20))
    # Simulate a scheduler that takes neither the tick lock nor the row lock.
    monkeypatch.setattr(Schedule.objects.all().__class__, "select_for_update", lambda rows, **_: rows.all())
    monkeypatch.setattr(ticking, "TRY_TICK_LOCK", "SELECT true AS got, statement_timestamp() AS now")

    with tick_paused_before_writing(monkeypatch, aside) as first:
        assert aside(tick).result(30) == 1

    assert first.result(30) == 0
    assert QueuedJob.objects.count() == 1


def test_scheduler_tick_that_crashes_does_not_block_the_next_tick(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch, aside: Aside
) -> None:
    make_schedule(next_run_at=ago(seconds=20))

    def write(_: Sequence[TickDecision]) -> int:
        raise RuntimeError("the worker dies here")

    with monkeypatch.context() as patched:
        patched.setattr(ticking, "_save_decisions", write)
        with pytest.raises(RuntimeError):
            tick()

    # Advisory locks are re-entrant, so only another session would notice a leaked lock.
    assert aside(tick).result(30) == 1


def test_scheduler_defers_a_locked_schedule_row_and_runs_the_others(
    make_schedule: MakeSchedule, aside: Aside
) -> None:
    saved, other = (make_schedule(name, next_run_at=ago(seconds=20)) for name in ("saved", "other"))

    with transaction.atomic():
        Schedule.objects.select_for_update().get(id=saved.id)
        assert aside(tick).result(30) == 1

    assert QueuedJob.objects.get().schedule_id == other.id
    assert tick() == 1


def test_foreign_key_lock_on_a_schedule_row_does_not_stop_it_from_running(
    make_schedule: MakeSchedule, aside: Aside
) -> None:
    schedule = make_schedule(next_run_at=ago(seconds=20))

    with transaction.atomic():
        SkippedSlot.objects.create(schedule=schedule, slot=ago(hours=1), reason="…")
        connection.check_constraints()
        assert aside(tick).result(30) == 1


@pytest.mark.parametrize("change", [{"name": "renamed"}, {"timezone": "Asia/Tokyo"}, {"skip_missed": True}])
def test_saving_a_schedule_form_opened_before_a_run_does_not_repeat_the_run(
    make_schedule: MakeSchedule, change: dict[str, Any]
) -> None:
    schedule = make_schedule(next_run_at=ago(seconds=20))
    opened = services.plan_of(schedule)
    assert tick() == 1
    ticked = next_of(schedule)

    services.update(schedule, replace(opened, **change), by=schedule.user)

    assert tick() == 0
    assert QueuedJob.objects.count() == 1
    assert (next_of(schedule) == ticked) == ("timezone" not in change)
    assert fresh(schedule).last_slot == schedule.next_run_at


def test_schedule_update_waits_for_the_scheduler_to_release_the_row_lock(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch, aside: Aside
) -> None:
    schedule = make_schedule(cron_expression="* * * * *", next_run_at=ago(seconds=20))
    plan = replace(services.plan_of(schedule), cron_expression="*/1 * * * *")

    with tick_paused_before_writing(monkeypatch, aside) as ticked:
        saving = aside(lambda: services.update(schedule, plan, by=schedule.user))
        until(_somebody_waits_for_a_row, "the form waits for the tick")

    assert ticked.result(30) == 1
    saving.result(30)
    assert fresh(schedule).cron_expression == "*/1 * * * *"
    slot = QueuedJob.objects.get().slot
    assert slot is not None
    assert next_of(schedule) > slot
    assert next_of(schedule) - clock() <= timedelta(minutes=1)


def _somebody_waits_for_a_row() -> bool:
    with connection.cursor() as cursor:
        cursor.execute(
            """SELECT count(*) FROM pg_stat_activity
            WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE '%%FOR UPDATE%%'"""
        )
        return bool(cursor.fetchone()[0])
