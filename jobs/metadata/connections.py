"""Metadata database connections: sharing between threads, and recovery from outages.

By default a worker runs up to 15 jobs, and each writes at most once per second. The job threads of a process
therefore share one connection and borrow it for one transaction at a time. No thread holds it while a client
tool runs.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary

from django.db import DEFAULT_DB_ALIAS, connection, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import Error, InterfaceError, OperationalError

from jobs.metadata.locks import LOCK_NOT_AVAILABLE, lock_timeout
from pgbr.invocation import command
from pgbr.postgres.client.connection.settings import pinned_settings
from pgbr.util.backoff import backoff_delay

READ_ONLY, IDLE_IN_TRANSACTION_TIMEOUT = "25006", "25P03"
NOT_MIGRATED = ("42P01", "42703")  # undefined_table, undefined_column
OUTAGE_STATES = {READ_ONLY, IDLE_IN_TRANSACTION_TIMEOUT, *NOT_MIGRATED}
IDLE_SECONDS = 60.0
PROBE_AFTER_SECONDS = 1.0
ADVICE = {
    READ_ONLY: "It is a standby or is read-only. DATABASE_URL must point to a server that accepts writes.",
    LOCK_NOT_AVAILABLE: "Another session holds a lock that pgbr needs. Find it in pg_stat_activity.",
} | dict.fromkeys(NOT_MIGRATED, f"Its tables are missing or out of date. Run `{command('migrate')}`.")

log = logging.getLogger(__name__)


# The monotonic time at which each connection was last prepared for use.
_last_used: WeakKeyDictionary[BaseDatabaseWrapper, float] = WeakKeyDictionary()


def is_outage(error: BaseException) -> bool:
    """Return whether `error` is a temporary database condition that the caller should wait out.

    The database may be unreachable, read-only (during a failover) or not migrated yet, or it may have
    terminated the session while this process was frozen.
    """
    state = getattr(error.__cause__, "sqlstate", None)
    return isinstance(error, OperationalError | InterfaceError) or state in OUTAGE_STATES


def describe_outage(error: BaseException) -> str:
    """Return a one-line log message for an outage, with advice if the server is reachable."""
    message = " ".join(str(error).split()) or type(error).__name__
    advice = ADVICE.get(getattr(error.__cause__, "sqlstate", None) or "")
    if advice:
        return f"cannot use the metadata database: {message}. {advice}"
    return f"the metadata database is unreachable: {message}"


def set_up_session(connection: BaseDatabaseWrapper, **_: Any) -> None:
    """Pin a new connection's settings, set the idle transaction timeout and disable JIT compilation.

    This uses SET because poolers reject connection options. The timeout releases the locks of a process that
    froze or lost its host in mid-transaction, which would block all others. JIT is enabled in most PostgreSQL
    packages, but pgbr's queries read few rows: the Overview queries, whose cost the planner overestimates,
    took 1.5 s to compile. search_path is kept, because it says where pgbr's tables are.
    """
    with connection.cursor() as cursor:
        cursor.execute(session_settings(connection.connection.info.server_version))


def session_settings(server_version: int) -> str:
    idle = f"{IDLE_SECONDS * 1000:.0f}ms"
    return pinned_settings(server_version, idle_in_transaction_session_timeout=idle, jit="off")


def _close_if_stale(wrapper: BaseDatabaseWrapper) -> None:
    """Close a broken or expired connection, so that its next use reconnects.

    The health check is skipped for a connection used within the last `PROBE_AFTER_SECONDS`, because a caller
    that finds it dead retries anyway.
    """
    wrapper.close_if_unusable_or_obsolete()
    now = time.monotonic()
    known_alive = wrapper in _last_used and now - _last_used[wrapper] < PROBE_AFTER_SECONDS
    wrapper.health_check_done = known_alive
    _last_used[wrapper] = now


class _SharedConnection:
    """One connection that the threads of a process use in turn."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._wrapper: BaseDatabaseWrapper | None = None
        self._expired = False

    @contextmanager
    def borrow(self) -> Iterator[None]:
        """Make the shared connection the calling thread's default connection inside the block."""
        with self._lock:
            if self._wrapper is None:
                self._wrapper = connections.create_connection(DEFAULT_DB_ALIAS)
                self._wrapper.inc_thread_sharing()
            own = [each for each in connections.all(initialized_only=True) if each.alias == DEFAULT_DB_ALIAS]
            connections[DEFAULT_DB_ALIAS] = self._wrapper
            try:
                self._close_if_expired()
                _close_if_stale(self._wrapper)
                with lock_timeout():  # One job's locked row must not hold up the other jobs' writes.
                    yield
            finally:
                del connections[DEFAULT_DB_ALIAS]
                for wrapper in own:
                    connections[DEFAULT_DB_ALIAS] = wrapper

    def close(self) -> None:
        """Close the connection. The next borrower reopens it."""
        with self._lock:
            if self._wrapper is not None:
                self._wrapper.close()

    def expire(self) -> None:
        """Make the next borrower reconnect. Close the connection now if it is idle, but never wait for it."""
        self._expired = True
        if self._lock.acquire(blocking=False):
            try:
                self._close_if_expired()
            finally:
                self._lock.release()

    def _close_if_expired(self) -> None:
        if self._expired:
            self._expired = False
            self.close()


_shared = _SharedConnection()
shared_connection = _shared.borrow
close_shared_connection = _shared.close
expire_shared_connection = _shared.expire


class _SpareConnection:
    """One open connection that threads pass on, because a new one costs the server 7 ms of CPU or more."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: BaseDatabaseWrapper | None = None

    @contextmanager
    def take(self) -> Iterator[None]:
        """Give the calling thread the spare connection inside the block, or a new one if that is in use."""
        wrapper = self._exchange(None)
        if wrapper is None:
            wrapper = connections.create_connection(DEFAULT_DB_ALIAS)
            wrapper.inc_thread_sharing()
        connections[DEFAULT_DB_ALIAS] = wrapper
        try:
            yield
        finally:
            del connections[DEFAULT_DB_ALIAS]
            if surplus := self._exchange(wrapper):
                surplus.close()

    def close(self) -> None:
        if wrapper := self._exchange(None):
            wrapper.close()

    def _exchange(self, wrapper: BaseDatabaseWrapper | None) -> BaseDatabaseWrapper | None:
        with self._lock:
            previous, self._idle = self._idle, wrapper
        return previous


_spare = _SpareConnection()
spare_connection = _spare.take
close_spare_connection = _spare.close


def retry_on_outage[Result](write: Callable[[], Result], pause: Callable[[float], bool]) -> Result:
    """Call `write` on the shared connection and return its result, retrying during outages.

    Between attempts, `pause(seconds)` waits and returns whether to give up because the process is stopping.
    In that case the last error is raised.
    """
    failures = 0
    while True:
        try:
            with shared_connection():
                return write()
        except Error as error:
            if not is_outage(error):
                raise
            if failures == 0:
                log.warning("a job is waiting to save its state: %s", describe_outage(error))
            failures += 1
            if pause(backoff_delay(failures)):
                raise


def refresh_connection() -> None:
    """Close the calling thread's connection if it is broken or expired; its next use reconnects."""
    _close_if_stale(connections[DEFAULT_DB_ALIAS])


def close_unless_in_transaction() -> None:
    """Close the calling thread's connection, unless a transaction is open."""
    if not connection.in_atomic_block:
        connection.close()


@contextmanager
def release_connection() -> Iterator[None]:
    """Close the thread's metadata database connection after the block, unless a transaction is open.

    Use this around the queries that precede a slow storage operation, so that no connection idles during it.
    """
    try:
        yield
    finally:
        close_unless_in_transaction()
