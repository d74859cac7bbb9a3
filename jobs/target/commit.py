"""Commit a transaction, and find out what became of it if the server's reply is lost."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

import psycopg

from jobs.runtime.control import JobControl
from jobs.runtime.interface import FailedAtTarget, JobFailed
from jobs.target.lock import TargetLock
from jobs.target.sessions import SessionFactory
from pgbr.postgres.client.connection.session import Session, as_login_role, fetch_value
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.server_errors import exception_chain
from pgbr.util.threads import run_alongside

# Returns whether a new session sees the transaction's changes.
Evidence = Callable[[Session], bool]

CONNECT_ATTEMPTS = 15  # A server that has crashed needs time to restart.
RETRY_SECONDS = 2.0
FIRST_POLL_SECONDS = 0.005
POLL_SECONDS = 0.1
WILL_CHECK = "pgbr checks this as soon as the server is reachable and updates this job."
# A crash replaces the background processes, even if the postmaster survives it.
SERVER_RUN = """
pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time())::pg_catalog.int8,
ARRAY(SELECT pid FROM pg_catalog.pg_stat_get_activity(NULL) WHERE datid IS NULL AND usesysid IS NULL)
"""
OWN_TRANSACTION = f"SELECT pg_catalog.pg_current_xact_id()::pg_catalog.text, {SERVER_RUN}"
# pg_stat_activity has only the lower 32 bits of the ID. A login trigger's transaction has another state.
TOOL_TRANSACTION = f"""
SELECT (near + (backend_xid::text::int8 - near)::bit(32)::int4)::text, {SERVER_RUN}
FROM pg_catalog.pg_stat_activity,
    CAST(pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text AS int8) AS near
WHERE application_name = %s AND datname = %s AND backend_xid IS NOT NULL
    AND state IN ('active', 'idle in transaction')
"""  # noqa: S608
SERVER = f"SELECT pg_catalog.pg_is_in_recovery(), {SERVER_RUN}"
STATUS = "SELECT pg_catalog.pg_xact_status(%s::pg_catalog.xid8)"
# A session that is committing, or waiting for a synchronous standby, is active.
TERMINATE_IF_IDLE = """
SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity
WHERE backend_xid = %s::pg_catalog.xid8::pg_catalog.xid AND state = 'idle in transaction'
"""


class CommitUnknown(FailedAtTarget):
    """The reply to a COMMIT was lost, and the transaction may or may not have been committed."""


class _Sent(NamedTuple):
    """A transaction, and the run of the server in which its ID is valid."""

    xid: str
    server_start: int
    background_pids: list[int]


class ToolTransaction:
    """The single transaction of a job's pg_restore, which does not tell its ID."""

    def __init__(self, lock: TargetLock) -> None:
        self._lock = lock
        self._sent: _Sent | None = None

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Look for the transaction while the block runs the tool."""
        with run_alongside(self._look, "pgbr-transaction", exit_seconds=RETRY_SECONDS):
            yield

    def _look(self, done: threading.Event) -> None:
        lock = self._lock
        pause = FIRST_POLL_SECONDS
        names = [lock.application_name, lock.name]
        with suppress(psycopg.Error, JobFailed):
            while self._sent is None and not done.wait(pause):
                row = lock.any_session.execute(TOOL_TRANSACTION, names).fetchone()
                self._sent = _Sent(*row) if row else None
                pause = min(pause + FIRST_POLL_SECONDS, POLL_SECONDS)

    def find_outcome(self) -> bool | None:
        """Return whether the transaction was committed, or None if it is unknown or was never seen."""
        if self._sent is None:
            return None
        lock = self._lock
        is_committed = _find_outcome(self._sent, partial(lock.open_session, lock.name), lock.control, None)
        if is_committed:
            lock.regain()
        return is_committed


def commit_at_target(
    lock: TargetLock, session: Session, doubt: str, evidence: Evidence | None = None
) -> None:
    """Commit as `confirmed_commit` describes. `session` may be broken afterwards, even on success."""
    with committing_at_target(lock, session, doubt, evidence):
        session.execute("COMMIT")


@contextmanager
def committing_at_target(
    lock: TargetLock, session: Session, doubt: str, evidence: Evidence | None = None
) -> Iterator[None]:
    """Like `commit_at_target`, for a block that sends the COMMIT itself."""
    reconnect = partial(lock.open_session, session.info.dbname)
    with confirmed_commit(session, reconnect, lock.control, doubt, evidence):
        yield
    if session.closed:  # Whatever cut this connection may have cut the lock's too.
        lock.regain()


@contextmanager
def confirmed_commit(
    session: Session, reconnect: SessionFactory, control: JobControl, doubt: str, evidence: Evidence | None
) -> Iterator[None]:
    """Run a block that commits the session's transaction, and end normally if and only if it is committed.

    A psycopg error, or Django's wrapper of one, means that nothing was committed. `CommitUnknown` means that
    the server stayed unreachable, or that `control` was stopped first. Its message ends with `doubt`.

    After a restart or a failover, another transaction may have got the same ID. Only `evidence` then decides.
    """
    sent = _Sent(*session.execute(OWN_TRANSACTION).fetchall()[0])
    try:
        yield
    except Exception as error:
        causes = [cause for cause in exception_chain(error) if isinstance(cause, psycopg.Error)]
        if not causes or not session.closed:  # The server has answered, and rolled back.
            raise
        is_committed = _find_outcome(sent, reconnect, control, evidence)
        if is_committed is None:
            message = "The connection was lost during COMMIT, and the server has not confirmed the outcome."
            raise CommitUnknown(f"{message} {doubt}") from error
        if not is_committed:
            raise


def _find_outcome(
    sent: _Sent, reconnect: SessionFactory, control: JobControl, evidence: Evidence | None
) -> bool | None:
    """Return whether the transaction was committed, or None if that cannot be found out."""
    for _ in range(CONNECT_ATTEMPTS):
        with suppress(psycopg.Error, PgToolsError), closing(reconnect()) as session:
            row: Any = session.execute(SERVER).fetchone()
            is_standby, server_start, background_pids = row
            if server_start == sent.server_start and set(background_pids) & set(sent.background_pids):
                return _wait_for_end(session, sent.xid, control)
            if not is_standby:  # A standby may not have received the commit yet.
                return evidence(session) if evidence else None
        if control.wait(RETRY_SECONDS):
            break
    return None


def _wait_for_end(session: Session, xid: str, control: JobControl) -> bool | None:
    """Wait while a transaction is in progress, and return whether it committed, or None after a stop."""
    while (status := fetch_value(session, STATUS, xid)) == "in progress":
        # If the COMMIT itself was lost, the server would keep the transaction and its locks for hours.
        with suppress(psycopg.errors.InsufficientPrivilege), as_login_role(session):
            session.execute(TERMINATE_IF_IDLE, [xid])
        if control.wait(POLL_SECONDS):
            return None
    return {"committed": True, "aborted": False}.get(status)
