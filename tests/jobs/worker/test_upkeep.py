"""Groups of maintenance tasks: how many connections they hold, and which groups wait for a slot."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial, update_wrapper

import pytest
from django.db import connection
from pytest_django.fixtures import Settings

from dashboard.wiring.upkeep import TASKS
from jobs.metadata.connections import close_shared_connection, close_spare_connection, shared_connection
from jobs.queue.reap import ReapPause
from jobs.worker import upkeep
from jobs.worker.registry import ProcessIdentity
from jobs.worker.upkeep import Task, TaskLoop, UpkeepProcess, UpkeepTask
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

CLIENTS = """SELECT pid FROM pg_stat_activity
WHERE datname = current_database() AND backend_type = 'client backend'"""


@pytest.fixture(autouse=True)
def _no_connections_of_earlier_tests(transactional_db) -> None:
    close_shared_connection()
    close_spare_connection()


def client_pids() -> set[int]:
    with connection.cursor() as cursor:
        cursor.execute(CLIENTS)
        return {pid for (pid,) in cursor.fetchall()}


@contextmanager
def running(loops: list[TaskLoop]) -> Iterator[None]:
    threads = [threading.Thread(target=loop.run) for loop in loops]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        for loop in loops:
            loop.stop()
        for thread in threads:
            thread.join(60)
    assert not any(thread.is_alive() for thread in threads)


go, slow_task_threads, looked = threading.Event(), list[str](), list[int]()


def work() -> None:
    slow_task_threads.append(threading.current_thread().name)
    go.wait(60)


def look() -> None:
    looked.append(1)


def test_slow_maintenance_tasks_share_limited_connections_without_blocking_quick_ones(
    settings: Settings,
) -> None:
    paces = [f"pace {number}" for number in range(upkeep.CONNECTION_SLOTS + 2)]
    tasks = [Task(work, pace, 1.5) for pace in paces]
    tasks += [Task(look, pace, 0.01) for pace in upkeep.PERSISTENT_GROUPS]
    before = client_pids()
    with running(UpkeepProcess(ProcessIdentity("upkeep", "upkeep", 0, ()), tasks).loops):
        until(lambda: len(slow_task_threads) == upkeep.CONNECTION_SLOTS, "all seats are taken")
        seen = len(looked)
        until(lambda: len(looked) > seen + 20, "the quick ones go on")
        assert len(slow_task_threads) == upkeep.CONNECTION_SLOTS
        assert len(client_pids() - before) == upkeep.CONNECTION_SLOTS + len(upkeep.PERSISTENT_GROUPS)
        go.set()
        until(lambda: len(set(slow_task_threads)) == len(paces), "the others have their turn")

        def has_one_spare() -> bool:
            return len(client_pids() - before) == len(upkeep.PERSISTENT_GROUPS) + 1

        until(has_one_spare, "the slow groups keep one connection between their turns")


def test_maintenance_loop_waiting_for_a_connection_slot_stops_without_running_tasks() -> None:
    waiting, runs = threading.Event(), list[int]()

    class ObservedSemaphore(threading.Semaphore):
        def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
            waiting.set()
            return super().acquire(blocking, timeout)

    with running([TaskLoop([UpkeepTask("late", lambda: runs.append(1), 3600.0)], ObservedSemaphore(0))]):
        until(waiting.is_set, "the loop waits for a slot")
    assert runs == []


def test_shared_connection_opened_by_a_maintenance_task_is_closed_after_the_task() -> None:
    before, seen = client_pids(), []

    def borrow() -> None:
        with shared_connection(), connection.cursor() as cursor:
            cursor.execute("SELECT 1")
        seen.append(len(client_pids() - before))

    thread = threading.Thread(
        target=TaskLoop([UpkeepTask("borrows", borrow, 3600.0)], threading.Semaphore(1)).run_once
    )
    thread.start()
    thread.join(60)
    assert seen == [2], "the shared connection and the test's own"
    close_spare_connection()
    until(lambda: client_pids() <= before, "it is closed")


def test_stale_job_reaping_pauses_after_a_clock_gap_but_not_after_a_long_task(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings.STALE_SECONDS = 2
    quiet, now = ReapPause(), [0.0]
    monkeypatch.setattr(upkeep, "reap_pause", quiet)
    monkeypatch.setattr(upkeep, "time", Clock(now))
    loop = TaskLoop([UpkeepTask("copies", lambda: now.__setitem__(0, now[0] + 3600), 1.0)])
    loop.run_once()
    loop.run_once()
    assert not quiet
    now[0] += 10
    loop.run_once()
    assert quiet, "nobody looked for 10 seconds"


def test_tasks_keep_sharing_one_connection_after_a_slow_first_run(monkeypatch: pytest.MonkeyPatch) -> None:
    now, rounds = [1000.0], []
    monkeypatch.setattr(upkeep, "time", Clock(now))

    def run(name: str) -> None:
        rounds[-1] += name
        now[0] += 0.5 if len(rounds) == 1 else 0.001

    intervals = {"a": 15.0, "b": 30.0, "c": 30.0}
    loop = TaskLoop([UpkeepTask(name, partial(run, name), seconds) for name, seconds in intervals.items()])
    for _ in range(5):  # A group that is not persistent connects once per round.
        rounds.append("")
        pause = loop.run_once()
        now[0] += pause + 0.001
    assert rounds == ["abc", "a", "abc", "a", "abc"]


class Clock:
    def __init__(self, now: list[float]) -> None:
        self.time = self.monotonic = lambda: now[0]


DELETION, BASE_BACKUPS = "jobs.catalog.deletion.delete_due", "schedules.pitr_schedules.fire_due"


@pytest.mark.parametrize(
    ("blocked", "expected"),
    [
        ({DELETION}, "schedules.drills.enqueue_due_drills"),
        ({DELETION}, "schedules.copies.plan_missing_copies"),
        (
            {
                DELETION,
                "jobs.catalog.sweep.task.sweep_due",
                "jobs.catalog.verify.verify_due",
                "jobs.catalog.copier.task.copy_due",
            },
            BASE_BACKUPS,
        ),
    ],
    ids=["drills", "copies", "base backups with all connection slots taken"],
)
def test_scheduling_continues_while_storage_work_hangs(
    settings: Settings, monkeypatch: pytest.MonkeyPatch, blocked: set[str], expected: str
) -> None:
    release, hanging, runs = threading.Event(), set[str](), list[int]()

    def task(path: str) -> None:
        if path in blocked:
            hanging.add(path)
            release.wait(60)
        elif hanging == blocked:
            runs.append(1)

    chosen = [each for each in TASKS if each.name in {expected, *blocked}]
    tasks = [Task(update_wrapper(partial(task, each.name), each.run), each.group, 0.05) for each in chosen]
    with running(UpkeepProcess(ProcessIdentity("upkeep", "upkeep", 0, ()), tasks).loops):
        until(lambda: hanging == blocked, "the storage work hangs")
        try:
            until(lambda: runs, "the scheduling task runs", seconds=10)
        finally:
            release.set()
