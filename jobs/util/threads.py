"""Daemon threads, which cannot keep the process from exiting if they hang, and per-thread state."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")


def in_background(step: Callable[[], T], name: str | None = None) -> Future[T]:
    """Run `step` in a daemon thread, and return the future of its result."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(step())
        except BaseException as error:  # noqa: BLE001  # re-raised by `Future.result`
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future


@contextmanager
def run_alongside(work: Callable[[threading.Event], None], name: str | None = None) -> Iterator[None]:
    """Run `work(done)` in a daemon thread during the block. On exit, set `done` and wait for the thread."""
    done = threading.Event()
    thread = threading.Thread(target=work, args=[done], name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def set_during(variable: ContextVar[T], value: T) -> Iterator[None]:
    """Set a context variable in this block and thread."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
