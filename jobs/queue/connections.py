"""Few connections for many threads.

A worker at the default runs 15 jobs, and each writes a line a second at most. So the job threads of a
process share one connection, borrowed for the length of one transaction; while a tool runs, no thread
holds any.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import Error, InterfaceError, OperationalError

from jobs.backoff import pause_after
from jobs.queue.locks import LOCK_NOT_AVAILABLE, lock_timeout
from pgbr.invocation import command

Result = TypeVar("Result")

READ_ONLY, IDLE_TOO_LONG = "25006", "25P03"
NOT_MIGRATED = ("42P01", "42703")  # undefined_table, undefined_column
IDLE_SECONDS = 60.0
PROBE_AFTER_SECONDS = 1.0
ADVICE = {
    READ_ONLY: "It is a standby or was made read-only: DATABASE_URL must lead to one that takes writes.",
    LOCK_NOT_AVAILABLE: "Another session holds a lock that pgbr needs. Find it in pg_stat_activity.",
} | dict.fromkeys(
    NOT_MIGRATED, f"Its tables are missing, or of an older version: run `{command('migrate')}`."
)

log = logging.getLogger(__name__)


def is_outage(error: BaseException) -> bool:
    """The database is away, read-only (a failover under way) or not migrated yet, or it ended our session
    while we were frozen: wait, do not give up."""
    state = getattr(error.__cause__, "sqlstate", None)
    return isinstance(error, OperationalError | InterfaceError) or state in {
        READ_ONLY,
        IDLE_TOO_LONG,
        *NOT_MIGRATED,
    }


def outage(error: BaseException) -> str:
    """One line for the log: what the database says, and what to do where it answers all the same."""
    said = " ".join(str(error).split()) or type(error).__name__
    advice = ADVICE.get(getattr(error.__cause__, "sqlstate", None) or "")
    return (
        f"cannot work with the database: {said}. {advice}"
        if advice
        else f"no contact with the database: {said}"
    )


def set_up_session(connection: BaseDatabaseWrapper, **_: Any) -> None:
    """Not as options of the connection, which poolers refuse.

    A process that is frozen in the middle of a transaction, or whose machine is gone, loses its locks: all
    others wait for them. And nothing is compiled (JIT, on in most packages of PostgreSQL): our queries look
    at few rows, and those of the first page, dear as they seem to the planner, took 1.5 s to compile.
    """
    with connection.cursor() as cursor:
        idle = f"SET idle_in_transaction_session_timeout = '{IDLE_SECONDS * 1000:.0f}ms'"
        cursor.execute(f"{idle}; SET jit = off")


_renewed: WeakKeyDictionary[BaseDatabaseWrapper, float] = WeakKeyDictionary()  # when, by the monotonic clock


def _renew(wrapper: BaseDatabaseWrapper) -> None:
    """Drop a connection that is broken or old; its next use makes a new one. One that was used a moment ago
    is not asked before each use whether it is alive: who finds it dead tries again anyway."""
    wrapper.close_if_unusable_or_obsolete()
    now = time.monotonic()
    known_alive = wrapper in _renewed and now - _renewed[wrapper] < PROBE_AFTER_SECONDS
    wrapper.health_check_done = known_alive  # type: ignore[attr-defined]  # the stubs lack it
    _renewed[wrapper] = now


class _Shared:
    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._wrapper: BaseDatabaseWrapper | None = None
        self._expired = False

    @contextmanager
    def borrowed(self) -> Iterator[None]:
        with self._lock:
            if self._wrapper is None:
                self._wrapper = connections.create_connection(DEFAULT_DB_ALIAS)
                self._wrapper.inc_thread_sharing()
            own = [
                found for found in connections.all(initialized_only=True) if found.alias == DEFAULT_DB_ALIAS
            ]
            connections[DEFAULT_DB_ALIAS] = self._wrapper
            try:
                self._close_if_expired()
                _renew(self._wrapper)
                with lock_timeout():  # One job's locked row must not keep the connection from the others.
                    yield
            finally:
                del connections[DEFAULT_DB_ALIAS]
                for wrapper in own:
                    connections[DEFAULT_DB_ALIAS] = wrapper

    def close(self) -> None:
        """Until somebody borrows it again."""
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


_shared = _Shared()
borrowed, close_borrowed, expire_borrowed = _shared.borrowed, _shared.close, _shared.expire


def patiently(write: Callable[[], Result], pause: Callable[[float], bool]) -> Result:
    """The result of `write` on the borrowed connection, tried again for as long as the database is away.

    `pause(seconds)` waits and returns whether to give up (the process is stopping); then the error is
    raised.
    """
    failures = 0
    while True:
        try:
            with borrowed():
                return write()
        except Error as error:
            if not is_outage(error):
                raise
            if failures == 0:
                log.warning("a job waits to write its state: %s", outage(error))
            failures += 1
            if pause(pause_after(failures)):
                raise


def refresh() -> None:
    """Drop the calling thread's own connection if it is broken or old; the next use makes a new one."""
    _renew(connections[DEFAULT_DB_ALIAS])
