"""The web worker's thread pool, which threads leave when they start a long-running request."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, NamedTuple

from django.db import connections

IDLE_SECONDS = 10.0  # This also limits how long an idle thread stays connected to a former primary.


class PendingCall(NamedTuple):
    outcome: Future[Any]
    function: Callable[..., Any]
    arguments: tuple[Any, ...]

    def execute(self) -> None:
        if not self.outcome.set_running_or_notify_cancel():
            return
        try:
            result = self.function(*self.arguments)
        except BaseException as error:  # noqa: BLE001  # The exception is passed to the future.
            self.outcome.set_exception(error)
        else:
            self.outcome.set_result(result)


class ThreadPool:
    """A pool of at most `size` threads.

    The most recently used thread is reused first, and a thread exits after being idle for `idle_seconds`.
    """

    def __init__(self, size: int, idle_seconds: float = IDLE_SECONDS) -> None:
        self._size = size
        self._idle_seconds = idle_seconds
        self._lock = threading.Lock()
        self._members = 0
        self._idle: list[PoolThread] = []
        self._waiting: deque[PendingCall] = deque()
        self._closed = False

    def submit(self, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
        call = PendingCall(Future(), function, arguments)
        with self._lock:
            if self._closed:
                raise RuntimeError("The thread pool has been shut down.")
            if self._idle:
                self._idle.pop().assign(call)
            elif self._members < self._size:
                self._start(call)
            else:
                self._waiting.append(call)
        return call.outcome

    def shutdown(self, *, wait: bool = False) -> None:  # noqa: ARG002
        """Make the thread pool reject new calls.

        This neither waits nor takes a lock, because Gunicorn calls it from a signal handler.
        """
        self._closed = True

    def leave(self, thread: PoolThread) -> None:
        """Free the thread's slot in the pool while it continues with its current call."""
        with self._lock:
            thread.left = True
            self._members -= 1
            if self._waiting:
                self._start(self._waiting.popleft())

    def next_call(self, thread: PoolThread) -> PendingCall | None:
        """Return the next call for a thread that has finished one, or None if the thread should exit."""
        with self._lock:
            if thread.left:
                return None
            if self._waiting:
                return self._waiting.popleft()
            self._idle.append(thread)
            call = thread.wait_for_call(self._idle_seconds)
            if call is None:
                self._idle.remove(thread)
                self._members -= 1
            return call

    def _start(self, call: PendingCall) -> None:
        self._members += 1
        try:
            PoolThread(self, self._lock, call).start()
        except RuntimeError:  # No thread could be started, so a running one will take the call.
            self._members -= 1
            if not self._members:
                raise
            self._waiting.append(call)


class PoolThread(threading.Thread):
    """A thread that runs the calls submitted to a `ThreadPool`, one at a time.

    `assign` and `wait_for_call` require the pool's lock to be held.
    """

    def __init__(self, pool: ThreadPool, lock: threading.Lock, call: PendingCall) -> None:
        super().__init__(name="request", daemon=True)
        self.left = False
        self._pool = pool
        self._assigned = threading.Condition(lock)
        self._call: PendingCall | None = call

    def assign(self, call: PendingCall) -> None:
        self._call = call
        self._assigned.notify()

    def wait_for_call(self, seconds: float) -> PendingCall | None:
        self._assigned.wait_for(lambda: self._call is not None, seconds)
        return self._call

    def run(self) -> None:
        try:
            while self._call is not None:
                self._call.execute()
                self._call = None  # An idle thread must not keep a reference to the request.
                self._call = self._pool.next_call(self)
        finally:
            connections.close_all()

    def leave(self) -> None:
        if not self.left:
            self._pool.leave(self)


def leave_pool() -> None:
    """Free the current thread's pool slot before long-running work. Does nothing outside a pool."""
    thread = threading.current_thread()
    if isinstance(thread, PoolThread):
        thread.leave()


def has_left_pool() -> bool:
    """Return whether the current thread has given up its thread pool slot for long-running work."""
    thread = threading.current_thread()
    return isinstance(thread, PoolThread) and thread.left
