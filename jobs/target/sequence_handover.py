"""Carry the positions of sequences across a swap, so that no ID is issued twice.

The positions must be read after the application's last nextval(), and set before its next one. ALTER DATABASE
RENAME provides that moment: it locks out new connections, and then waits up to five seconds for the existing
ones to end. pgbr stays connected until it is the last client, reads the positions, and leaves. The lock ends
with the swap's transaction, so a worker that dies leaves nothing behind that keeps the application out.

A load into the live database has no such moment. Its positions are read before the load and set after it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager

import psycopg

from jobs.runtime.errors import first_line
from jobs.target.lock import TargetLock
from jobs.target.sequences import (
    Difference,
    Sequences,
    advance_sequences,
    compare_sequences,
    read_sequences,
)
from pgbr.postgres.client.connection.session import Session, backend_pid
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError
from pgbr.util.text import join_names

POLL_SECONDS = 0.01
# The second limit lets the application back in if the worker hangs or its host vanishes.
SET_TIMEOUTS = "SET LOCAL statement_timeout = '6s'; SET LOCAL idle_in_transaction_session_timeout = '15s'"
IS_LOCKED = """
SELECT FROM pg_locks l JOIN pg_database d ON l.classid = d.tableoid AND l.objid = d.oid
WHERE d.datname = current_database() AND l.pid = %s AND l.mode = 'AccessExclusiveLock' AND l.granted
"""
OTHER_CLIENTS = """
SELECT FROM pg_stat_activity
WHERE datname = current_database() AND usesysid IS NOT NULL AND pid <> pg_backend_pid()
"""


class SequenceHandover:
    """The sequences in one swap of the locked target. Without `advances`, they are only compared.

    `warnings` names the IDs that may be issued again, according to the latest comparison. `stuck` has
    the sequences that should be advanced, but cannot be.
    """

    def __init__(self, lock: TargetLock, *, advances: bool) -> None:
        self.advances = advances
        self.warnings: list[str] = []
        self.stuck: list[str] = []
        self._lock = lock
        self._sessions: tuple[Session, Session] | None = None
        self._pids: set[int] = set()

    @contextmanager
    def around_load(self) -> Iterator[None]:
        """Advance the sequences that the block, which loads into the target itself, has set back."""
        with self._lock.open_session(self._lock.name) as session:
            before = read_sequences(session)
        try:
            yield
        finally:  # A rollback does not undo setval(), so a failed load needs this too.
            try:
                self._advance_to(before)
            except (PgToolsError, psycopg.Error) as error:
                self._report_failure(error)

    def _advance_to(self, before: Sequences) -> None:
        with self._lock.open_session(self._lock.name) as session:
            after = read_sequences(session)
            changed = [key for key in before if key in after and after[key] != before[key]]
            difference = compare_sequences(
                {key: before[key] for key in changed}, {key: after[key] for key in changed}
            )
            advance_sequences(session, difference)
        self._report(difference)

    def compare(self, incoming: str) -> list[str]:
        """Set and return `warnings` while the application is still running. This changes nothing."""
        with self.connect(incoming):
            if self._sessions:
                old, new = self._sessions
                try:
                    self._report(compare_sequences(read_sequences(old), read_sequences(new)))
                except PgToolsError as error:
                    self._report_failure(error)
        return self.warnings

    @contextmanager
    def connect(self, incoming: str) -> Iterator[set[int]]:
        """Connect to both databases, and yield the current set of process ids that the swap must spare."""
        with ExitStack() as stack:
            self._sessions = None
            self._pids = set()
            try:
                old = stack.enter_context(self._lock.open_session(self._lock.name))
                new = stack.enter_context(self._lock.open_session(incoming))
            except ConnectionFailed as error:  # Undo must work even if a database accepts no connections.
                stack.close()
                self._report_failure(error)
            else:
                self._sessions = (old, new)
                self._pids = {backend_pid(old), backend_pid(new)}
            yield self._pids

    def advance_during(self, session: Session, rename_target: Callable[[], None]) -> None:
        """Call `rename_target`, which uses `session`, and advance the incoming database's sequences.

        Call this inside `connect` and the swap's transaction, while the other clients are being terminated.
        """
        if self._sessions is None:
            rename_target()
            return
        old, new = self._sessions
        renamer = backend_pid(session)
        session.execute(SET_TIMEOUTS)
        with ThreadPoolExecutor(1) as pool, self._leaving(old):
            renaming = pool.submit(rename_target)
            while not _is_last_client(old, renamer):
                if wait([renaming], POLL_SECONDS).done:
                    renaming.result()  # It cannot succeed while `old` is connected, so this raises.
            final = read_sequences(old)
        renaming.result()
        with self._leaving(new):
            difference = compare_sequences(final, read_sequences(new))
            advance_sequences(new, difference)
        self._report(difference)

    @contextmanager
    def _leaving(self, session: Session) -> Iterator[None]:
        pid = backend_pid(session)
        try:
            yield
        finally:
            session.close()
            self._pids.discard(pid)  # A pooler keeps its connection to the server until that is terminated.

    def _report(self, difference: Difference) -> None:
        self.warnings = []
        self.stuck = difference.stuck if self.advances else []
        if self.advances and difference.left_alone:
            names = difference.describe_left_alone()
            self.warnings = [f"Some sequences were not advanced, and may issue IDs again. {names}"]
        elif not self.advances and difference.behind:
            names = join_names(difference.behind)
            self.warnings = [f"Sequences went back, so at least these IDs will be issued again: {names}."]

    def _report_failure(self, error: Exception) -> None:
        self.warnings = [
            f"IDs may be issued again, because the sequences were not compared: {first_line(error)}"
        ]


def _is_last_client(session: Session, renamer: int) -> bool:
    # The order matters: until the rename has its lock, another client can still connect.
    if not session.execute(IS_LOCKED, [renamer]).rowcount:
        return False
    return not session.execute(OTHER_CLIENTS).rowcount
