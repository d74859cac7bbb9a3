"""Reporting the sessions that a dump keeps waiting on its source, and giving way to them.

This is the counterpart of `jobs.runtime.lock_watch`. It has a dedicated thread, so it also works while the
job waits for its storage. Its connection also reads the dump's progress. No error here affects the job.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from jobs.backup.parallelism import count_free_connections
from jobs.metadata.connections import shared_connection
from jobs.notifications.job_events import enqueue_blocking_event
from jobs.queue import finish, hooks
from jobs.queue.job import Job
from jobs.runtime.control import JobControl, Stop
from jobs.runtime.lock_watch import EXIT_SECONDS, QUERY_SECONDS, WatchedServer
from jobs.runtime.progress_state import Blocking
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.introspect.copy_progress import copied_fractions
from pgbr.postgres.introspect.waiting_sessions import LockQueue, find_lock_queue
from pgbr.util.threads import run_alongside

CHECK_SECONDS = 5.0  # Shorter dumps need no extra connection.
PATIENCE_SECONDS = 30.0  # before a wait is reported, and before a backup gives way to a queue
SPARE_CONNECTIONS = 20

log = logging.getLogger(__name__)


@contextmanager
def watch_blocking(
    job: Job, control: JobControl, application_name: str, source: WatchedServer
) -> Iterator[None]:
    """Report whom the sessions with `application_name` block inside the block, and give way if allowed."""
    watcher = _Watcher(job, control, application_name, source)
    with run_alongside(watcher.run, "pgbr-blocking-watch", exit_seconds=EXIT_SECONDS):
        yield


def _has_spare_connections(session: Session) -> bool:
    with read_only_transaction(session):
        return count_free_connections(session) > SPARE_CONNECTIONS


class _WaitClock:
    """The length of a wait that consecutive checks have seen, even if the waiting sessions come and go."""

    def __init__(self) -> None:
        self._since: float | None = None

    def update(self, waited: float | None) -> float:
        """Take the longest current wait in seconds, or None if nobody waits, and return the whole length."""
        now = time.monotonic()
        if waited is None:
            self._since = None
            return 0.0
        if self._since is None:
            self._since = now - waited
        return now - self._since


@dataclass
class _Watcher:
    job: Job
    control: JobControl
    application_name: str
    source: WatchedServer

    def __post_init__(self) -> None:
        self._session: Session | None = None
        self._waiting, self._queued = _WaitClock(), _WaitClock()
        self._has_notified = False

    def run(self, done: threading.Event) -> None:
        while not done.wait(CHECK_SECONDS) and not self.control.stopped():
            queue = self._search()
            if not done.is_set():
                self._respond(queue)
        self._disconnect()
        if not self.control.stopped():  # The job may go on, for example with another storage.
            self._respond(None)

    def _search(self) -> LockQueue | None:
        try:
            self._session = self._session or self.source.open(self.source.conninfo.dbname)
            with SessionDeadline(QUERY_SECONDS) as deadline:
                deadline.watch(self._session)
                queue = find_lock_queue(self._session, self.application_name)
                self.control.progress.copied = self._read_copied(self._session)
                # A blocked application soon takes every free connection, so this one stays open unless the
                # application or a dump may need it.
                if queue or _has_spare_connections(self._session):
                    return queue
        except Exception as error:  # noqa: BLE001  # An untrusted server can return anything.
            log.debug("lock queue not checked: %s", type(error).__name__, extra=self.job.log_fields)
        self._disconnect()
        return None

    def _read_copied(self, session: Session) -> dict[str, float]:
        try:
            return copied_fractions(session, self.application_name)
        except QueryFailed:  # The waiting sessions must still be reported.
            return {}

    def _disconnect(self) -> None:
        if self._session is not None:
            self._session.close()
            self._session = None

    def _respond(self, queue: LockQueue | None) -> None:
        waited = self._waiting.update(queue.seconds if queue else None)
        queued = self._queued.update(queue.queued_seconds if queue else None)
        blocking = None
        if queue and waited >= PATIENCE_SECONDS:
            blocking = Blocking(self.source.conninfo.dbname, queue.table, queue.sessions, int(waited))
        try:
            self._report(blocking)
            if blocking and queued >= PATIENCE_SECONDS and self._may_give_way():
                self.control.stop(Stop.GAVE_WAY)
        except Exception as error:  # noqa: BLE001  # The next check tries again.
            log.warning("waiting sessions were not reported: %s", error, extra=self.job.log_fields)

    def _report(self, blocking: Blocking | None) -> None:
        state = self.control.progress
        if blocking == state.blocking:
            return
        state.blocking = blocking
        with state.saving, shared_connection():
            finish.save_progress(self.job, progress=state.as_json())
            if blocking and not self._has_notified:
                enqueue_blocking_event(self.job.id, blocking.message)
                log.warning("%s", blocking.message, extra=self.job.log_fields)
                self._has_notified = True

    def _may_give_way(self) -> bool:
        with shared_connection():
            return hooks.installed.may_give_way(self.job)
