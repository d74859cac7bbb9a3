from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any

import pytest
from django.db import connections

from dashboard.server.pool import PoolThread, ThreadPool, leave_pool
from tests.waiting import PATIENCE, until


def threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if isinstance(thread, PoolThread)}


class Busy:
    """A call that goes on until it is released."""

    def __init__(self, pool: ThreadPool, *, leaving: bool = False) -> None:
        self._released, self._begun = threading.Event(), threading.Event()
        self._leaving = leaving
        self.future: Future[Any] = pool.submit(self._work)

    def _work(self) -> threading.Thread:
        if self._leaving:
            leave_pool()
        self._begun.set()
        self._released.wait(PATIENCE)
        return threading.current_thread()

    @property
    def begun(self) -> bool:
        return self._begun.is_set()

    def wait(self) -> Busy:
        assert self._begun.wait(PATIENCE)
        return self

    def release(self) -> threading.Thread:
        self._released.set()
        thread: threading.Thread = self.future.result(PATIENCE)
        return thread


@pytest.fixture
def none_left() -> Iterator[None]:
    yield
    until(lambda: not threads(), "all threads of pools have ended")


def test_a_call_has_an_outcome_or_an_error(none_left: None) -> None:
    pool = ThreadPool(2, idle_seconds=0.05)
    assert pool.submit(max, 3, 7).result(PATIENCE) == 7
    with pytest.raises(ZeroDivisionError):
        pool.submit(lambda: 1 / 0).result(PATIENCE)
    pool.shutdown(wait=False)
    with pytest.raises(RuntimeError, match="shut down"):
        pool.submit(max, 3, 7)


def test_no_more_threads_than_there_is_work_and_the_last_one_works_again(none_left: None) -> None:
    pool = ThreadPool(8, idle_seconds=0.5)
    first, second = Busy(pool).wait(), Busy(pool).wait()
    early = first.release()
    until(lambda: pool._idle == [early], "it is idle")
    late = second.release()
    until(lambda: len(pool._idle) == 2, "both are idle")
    assert [Busy(pool).release() for _ in range(3) if until(lambda: len(pool._idle) == 2, "idle")] == [
        late
    ] * 3
    assert threads() == {early, late}


def test_what_finds_no_thread_waits_for_one(none_left: None) -> None:
    pool = ThreadPool(2, idle_seconds=0.05)
    busy = [Busy(pool).wait(), Busy(pool).wait()]
    waiting = [Busy(pool), Busy(pool)]
    assert len(threads()) == 2
    assert not any(one.begun for one in waiting)
    for one in [*busy, *waiting]:
        one.wait().release()


def test_a_stream_takes_its_thread_along_and_its_place_is_free(none_left: None) -> None:
    pool = ThreadPool(1, idle_seconds=60)
    streams = [Busy(pool, leaving=True).wait() for _ in range(20)]
    ordinary = Busy(pool).wait()
    next_one = Busy(pool)
    assert len(threads()) == 21
    gone = {one.release() for one in streams}
    until(lambda: not gone & threads(), "they end with their streams")
    assert not next_one.begun
    assert ordinary.release() == next_one.wait().release()
    pool._idle_seconds = 0.05
    pool.submit(leave_pool).result(PATIENCE)


def test_who_waits_takes_the_place_of_a_thread_that_left(none_left: None) -> None:
    pool = ThreadPool(1, idle_seconds=0.05)
    go, end = threading.Event(), threading.Event()

    def become_a_stream() -> None:
        go.wait(PATIENCE)
        leave_pool()
        end.wait(PATIENCE)

    stream, waiting = pool.submit(become_a_stream), Busy(pool)
    assert not waiting.begun
    go.set()
    waiting.wait().release()
    end.set()
    stream.result(PATIENCE)


def test_an_idle_thread_ends_and_closes_its_database_connection(db: None, none_left: None) -> None:
    pool, seen = ThreadPool(4, idle_seconds=0.05), list[Any]()

    def ask() -> None:
        with connections["default"].cursor() as cursor:
            cursor.execute("SELECT 1")
        seen.append(connections["default"].connection)

    pool.submit(ask).result(PATIENCE)
    until(lambda: not threads(), "it ends")
    assert seen[0].closed


def test_a_call_that_was_taken_back_is_not_made(none_left: None) -> None:
    pool, made = ThreadPool(1, idle_seconds=0.05), list[int]()
    busy = Busy(pool).wait()
    taken_back = pool.submit(made.append, 1)
    assert taken_back.cancel()
    busy.release()
    pool.submit(made.append, 2).result(PATIENCE)
    assert made == [2]
