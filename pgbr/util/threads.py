"""Daemon threads, which cannot keep the process from exiting if they hang, and per-thread state."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar


def in_background[T](step: Callable[[], T], name: str | None = None) -> Future[T]:
    """Run `step` in a daemon thread, and return the future of its result."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(step())
        except BaseException as error:  # noqa: BLE001  # re-raised by `Future.result`
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future


def map_ahead[Item, T](compute: Callable[[Item], T], items: Iterable[Item], threads: int) -> Iterator[T]:
    """Yield the results in order, computing only a few ahead. `compute` must not block."""
    with ThreadPoolExecutor(threads) as pool:
        pending: deque[Future[T]] = deque()
        for item in items:
            pending.append(pool.submit(compute, item))
            if len(pending) > threads:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()


@contextmanager
def run_alongside(
    work: Callable[[threading.Event], None], name: str | None = None, exit_seconds: float | None = None
) -> Iterator[None]:
    """Run `work(done)` in a daemon thread during the block.

    On exit, set `done` and wait for the thread, for at most `exit_seconds` if given.
    """
    done = threading.Event()
    thread = threading.Thread(target=work, args=[done], name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join(exit_seconds)


@contextmanager
def set_during[T](variable: ContextVar[T], value: T) -> Iterator[None]:
    """Set a context variable in this block and thread."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
