"""Stopping a running job's thread from the main thread of a worker process."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum

from django.db.utils import Error

from jobs.metadata import connections
from jobs.runtime.progress_state import ProgressState
from jobs.runtime.risk_log import RiskLog
from pgbr.postgres.client.errors import ToolFailed
from pgbr.util.threads import in_background

SHUTDOWN_WAIT_SECONDS = 2.0  # How much later than its tools a worker may receive the shutdown signal.


class Stop(Enum):
    """The reason why a job is stopped."""

    CANCEL = "cancelled"
    SHUTDOWN = "the worker is shutting down"
    LOST = "the claim was lost"
    GAVE_WAY = "it gave way to the sessions that waited for its locks"


class Stopped(Exception):
    """Raised in the job's thread after a stop was requested."""

    def __init__(self, why: Stop) -> None:
        super().__init__(why.value)
        self.why = why


class JobControl:
    """The stop state shared by a job's thread and the thread that can stop it.

    `require_claim` checks with the queue that this worker still holds the job. It is None for work that is
    not a queued job. `why` is the reason for the stop, or None if none was requested. `progress` is shared by
    the threads that report on the job. `risks` collects the harm that it finds.
    """

    def __init__(self, require_claim: Callable[[], None] | None = None) -> None:
        self._require_claim = require_claim
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._shutting_down = threading.Event()
        self.why: Stop | None = None
        self.progress = ProgressState()
        self.risks = RiskLog()
        self._killers: list[Callable[[], None]] = []

    def stop(self, why: Stop) -> None:
        """Request a stop, and immediately kill the tools that the job is running.

        The first reason is kept, except that a lost claim overrides any other, because the job must then
        write nothing.
        """
        with self._lock:
            if self.why is None or why is Stop.LOST:
                self.why = why
            killers = list(self._killers)
        self._stopped.set()
        for kill in killers:
            # Terminating a tool gracefully takes seconds, which would delay the caller's heartbeats.
            threading.Thread(target=kill, daemon=True).start()

    def begin_shutdown(self) -> None:
        """Record that the worker is shutting down.

        The job has the grace period to finish, but its tools may be killed sooner.
        """
        self._shutting_down.set()

    def check_tool(self, error: ToolFailed) -> None:
        """Raise `Stopped` if a tool's failure was caused by a stop request or a shutdown.

        A service manager that stops a worker also signals its tools (systemd does by default), and the tool
        may receive its signal first.
        """
        self.check()
        if error.killed_by_signal and self._shutting_down.wait(SHUTDOWN_WAIT_SECONDS):
            raise Stopped(Stop.SHUTDOWN)

    def stopped(self) -> bool:
        return self._stopped.is_set()

    def check(self) -> None:
        """Raise `Stopped` if a stop was requested."""
        if self.why is not None:
            raise Stopped(self.why)

    def confirm_claim(self) -> None:
        """Query the queue, and raise `ClaimLost` unless this worker still holds the job.

        In contrast, `JobControl.check` only knows the result of the last heartbeat.
        """
        if self._require_claim is not None:
            self.retry_on_outage(self._require_claim)

    def wait(self, seconds: float) -> bool:
        """Sleep for `seconds` or until a stop is requested, and return whether one was."""
        return self._stopped.wait(seconds)

    def retry_on_outage[Result](self, write: Callable[[], Result]) -> Result:
        """Call `write` and return its result, retrying while the metadata database is unreachable.

        The call uses the worker's shared connection. After a stop request, raise `Stopped` instead of the
        database error, so that the stop is recorded as the reason.
        """
        try:
            return connections.retry_on_outage(write, self.wait)
        except Error:
            self.check()
            raise

    def run_interruptibly[Result](self, work: Callable[[], Result]) -> Result:
        """Run `work` in another thread and return its result, or raise `Stopped` on a stop request.

        Use this for calls that cannot be interrupted, such as connecting to an unresponsive host. After a
        stop, the thread is abandoned.
        """
        ended = threading.Event()
        with self.kill_on_stop(ended.set):
            future = in_background(work)
            future.add_done_callback(lambda _: ended.set())
            ended.wait()
        if not future.done():
            self.check()
        return future.result()

    @contextmanager
    def kill_on_stop(self, kill: Callable[[], None]) -> Iterator[None]:
        """Call `kill` if a stop is requested inside the block.

        `kill` may be called from another thread, and must be safe to call twice.
        """
        with self._lock:
            self._killers.append(kill)
            late = self.why is not None
        if late:
            kill()
        try:
            yield
        finally:
            with self._lock:
                self._killers.remove(kill)
