"""Putting rows back while the application keeps writing.

If a repair only inserts rows into tables with keys, the server's constraints catch every write that conflicts
with it, so it can be attempted without the lock. The attempt is a savepoint, which gives way in these cases:

- A constraint refuses a row, because of a write that the plan has not seen.
- The plan never settles, because conflicting writes keep arriving.
- Another session waits for the attempt. The attempt may come to wait for that session too, and the server
  would then abort whichever looks for a deadlock first, which it does after `deadlock_timeout`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import psycopg
from psycopg import errors

from jobs.repair.engine.planning.conflicts import TooManyRounds
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.target.sessions import cancel_statement
from jobs.target.tables import queries
from jobs.target.tables.journal import SequencePosition
from pgbr.postgres.client.connection.session import Session, backend_pid

UNLOCKED_ROUNDS = 5  # of checks for conflicts
# Far below the default deadlock_timeout.
WATCH_SECONDS = 0.05
# The server holds locks on pages and for growing a file only briefly, so they cause no deadlock.
IS_WAITED_FOR = """
SELECT EXISTS (SELECT FROM pg_catalog.pg_locks
    WHERE CASE WHEN NOT granted AND locktype NOT IN ('extend', 'page')
        THEN %s = ANY (pg_catalog.pg_blocking_pids(pid)) END)
"""
# Suspending a trigger or a rule locks out writers. Keys are checked by triggers, which must be in effect.
HAS_UNUSUAL_INSERTS = """
SELECT current_setting('session_replication_role') = 'replica'
OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = ANY (%(oids)s::oid[]) AND ev_type = '3'
    AND ev_enabled <> 'D')
OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = ANY (%(oids)s::oid[]) AND tgtype & 4 <> 0
    AND CASE WHEN tgfoid IN ('"RI_FKey_check_ins"'::regproc, 'unique_key_recheck'::regproc)
        THEN tgenabled NOT IN ('O', 'A') ELSE tgenabled <> 'D' END)
"""


class NeedsLock(Exception):
    """The attempt was rolled back, or not made. The repair must lock out writers."""


@contextmanager
def attempt_unlocked(
    session: Session, observer: Session, tables: Sequence[Staged], positions: Sequence[SequencePosition]
) -> Iterator[None]:
    """Run the block in a savepoint, or raise `NeedsLock`. `observer` is idle, and on the same server.

    `positions` are those to which sequences must be advanced.
    """
    # The application could draw the returning rows' keys from a sequence that is behind them.
    if not all(map(_only_inserts_by_key, tables)) or positions:
        raise NeedsLock
    watcher = _Watcher(session, observer)
    try:
        with session.transaction(), watcher.running():
            _require_plain_tables(session, tables)
            yield
    except (psycopg.IntegrityError, errors.DeadlockDetected, TooManyRounds) as error:
        raise NeedsLock from error
    except errors.QueryCanceled as error:
        if watcher.has_cancelled:
            raise NeedsLock from error
        raise


def _only_inserts_by_key(staged: Staged) -> bool:
    if staged.changed or staged.has_deletes or staged.missing or staged.created:
        return False
    return bool(staged.live.key) or not staged.has_inserts


def _require_plain_tables(session: Session, tables: Sequence[Staged]) -> None:
    """Raise `NeedsLock` unless an insert checks all constraints and does nothing else."""
    filled = [staged.live for staged in tables if staged.has_inserts]
    for live in filled:  # Every writer takes this lock. It keeps the triggers and rules as they are.
        session.execute(f"LOCK TABLE {live.source} IN ROW EXCLUSIVE MODE")
    family = queries.with_partitions(session, [live.table for live in filled])
    ((is_unusual,),) = session.execute(HAS_UNUSUAL_INSERTS, {"oids": [table.oid for table in family]})
    if is_unusual or catalog.restricted_tables(session, [staged.live.table for staged in tables]):
        raise NeedsLock


class _Watcher:
    """Cancels the statements of `session` for as long as another session waits for it."""

    def __init__(self, session: Session, observer: Session) -> None:
        self.has_cancelled = False
        self._session, self._observer = session, observer
        self._pid = backend_pid(session)
        self._done = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        thread = threading.Thread(target=self._watch, name="pgbr-repair-watch", daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._done.set()
            thread.join()  # A late cancel would hit the next statement.

    def _watch(self) -> None:
        while not self._done.wait(WATCH_SECONDS):
            if self._may_be_waited_for():
                self.has_cancelled = True
                cancel_statement(self._session)

    def _may_be_waited_for(self) -> bool:
        try:
            return self._observer.execute(IS_WAITED_FOR, [self._pid]).fetchone() != (False,)
        except psycopg.Error:
            return True
