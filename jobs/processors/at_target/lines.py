"""Track a job's sessions on the target server, so that an unresponsive server cannot block it."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from jobs.pgtools.limit import Limit, hang_up
from jobs.processors.at_target.sessions import Session

ASKING_SECONDS = 900.0  # for each group of queries before anything is written
LEAVING_SECONDS = 60.0  # for a stopped job to clean up what it has written


class Lines:
    """The open sessions of one job. Disconnecting them raises a psycopg error in any waiting query."""

    def __init__(self) -> None:
        self._sessions: list[Session] = []
        self._lock = threading.Lock()
        self._limit: Limit | None = None
        self._cut = False
        self._writing = False
        self._closed = threading.Event()

    def add(self, session: Session) -> None:
        with self._lock:
            self._sessions = [one for one in self._sessions if not one.closed]
            self._sessions.append(session)
            if self._limit is not None:
                self._limit.watch(session)
            late = self._cut
        if late:
            hang_up(session)

    def begin_writing(self) -> None:
        """Record that the job needs time to clean up if it is stopped from now on."""
        self._writing = True

    def stop(self) -> None:
        """Disconnect all sessions, allowing LEAVING_SECONDS for cleanup if the job has started writing.

        This may block, so call it from a separate thread.
        """
        if not (self._writing and self._closed.wait(LEAVING_SECONDS)):
            self.cut()

    def cut(self) -> None:
        with self._lock:
            self._cut = True
            sessions = list(self._sessions)
        for session in sessions:
            hang_up(session)

    def close(self) -> None:
        self._closed.set()

    @contextmanager
    def asking(self) -> Iterator[None]:
        """Limit a block of read-only queries to ASKING_SECONDS and bound the size of the responses."""
        with Limit(ASKING_SECONDS) as limit:
            with self._lock:
                self._limit = limit
                for session in self._sessions:
                    if not session.closed:
                        limit.watch(session)
            try:
                yield
            finally:
                with self._lock:
                    self._limit = None
