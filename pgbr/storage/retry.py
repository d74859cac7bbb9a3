"""Interruptible retries for storage outages, with jittered backoff and a time limit per outage."""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from pgbr.storage.base import CorruptTransfer, StopCheck, StoreError, StoreInterrupted
from pgbr.util.backoff import backoff_delay
from pgbr.util.threads import set_during

logger = logging.getLogger(__name__)

MIN_BACKOFF_SECONDS = 0.25
MAX_BACKOFF_SECONDS = 30.0
MAX_CORRUPTION_RETRIES = 3
STOP_POLL_SECONDS = 0.25  # a cancel or shutdown ends a wait within this many seconds

_single_attempt = ContextVar("single_attempt", default=False)
_on_outage: ContextVar[Callable[[str], None]] = ContextVar("on_outage", default=lambda _: None)


@contextmanager
def single_attempt() -> Iterator[None]:
    """Disable `Retrier.run`'s retries in this thread, for a caller that repeats the operation itself.

    Unlike a store with a short retry period, this keeps the usual timeout for each response.
    """
    with set_during(_single_attempt, True):
        yield


@contextmanager
def report_outages(report: Callable[[str], None]) -> Iterator[None]:
    """Make each `Retrier` that this thread creates call `report`, from whichever thread uses it.

    The argument is the error before a wait, and "" after a success or when the retries end.
    """
    with set_during(_on_outage, report):
        yield


class Retrier:
    """A retry policy that retries transient errors for up to `budget` seconds per outage.

    The clock starts at the first failure, and is reset by a success in any thread that shares this object.
    Several short outages during a long upload therefore do not add up.
    """

    def __init__(self, budget: float, stop: StopCheck) -> None:
        self._budget = budget
        self._stop = stop
        self._report = _on_outage.get()
        self._lock = threading.Lock()
        self._outage_start: float | None = None

    def run[T](self, attempt: Callable[[], T]) -> T:
        """Call `attempt` until it succeeds, and return its result.

        Re-raise its error if that is permanent or the time budget is spent. Raise `StoreInterrupted` if a
        stop is requested while waiting.
        """
        failures = 0
        while True:
            try:
                result = attempt()
            except StoreError as error:
                if isinstance(error, StoreInterrupted) or _single_attempt.get():
                    raise
                if not error.transient or (
                    isinstance(error, CorruptTransfer) and failures >= MAX_CORRUPTION_RETRIES
                ):
                    raise
                self.wait(error, failures)
                failures += 1
            else:
                self.record_success()
                return result

    def record_success(self) -> None:
        """Record a success, which ends the current outage and resets the time budget."""
        with self._lock:
            outage_start, self._outage_start = self._outage_start, None
        self._report("")
        if outage_start is not None:
            logger.info("The storage is reachable again after %.1f s.", time.monotonic() - outage_start)

    def wait(self, error: StoreError, failures: int) -> None:
        """Sleep before retrying a storage operation, or raise if the outage has outlasted the budget.

        `failures` is the number of failures before this one.
        """
        with self._lock:
            now = time.monotonic()
            first = self._outage_start is None
            self._outage_start = now if self._outage_start is None else self._outage_start
            left = self._outage_start + self._budget - now
        self._report(str(error) if left > 0 else "")
        if left <= 0:
            raise type(error)(f"{error} Gave up after {self._budget:.0f} s.", transient=True) from error
        if first:
            logger.warning("%s Retrying for up to %.0f s.", error, self._budget)
        jitter = random.uniform(0.5, 1.0)  # noqa: S311  # nosec B311  # jitter needs no secure randomness
        pause = backoff_delay(failures + 1, first=MIN_BACKOFF_SECONDS, longest=MAX_BACKOFF_SECONDS) * jitter
        self._sleep(min(pause, left), error)

    def _sleep(self, seconds: float, error: StoreError) -> None:
        until = time.monotonic() + seconds
        while (left := until - time.monotonic()) > 0:
            if self._stop():
                raise StoreInterrupted(
                    f"Stopped while waiting for the storage: {error}", transient=True
                ) from error
            time.sleep(min(left, STOP_POLL_SECONDS))
