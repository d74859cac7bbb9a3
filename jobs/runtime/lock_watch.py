"""Detecting that a job is blocked by a lock on a user's server, and reporting it in the job's progress.

The server is queried only after progress has stalled, so a job that keeps advancing needs no extra
connection. Each search uses a short-lived connection, which cannot prevent renaming or dropping a
database. No error here affects the job.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from django.db.utils import Error

from jobs.metadata.connections import shared_connection
from jobs.queue import finish
from jobs.queue.job import AlreadyEnded, ClaimLost, Job
from jobs.runtime.control import JobControl
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.introspect.blocking_sessions import LockWait, find_lock_wait

STALL_SECONDS = 4.0  # without progress before the first search
RECHECK_SECONDS = 2.0  # between searches while the job is blocked
# A long stall without a lock, such as an index build, is searched at growing intervals up to this one.
MAX_INTERVAL_SECONDS = 30.0
# A wait is kept this long after it was last seen, unless the job advances. This bridges the gap between two
# tools that wait for the same lock, and between a lock timeout and the job's error.
LINGER_SECONDS = 3.0
TICK_SECONDS = 0.5
CONNECT_SECONDS = 5
QUERY_SECONDS = 10.0
EXIT_SECONDS = 0.5  # The job waits only this long for a search on an unresponsive server.
# This differs from the job's name, because a job terminates other sessions that have its name.
APPLICATION_NAME = "pgbr lock check"

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class WatchedServer:
    """A server that a job works on. `folder` holds the files that libpq reads for this connection."""

    conninfo: Conninfo
    folder: Path

    def open(self, dbname: str) -> Session:
        conninfo = self.conninfo.replace_database(dbname).with_connect_timeout(CONNECT_SECONDS)
        return conninfo.connect(self.folder, APPLICATION_NAME)

    @contextmanager
    def connect(self, dbname: str) -> Iterator[Session]:
        with self.open(dbname) as session, SessionDeadline(QUERY_SECONDS) as deadline:
            deadline.watch(session)
            yield session


@contextmanager
def watch_locks(
    job: Job | None, control: JobControl, application_name: str, *servers: WatchedServer
) -> Iterator[None]:
    """Keep `control.progress.lock_wait` up to date inside the block, and save it in the job's progress.

    All sessions with `application_name` are covered: pgbr's own and those of the client tools. `job` is None
    for pre-flight checks, which have no history row.
    """
    watcher = LockWatcher(job, control, application_name, servers)
    thread = threading.Thread(target=watcher.run, name="pgbr-lock-watch", daemon=True)
    thread.start()
    try:
        yield
    finally:
        watcher.done.set()
        thread.join(EXIT_SECONDS)


class LockWatcher:
    """The background thread of `watch_locks`."""

    def __init__(
        self, job: Job | None, control: JobControl, application_name: str, servers: Sequence[WatchedServer]
    ) -> None:
        self.done = threading.Event()
        self._job = job
        self._control = control
        self._application_name = application_name
        self._servers = servers
        self._saved: LockWait | None = None

    def run(self) -> None:
        state = self._control.progress
        searched_at = seen_at = time.monotonic()
        while not self.done.wait(TICK_SECONDS) and not self._control.stopped():
            if time.monotonic() < next_search(state.moved_at, searched_at, state.lock_wait is not None):
                continue
            searched_at = time.monotonic()
            wait = self._search()
            if self._is_over():  # A stop ends the wait, but the caller still needs to know what it was.
                return
            if wait is not None:
                seen_at = time.monotonic()
            if wait is not None or searched_at - seen_at >= LINGER_SECONDS:
                state.set_lock_wait(wait, searched_at=searched_at)
            self._save()

    def _is_over(self) -> bool:
        return self.done.is_set() or self._control.stopped()

    def _search(self) -> LockWait | None:
        for server in self._servers:
            if self._is_over():
                break
            try:
                if wait := find_lock_wait(server.connect, server.conninfo.dbname, self._application_name):
                    return wait
            except Exception as error:  # noqa: BLE001  # An untrusted server can return anything.
                log.debug("%s: lock check failed: %s", self._application_name, type(error).__name__)
        return None

    def _save(self) -> None:
        state = self._control.progress
        if self._job is None or (wait := state.lock_wait) == self._saved:
            return
        try:
            with state.saving, shared_connection():
                finish.save_progress(self._job, progress=state.as_json())
            self._saved = wait
        except ClaimLost, AlreadyEnded:
            self.done.set()
        except Error as error:
            log.debug("lock wait not saved: %s", error, extra=self._job.log_fields)


def next_search(moved_at: float, searched_at: float, blocked: bool) -> float:
    """Return when to search for a lock wait, given when the job last advanced and the last search began."""
    if blocked:
        return searched_at + RECHECK_SECONDS
    stalled = searched_at - moved_at
    return max(moved_at, searched_at) + min(max(stalled, STALL_SECONDS), MAX_INTERVAL_SECONDS)
