"""Progress reporting: a background thread updates the job's history row once per second.

A slow or unreachable metadata database therefore never blocks the job. Failed updates are only delayed.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any, Protocol

from django.db.utils import Error

from jobs.metadata.connections import shared_connection
from jobs.metadata.sql import sanitize_text
from jobs.queue import finish
from jobs.queue.job import AlreadyEnded, ClaimLost, Job
from jobs.runtime.control import JobControl, Stop
from pgbr.util.threads import run_alongside

INTERVAL = 1.0  # seconds
RECENT_LINES = 60

log = logging.getLogger(__name__)


class LogTail:
    """The last lines of the tools' stderr, shown as the log until the full log is saved at the end."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lines: deque[str] = deque(maxlen=RECENT_LINES)

    def add(self, line: str) -> None:
        with self._lock:
            self._lines.append(line)

    def text(self) -> str:
        with self._lock:
            # `mark_tool_log` must know that the first line may be in the middle of a server's message.
            omitted = ["… earlier lines omitted …"] if len(self._lines) == RECENT_LINES else []
            return "\n".join([*omitted, *self._lines])


class ProgressSource(Protocol):
    """Running work that reports its progress and log. `snapshot` is called from another thread."""

    log_tail: LogTail

    def snapshot(self) -> dict[str, Any]: ...


def report_progress(job: Job, control: JobControl, work: ProgressSource) -> AbstractContextManager[None]:
    """Save the progress and log of `work` to the history row whenever they change inside the block."""
    return run_alongside(partial(_report, job, control, work))


def _report(job: Job, control: JobControl, work: ProgressSource, done: threading.Event) -> None:
    written: dict[str, Any] = {}
    while not done.wait(INTERVAL):
        if control.stopped():
            continue
        control.progress.update(work.snapshot())
        try:
            with control.progress.saving:
                current = {"progress": control.progress.as_json(), "log": work.log_tail.text()}
                if changed := {name: value for name, value in current.items() if value != written.get(name)}:
                    with shared_connection():
                        finish.save_progress(job, **changed)
            written = current
        except ClaimLost, AlreadyEnded:
            control.stop(Stop.LOST)
        except Error as error:
            log.debug("progress not written: %s", error, extra=job.log_fields)


def save_outage(job: Job, control: JobControl, error: str) -> None:
    """Show a storage's error in the job's progress, or remove it if `error` is ""."""
    state = control.progress
    message = sanitize_text(error)
    if message == state.outage:
        return
    state.outage = message
    # The job's other writes detect a lost claim, and wait for the metadata database.
    with suppress(ClaimLost, AlreadyEnded, Error), state.saving, shared_connection():
        finish.save_progress(job, progress=state.as_json())


class ByteMeter:
    """A byte counter with an optional rate limit in bytes per second."""

    def __init__(self, limit: int | None, pause: Callable[[float], object]) -> None:
        self.bytes = 0
        self._limit = limit
        self._pause = pause
        self._started = time.monotonic()

    def add(self, count: int) -> None:
        self.bytes += count
        if self._limit:
            ahead = self.bytes / self._limit - (time.monotonic() - self._started)
            if ahead > 0:
                self._pause(ahead)

    @property
    def seconds(self) -> float:
        return time.monotonic() - self._started
