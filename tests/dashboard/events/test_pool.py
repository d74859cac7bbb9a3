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
def no_pool_threads_left() -> Iterator[None]:
    yield
    until(lambda: not threads(), "all threads of pools have ended")


def test_thread_pool_returns_results_raises_errors_and_rejects_calls_after_shutdown(
    no_pool_threads_left: None,
) -> None:
    pool = ThreadPool(2, idle_seconds=0.05)
    assert pool.submit(max, 3, 7).result(PATIENCE) == 7
    with pytest.raises(ZeroDivisionError):
        pool.submit(lambda: 1 / 0).result(PATIENCE)
    pool.shutdown(wait=False)
    with pytest.raises(RuntimeError, match="shut down"):
        pool.submit(max, 3, 7)


def test_thread_pool_starts_threads_on_demand_and_reuses_the_most_recently_idle(
    no_pool_threads_left: None,
) -> None:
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


def test_calls_beyond_the_thread_pool_size_wait_for_a_free_thread(no_pool_threads_left: None) -> None:
    pool = ThreadPool(2, idle_seconds=0.05)
    busy = [Busy(pool).wait(), Busy(pool).wait()]
    waiting = [Busy(pool), Busy(pool)]
    assert len(threads()) == 2
    assert not any(one.begun for one in waiting)
    for one in [*busy, *waiting]:
        one.wait().release()


def test_streaming_thread_leaves_the_pool_frees_its_slot_and_exits_when_done(
    no_pool_threads_left: None,
) -> None:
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


def test_queued_call_starts_when_a_busy_thread_leaves_the_pool(no_pool_threads_left: None) -> None:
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


def test_an_idle_thread_ends_and_closes_its_database_connection(db: None, no_pool_threads_left: None) -> None:
    pool, seen = ThreadPool(4, idle_seconds=0.05), list[Any]()

    def ask() -> None:
        with connections["default"].cursor() as cursor:
            cursor.execute("SELECT 1")
        seen.append(connections["default"].connection)

    pool.submit(ask).result(PATIENCE)
    until(lambda: not threads(), "it ends")
    assert seen[0].closed


def test_thread_pool_does_not_run_a_cancelled_call(no_pool_threads_left: None) -> None:
    pool, made = ThreadPool(1, idle_seconds=0.05), list[int]()
    busy = Busy(pool).wait()
    taken_back = pool.submit(made.append, 1)
    assert taken_back.cancel()
    busy.release()
    pool.submit(made.append, 2).result(PATIENCE)
    assert made == [2]
