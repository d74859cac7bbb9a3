"""Django's PostgreSQL backend, extended to follow a failover and to limit waits.

All connections to the metadata database except the listeners use it. Its health check rejects a read-only
server, and listeners run the same check every 10 seconds. `jobs.metadata.locks.lock_timeout` is sent as SET
LOCAL with a transaction's first statement, which needs no extra round trip and is safe behind a transaction
pooler.

The long-lived connections are:

- Web server: one listener, and one per request in progress (at most 16).
- Queue process: one for claims and heartbeats, one listener, and one that its jobs borrow per transaction.
- Upkeep: one for each of the `fast` and `pings` groups, and one to four for all other groups.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
from django.db.backends.postgresql import base
from psycopg.abc import RV, PQGen
from psycopg.pq import TransactionStatus

# A connection in constant use is checked again after this long, between two transactions.
RECHECK_SECONDS = 2.0
CHECK_SECONDS = 10.0  # The longest wait for a response to a health check, or to a new session's set-up.
STATEMENT_SECONDS = 600.0  # The same for any other statement.

# ALTER DATABASE and ALTER ROLE affect only new sessions, so an open session has to look them up. The most
# specific entry applies, unless the connection options override it.
READ_ONLY = """
SELECT pg_catalog.pg_is_in_recovery()
    OR pg_catalog.current_setting('default_transaction_read_only')::bool
    OR COALESCE((
        SELECT pg_catalog.split_part(entry, '=', 2)::bool
            AND (SELECT source <> 'client' FROM pg_catalog.pg_settings
                 WHERE name = 'default_transaction_read_only')
        FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) AS entry
        WHERE pg_catalog.starts_with(entry, 'default_transaction_read_only=')
          AND setdatabase IN (
              0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))
          AND setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = session_user))
        ORDER BY setrole DESC, setdatabase DESC
        LIMIT 1
    ), false)
"""


# Whether READ_ONLY can be true. It is much cheaper to plan, and idle workers ask often.
MAY_BE_READ_ONLY = """
SELECT pg_catalog.pg_is_in_recovery()
    OR pg_catalog.current_setting('default_transaction_read_only')::bool
    OR EXISTS (SELECT FROM pg_catalog.pg_db_role_setting WHERE setconfig::text LIKE '%_read_only=%')
"""


def is_read_only(session: psycopg.Connection[Any]) -> bool:
    """Return whether the session's database is a standby or was made read-only. Raises `psycopg.Error`."""
    return all(session.execute(query).fetchone() == (True,) for query in (MAY_BE_READ_ONLY, READ_ONLY))


class BoundedConnection(psycopg.Connection[Any]):
    """A connection that closes itself if a response takes longer than `response_seconds()`, unless None.

    A proxy that has lost a session may keep its socket open and answer keepalives, so neither TCP's timeouts
    nor the server's end the wait. Unlike `SessionDeadline`, this needs no thread for each statement.
    """

    response_seconds: Callable[[], float | None] = staticmethod(lambda: CHECK_SECONDS)

    def wait(self, gen: PQGen[RV], interval: float = 0.1, timeout: float | None = None) -> RV:
        if timeout is not None:
            return super().wait(gen, interval, timeout)
        seconds = self.response_seconds()
        try:
            return super().wait(gen, interval, seconds)
        except psycopg.errors._WaitTimeout:
            self.close()
            raise psycopg.OperationalError(f"the server sent no response within {seconds:g} s") from None


class DatabaseWrapper(base.DatabaseWrapper):
    """A connection that is replaced when its server no longer accepts writes.

    After a failover the old primary may still answer, with outdated rows. Only a new connection reaches the
    new primary. `lock_timeout` is in seconds and applies to transactions that start while it is set.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.lock_timeout: float | None = None
        self._response_seconds: float | None = STATEMENT_SECONDS
        self._checked_at = 0.0
        self.execute_wrappers.append(self._apply_lock_timeout)

    @contextmanager
    def response_timeout(self, seconds: float | None) -> Iterator[None]:
        """Limit the wait for each response inside the block. None removes the limit."""
        previous, self._response_seconds = self._response_seconds, seconds
        try:
            yield
        finally:
            self._response_seconds = previous

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        session = super().get_new_connection(conn_params)
        session.__class__ = BoundedConnection  # Django has no option for the class.
        session.response_seconds = lambda: self._response_seconds
        return session

    def connect(self) -> None:
        self._checked_at = float("inf")  # Connecting runs statements, which must not trigger a check.
        try:
            with self.response_timeout(CHECK_SECONDS):
                super().connect()
        finally:
            self._checked_at = time.monotonic()

    def is_usable(self) -> bool:
        self._checked_at = time.monotonic()
        try:
            with self.response_timeout(CHECK_SECONDS):
                return self.connection is not None and not is_read_only(self.connection)
        except psycopg.Error:
            return False

    def close_if_health_check_failed(self) -> None:
        """Close the connection if it is broken or read-only, checking again every RECHECK_SECONDS.

        Django checks only once per request, and workers and commands have no requests.
        """
        if self.autocommit and time.monotonic() - self._checked_at >= RECHECK_SECONDS:
            self.health_check_done = False
        super().close_if_health_check_failed()

    def _apply_lock_timeout(
        self, execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
    ) -> Any:
        """Execute a statement, prefixed with SET LOCAL lock_timeout if it starts a transaction.

        Sending both in one message needs no extra round trip and also covers a single auto-committed
        statement. A session-level SET would leak to other clients of a pooler in transaction mode.
        """
        if (
            self.lock_timeout is None
            or many
            or self.connection.info.transaction_status != TransactionStatus.IDLE
        ):
            return execute(sql, params, many, context)
        setting = f"SET LOCAL lock_timeout = {self.lock_timeout * 1000:.0f}; "
        result = execute(setting + sql, params, many, context)
        context["cursor"].nextset()
        return result
