"""Fingerprinting of the source database during a dump, for comparison with a restored copy.

A fingerprint holds row counts and checksums. It is read on the connection that inspected the source, which
exports its snapshot to pg_dump, so both see the same data. A fingerprinting error never fails the backup,
which gets a warning and no fingerprint instead.

On a standby that a shared snapshot can corrupt, nothing is exported. The fingerprint is then from just before
pg_dump's snapshot, which is enough for anomaly alerts.
"""

from __future__ import annotations

import logging
import math
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace

import psycopg
from django.conf import settings
from psycopg import IsolationLevel

from jobs.backup.dump import Dump
from jobs.backup.sink import Sink
from jobs.databases.source import SourceConnection, SourceDatabase
from jobs.runtime import scratch
from jobs.runtime.control import JobControl, Stopped
from pgbr.postgres import fingerprint
from pgbr.postgres.client.connection.deadline import SessionDeadline, disconnect_session
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError, QueryFailed, ToolFailed
from pgbr.postgres.client.mask import mask_secrets
from pgbr.postgres.client.server_errors import SEVERITY
from pgbr.postgres.dump.children import find_children
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.standby import can_share_snapshot
from pgbr.postgres.dump.table_files import TableState, read_table_files, rewritten_tables
from pgbr.postgres.fingerprint import Fingerprint
from pgbr.postgres.fingerprint.model import UNREAD
from pgbr.postgres.fingerprint.reader import MAX_UNREAD_MESSAGES

SNAPSHOT_TIMEOUT_SECONDS = 60.0
# Fingerprinting may continue after the dump for this fraction of the dump's duration, but at least for
# `MIN_OVERTIME_SECONDS`.
OVERTIME_RATIO = 0.25
MIN_OVERTIME_SECONDS = 30.0
CANCEL_SECONDS = 10.0
LOGOUT_SECONDS = 1.0
# pg_dump errors that fingerprinting can cause: the snapshot is from another server because the host name
# leads to several, or the server has no second connection slot free. The server's words depend on its
# language, so any refused login counts: the same login has just succeeded.
CONFLICT_ERRORS = re.compile(
    rf"SET TRANSACTION SNAPSHOT|connection to (?:server|database) .* failed: {SEVERITY}"
    r"|(?:ERROR|FATAL): .*(?:snapshot|too many|connection slots)"
)
RETRY_DELAYS = (0.5, 3.0)  # seconds for the server to notice that the fingerprint connection has closed

log = logging.getLogger(__name__)


def fingerprint_level(source: SourceDatabase, *, sealed: bool, flags: DumpFlags | None = None) -> str:
    """Return how much of a database to fingerprint: one of the fingerprint `LEVELS`, or "off".

    In automatic mode the source only counts rows, because a drill hashes the dump's COPY data. A small dump
    with INSERT statements is hashed on the source instead, unless it is encrypted: anyone who can read the
    manifest could guess a small table's rows from its hash.
    """
    if settings.FINGERPRINT != "auto":
        return str(settings.FINGERPRINT)
    small = source.bytes <= settings.FINGERPRINT_FULL_BYTES
    return "full" if flags and flags.dumps_inserts() and small and not sealed else "counts"


@dataclass
class Fingerprinter:
    """A background reader that fingerprints the database in the same snapshot as pg_dump, if that is safe.

    `snapshot` is the id of the exported snapshot, or "" if there is none.
    """

    source: SourceDatabase
    flags: DumpFlags
    connection: SourceConnection
    control: JobControl
    level: str
    snapshot: str = ""
    warnings: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._session: Session | None = None
        self._exported: Future[str] = Future()
        self._read: Future[Fingerprint] = Future()
        self._state: Future[TableState] = Future()
        self._locked = threading.Event()  # pg_dump holds its locks, or has ended
        self._dumped = threading.Event()
        self._closed = False
        self._is_reading = False
        self._started = time.monotonic()
        self._deadline = math.inf
        self._thread = threading.Thread(target=self._work, name="pgbr-fingerprint", daemon=True)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Fingerprint in the background during the block, and close the connection on exit.

        The only exception that this raises itself is `Stopped`, when a stop is requested.
        """
        try:
            with self.control.kill_on_stop(self.close):
                self.begin()
                yield
        finally:
            self.close()

    def begin(self) -> None:
        """Start the fingerprinting thread, and wait until it has taken its snapshot."""
        if self.level == "off":
            self.connection.release()
            return
        self._thread.start()
        try:
            self.snapshot = self.control.run_interruptibly(
                lambda: self._exported.result(SNAPSHOT_TIMEOUT_SECONDS)
            )
            self._is_reading = True
        except Stopped:
            raise
        except Exception as error:  # noqa: BLE001  # no error may fail the backup
            self._abandon(error)

    def run(self, dump: Dump, sink: Sink) -> None:
        """Run pg_dump in the snapshot that the fingerprint is read from.

        If sharing the snapshot or the second connection makes pg_dump fail, retry without a fingerprint.
        Retry without a snapshot too, because a lock check may briefly have used the last connection slot.
        """
        dump.snapshot_id, dump.read_state = self.snapshot, self._current_state
        for pause in RETRY_DELAYS:
            try:
                dump.run(sink)
            except ToolFailed as error:
                if sink.meter.bytes or not CONFLICT_ERRORS.search(error.log):
                    raise
                if self._is_reading:
                    self._abandon(error)
                dump.snapshot_id = ""
                dump.guard.may_connect = self.flags.jobs == 1
            else:
                # Let the session release its snapshot, because storing the dump's end can take long.
                self._dumped.set()
                return
            self.control.wait(pause)
        dump.run(sink)

    def fingerprint(self) -> Fingerprint | None:
        """Return the dump's fingerprint, or None if it could not be read. Wait briefly if unfinished."""
        if not self._is_reading:
            return None
        now = time.monotonic()
        self._deadline = now + max((now - self._started) * OVERTIME_RATIO, MIN_OVERTIME_SECONDS)
        self._locked.set()
        self._dumped.set()
        try:
            return self._wait_for_result()
        except Exception as error:  # noqa: BLE001  # no error may fail the backup
            self._abandon(error)
            return None

    def close(self) -> None:
        """Stop fingerprinting: cancel any running query and close the connection."""
        self._closed = True
        self._locked.set()
        self._dumped.set()
        if self._session is None:
            return
        if self._read.done():  # No query is running, and a cancel request would cost a connection.
            self._thread.join(LOGOUT_SECONDS)
        else:
            self._cancel(self._session)
        disconnect_session(self._session)

    def _current_state(self) -> TableState | None:
        """Return the tables' state now that pg_dump holds its locks, or None if this session cannot."""
        self._locked.set()
        if not self.snapshot:
            return None
        try:
            return self._state.result(SNAPSHOT_TIMEOUT_SECONDS)
        except Exception:  # noqa: BLE001  # `fingerprint` reports it
            return None

    def _wait_for_result(self) -> Fingerprint:
        with suppress(TimeoutError):
            return self._read.result(self._deadline - time.monotonic())
        if self._session is not None:
            self._cancel(self._session)
        return self._read.result(CANCEL_SECONDS)

    def _cancel(self, session: Session) -> None:
        """Cancel the session's query, because a busy server does not notice a closed connection."""
        with suppress(psycopg.Error):
            session.cancel_safe(timeout=CANCEL_SECONDS)

    def _abandon(self, error: Exception) -> None:
        self.close()
        self.snapshot, self._is_reading = "", False
        reason = mask_secrets(_describe_error(error), self.source.conninfo.secrets)
        expected = isinstance(error, PgToolsError | psycopg.Error | OSError)
        name = self.connection.application_name
        log.warning("%s: no fingerprint: %s", name, reason, exc_info=not expected)
        self.warnings.append(
            f"Row counts were not recorded, so a drill cannot compare against them: {reason}"
        )

    # Background thread ---------------------------------------------------------------------------

    def _work(self) -> None:
        try:
            with SessionDeadline(math.inf) as limit, self._open_transaction(limit) as session:
                self._read.set_result(self._read_fingerprint(session))
        except BaseException as error:  # noqa: BLE001  # re-raised in the job's thread
            for future in (self._exported, self._state, self._read):
                if not future.done():
                    future.set_exception(error)

    @contextmanager
    def _open_transaction(self, limit: SessionDeadline) -> Iterator[Session]:
        with self.connection.take(limit) as session:
            self._session = session
            if self._closed:
                raise QueryFailed("fingerprinting was stopped before it started")
            if self.flags.role:
                session.execute("SELECT pg_catalog.set_config('role', %s, false)", [self.flags.role])
            session.isolation_level = IsolationLevel.REPEATABLE_READ
            session.read_only = True
            if self.flags.serializable_deferrable:
                session.isolation_level, session.deferrable = IsolationLevel.SERIALIZABLE, True
            with session.transaction(force_rollback=True):
                yield session

    def _read_fingerprint(self, session: Session) -> Fingerprint:
        snapshot = ""
        if can_share_snapshot(session):
            (snapshot,) = session.execute("SELECT pg_catalog.pg_export_snapshot()").fetchone() or ("",)
        sequences = fingerprint.list_sequences(session, self.flags)
        before = fingerprint.read_sequences(session, sequences)
        self._exported.set_result(str(snapshot))
        self._locked.wait()
        if self._closed:
            raise QueryFailed("fingerprinting was stopped before it started")
        files = read_table_files(session, self.flags)
        self._state.set_result(TableState(files, find_children(session, self.flags)))
        found = fingerprint.read_fingerprint(
            session, self.flags, self.level, stop=self._is_past_deadline, sequences=sequences
        )
        # Once pg_dump has ended, a table can be emptied before it is counted.
        for table in rewritten_tables(files, read_table_files(session, self.flags)):
            found = _without_count(found, table)
        self._dumped.wait()
        try:
            after = fingerprint.read_sequences(session, sequences)
        except QueryFailed, psycopg.Error:
            after = {}
        return replace(found.with_sequence_ranges(before, after), own_snapshot=not snapshot)

    def _is_past_deadline(self) -> bool:
        return time.monotonic() > self._deadline


def _without_count(found: Fingerprint, table: str) -> Fingerprint:
    """Mark the rows of `table` as unread. Raise `QueryFailed` if they are only part of a sum."""
    rows = found.kinds[fingerprint.ROWS]
    if table not in rows.named:
        raise QueryFailed(f"table {table} was truncated or rewritten before its rows were counted")
    if rows.named[table] == UNREAD:
        return found
    kinds = {**found.kinds, fingerprint.ROWS: replace(rows, named=rows.named | {table: UNREAD})}
    reason = f"table {table} was not read: it was truncated, rewritten or dropped"
    return replace(found, kinds=kinds, unread=(*found.unread, reason)[: MAX_UNREAD_MESSAGES + 1])


def _describe_error(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "the server did not respond in time"
    return scratch.error_message(error) if isinstance(error, OSError) else str(error)
