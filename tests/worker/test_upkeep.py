"""The paces of a worker's duties: how many connections they hold, and who waits for whom."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from django.db import connection
from pytest_django.fixtures import Settings

from jobs.db.connections import shared_connection
from jobs.queue.reap import ReapPause
from jobs.worker import upkeep
from jobs.worker.registry import ProcessIdentity
from jobs.worker.upkeep import TaskLoop, UpkeepProcess, UpkeepTask
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

OTHERS = (
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
)


def others() -> int:
    with connection.cursor() as cursor:
        cursor.execute(OTHERS)
        return int(cursor.fetchone()[0])


@contextmanager
def running(loops: list[TaskLoop]) -> Iterator[None]:
    threads = [threading.Thread(target=loop.run) for loop in loops]
    for thread in threads:
        thread.start()
    yield
    for loop in loops:
        loop.stop()
    for thread in threads:
        thread.join(60)
    assert not any(thread.is_alive() for thread in threads)


go, at_work, looked = threading.Event(), list[str](), list[int]()


def work() -> None:
    at_work.append(threading.current_thread().name)
    go.wait(60)


def look() -> None:
    looked.append(1)


def test_no_more_paces_than_there_are_seats_hold_a_connection_and_the_quick_ones_wait_for_none(
    settings: Settings,
) -> None:
    paces = [f"pace {number}" for number in range(upkeep.CONNECTION_SLOTS + 2)]
    settings.UPKEEP_DUTIES = [(f"{__name__}.work", pace, 1.5) for pace in paces]
    settings.UPKEEP_DUTIES += [(f"{__name__}.look", pace, 0.01) for pace in upkeep.PERSISTENT_GROUPS]
    before = others()
    with running(UpkeepProcess(ProcessIdentity("upkeep", "upkeep", 0, ())).loops):
        until(lambda: len(at_work) == upkeep.CONNECTION_SLOTS, "all seats are taken")
        seen = len(looked)
        until(lambda: len(looked) > seen + 20, "the quick ones go on")
        assert len(at_work) == upkeep.CONNECTION_SLOTS
        assert others() - before == upkeep.CONNECTION_SLOTS + len(upkeep.PERSISTENT_GROUPS)
        go.set()
        until(lambda: len(set(at_work)) == len(paces), "the others have their turn")

        def quick_ones_alone() -> bool:
            return others() - before == len(upkeep.PERSISTENT_GROUPS)

        until(quick_ones_alone, "what has to wait for its next turn holds no connection")


def test_who_waits_for_a_seat_stops_when_told_to() -> None:
    seats, did = threading.BoundedSemaphore(1), list[int]()
    with seats, running([TaskLoop([UpkeepTask("late", lambda: did.append(1), 3600.0)], seats)]):
        until(lambda: threading.active_count() > 1, "it waits")
    assert did == []


def test_a_connection_that_a_duty_borrowed_is_closed_with_its_own() -> None:
    before = others()

    def borrow() -> None:
        with shared_connection(), connection.cursor() as cursor:
            cursor.execute("SELECT 1")
        assert others() == before + 1

    thread = threading.Thread(
        target=TaskLoop([UpkeepTask("borrows", borrow, 3600.0)], threading.Semaphore(1)).run_once
    )
    thread.start()
    thread.join(60)
    until(lambda: others() == before, "it is closed")


def test_a_duty_that_takes_long_is_not_taken_for_an_absence(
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


class Clock:
    def __init__(self, now: list[float]) -> None:
        self.time = self.monotonic = lambda: now[0]
