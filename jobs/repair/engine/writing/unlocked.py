"""Putting rows back and reverting updates while the application keeps writing.

If a repair inserts rows into tables with keys, the server's constraints catch every write that conflicts with
it. If it updates columns that no constraint between rows depends on, only a write to those very values
conflicts, and `row_locks` checks each. So such a repair can be attempted without the tables' lock. The
attempt is a savepoint, which gives way in these cases:

- A constraint refuses a row, because of a write that the plan has not seen.
- The plan never settles, because conflicting writes keep arriving.
- A value to revert has changed since the plan, or its row stays locked. Another attempt may succeed.
- Another session waits for the attempt. The attempt may come to wait for that session too, and the server
  would then abort whichever looks for a deadlock first, which it does after `deadlock_timeout`. Writers of
  updated rows have to wait, so once those are written, the attempt gives way only if it waits itself.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import psycopg
from psycopg import errors

from jobs.repair.engine.planning import trees
from jobs.repair.engine.planning.conflicts import TooManyRounds
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.partitions import rows_by_table
from jobs.target.sessions import cancel_statement
from jobs.target.tables import queries
from jobs.target.tables.batches import run_together
from jobs.target.tables.journal import SequencePosition
from pgbr.postgres.client.connection.session import Session, backend_pid

# ruff: noqa: S608  the queries are built from constants

ATTEMPTS = 3
UNLOCKED_ROUNDS = 5  # of checks for conflicts
# Far below the default deadlock_timeout.
WATCH_SECONDS = 0.05
# The server holds locks on pages and for growing a file only briefly, so they cause no deadlock.
IS_BLOCKED = "NOT granted AND locktype NOT IN ('extend', 'page')"
IS_WAITED_FOR = f"""
SELECT EXISTS (SELECT FROM pg_catalog.pg_locks
    WHERE CASE WHEN {IS_BLOCKED} THEN %s = ANY (pg_catalog.pg_blocking_pids(pid)) END)
"""
IS_WAITING = f"SELECT EXISTS (SELECT FROM pg_catalog.pg_locks WHERE pid = %s AND {IS_BLOCKED})"
# Suspending a trigger or a rule locks out writers. Keys are checked by triggers, which must be in effect.
HAS_UNUSUAL_WRITES = """
SELECT current_setting('session_replication_role') = 'replica'
OR EXISTS (SELECT FROM pg_rewrite WHERE ev_enabled <> 'D' AND (
    ev_type = '3' AND ev_class = ANY (%(filled)s::oid[])
    OR ev_type = '2' AND ev_class = ANY (%(updated)s::oid[])))
OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = ANY (%(filled)s::oid[]) AND tgtype & 4 <> 0
    AND CASE WHEN tgfoid IN ('"RI_FKey_check_ins"'::regproc, 'unique_key_recheck'::regproc)
        THEN tgenabled NOT IN ('O', 'A') ELSE tgenabled <> 'D' END)
OR EXISTS (SELECT FROM pg_trigger JOIN pg_proc f ON f.oid = tgfoid
    WHERE tgrelid = ANY (%(updated)s::oid[]) AND tgtype & 16 <> 0 AND tgenabled <> 'D' AND NOT (
        pronamespace = 'pg_catalog'::regnamespace
        AND (proname ^@ 'RI_FKey_' OR proname = 'unique_key_recheck')))
"""
# The columns in a unique or exclusion index, or in a partition key. An expression's 0 is the whole row.
CONSTRAINED_COLUMNS = """
SELECT attname::text FROM pg_attribute, (
    SELECT indkey, concat(indexprs, indpred) FROM pg_index
    WHERE indrelid = member AND (indisunique OR indisexclusion)
    UNION ALL SELECT partattrs, concat(partexprs) FROM pg_partitioned_table WHERE partrelid = member
) AS keys (numbers, expressions)
WHERE attrelid = member AND attnum > 0
AND (attnum = ANY (numbers) OR expressions ~ format(':varattno (0|%%s) ', attnum))
"""
# The server raises these for a row that another transaction has written since the plan.
UNSEEN_WRITES = (psycopg.IntegrityError, psycopg.DataError, errors.SerializationFailure)


class NeedsLock(Exception):
    """The attempt was rolled back, or not made. The repair must lock out writers."""


class RowsChanged(Exception):
    """A row to update has other values than the plan has seen, or another transaction keeps it locked."""


def can_attempt(tables: Sequence[Staged], positions: Sequence[SequencePosition]) -> bool:
    """Return whether the staged changes allow an attempt. Sequences must be advanced to `positions`."""
    # The application could draw the returning rows' keys from a sequence that is behind them.
    return not positions and all(map(_only_writes_by_key, tables))


@contextmanager
def attempt_unlocked(session: Session, observer: Session, tables: Sequence[Staged]) -> Iterator[Watcher]:
    """Run the block in a savepoint, or raise `NeedsLock` or `RowsChanged`.

    `observer` is idle, and on the same server.
    """
    watcher = Watcher(session, observer)
    try:
        for staged in tables:
            staged.is_unlocked = True
        with session.transaction(), watcher.running():
            _require_plain_tables(session, tables)
            _require_free_columns(session, [staged for staged in tables if staged.changed])
            yield watcher
    except (*UNSEEN_WRITES, errors.DeadlockDetected, TooManyRounds) as error:
        raise NeedsLock from error
    except errors.QueryCanceled as error:
        if watcher.has_cancelled:
            raise NeedsLock from error
        raise
    finally:
        for staged in tables:
            staged.is_unlocked = False


def _only_writes_by_key(staged: Staged) -> bool:
    if staged.has_deletes or staged.missing or staged.created or trees.moved_tree(staged):
        return False
    if staged.changed and staged.has_doubted_keys:  # A key would not show that it is still the same row.
        return False
    return bool(staged.live.key) or not staged.kinds


def _require_plain_tables(session: Session, tables: Sequence[Staged]) -> None:
    """Raise `NeedsLock` unless an insert checks all constraints, and no write does anything else."""
    # Every writer takes this lock. It keeps the triggers, rules, indexes and foreign keys as they are.
    run_together(
        session, [f"LOCK TABLE {one.live.source} IN ROW EXCLUSIVE MODE" for one in tables if one.kinds]
    )
    oids = {
        "filled": _with_partitions(session, [staged for staged in tables if staged.has_inserts]),
        "updated": _with_partitions(session, [staged for staged in tables if staged.changed]),
    }
    ((is_unusual,),) = session.execute(HAS_UNUSUAL_WRITES, oids)
    if is_unusual or catalog.restricted_tables(session, [staged.live.table for staged in tables]):
        raise NeedsLock


def _with_partitions(session: Session, tables: Sequence[Staged]) -> list[int]:
    return [table.oid for table in queries.with_partitions(session, [one.live.table for one in tables])]


def _require_free_columns(session: Session, tables: Sequence[Staged]) -> None:
    """Raise `NeedsLock` if an update may change a column that a constraint between rows depends on."""
    if not tables:
        return
    constrained: dict[int, set[str]] = defaultdict(set)
    for oid, rows in rows_by_table(
        session, CONSTRAINED_COLUMNS, [one.live.table.oid for one in tables]
    ).items():
        constrained[oid].update(name for (name,) in rows)
    references = catalog.references(session, [staged.live.table for staged in tables])
    for staged in tables:
        references += staged.named_references
    for key in references:
        for end in (key.child, key.parent):
            constrained[end.root].update(end.columns)
    if any(staged.updates_any(constrained[staged.live.table.oid]) for staged in tables):
        raise NeedsLock


class Watcher:
    """Cancels the statements of `session` for as long as another session waits for it.

    Once the session `holds_rows` that it has updated, that happens only while it waits for a lock itself.
    """

    def __init__(self, session: Session, observer: Session) -> None:
        self.has_cancelled = False
        self.holds_rows = False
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
            if self._may_be(IS_WAITED_FOR) and (not self.holds_rows or self._may_be(IS_WAITING)):
                self.has_cancelled = True
                cancel_statement(self._session)

    def _may_be(self, query: str) -> bool:
        try:
            return self._observer.execute(query, [self._pid]).fetchone() != (False,)
        except psycopg.Error:
            return True
