"""Sessions on the target server: opening and tracking a job's own, and terminating those that block it.

A job's sessions are tracked so that an unresponsive server cannot block it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psycopg

from jobs.models import MigrationJob, QueuedJob, RestoreJob
from pgbr.postgres.client.connection import pooler
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline, disconnect_session
from pgbr.postgres.client.connection.session import Session, as_login_role, backend_pid, terminate_sessions
from pgbr.postgres.client.connection.settings import pin_settings
from pgbr.postgres.client.errors import QueryFailed
from pgbr.util.text import uuid_or_none
from pgbr.util.threads import run_alongside

SessionFactory = Callable[[], Session]
SessionWatcher = Callable[[Session], object]

# Most roles cannot see the backend_type of other sessions, so the query filters by user. It returns nothing
# once the lock holder's session is gone: a suspended worker that has lost its lock must not terminate the
# sessions of its successor.
OTHER_SESSIONS = """
SELECT a.pid, COALESCE(a.application_name, ''), COALESCE(r.rolname, 'unknown'),
    (NOT r.rolsuper OR (SELECT m.rolsuper FROM pg_catalog.pg_roles m WHERE m.rolname = current_user))
    AND (pg_catalog.pg_has_role(a.usesysid, 'USAGE')
        OR pg_catalog.pg_has_role('pg_signal_backend', 'USAGE')) AS may_end
FROM pg_catalog.pg_stat_activity a LEFT JOIN pg_catalog.pg_roles r ON r.oid = a.usesysid
WHERE a.datname = ANY(%s) AND a.usesysid IS NOT NULL AND a.pid <> pg_catalog.pg_backend_pid()
  AND EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE pid = %s)
"""
PREPARED_TRANSACTIONS = "SELECT gid FROM pg_catalog.pg_prepared_xacts WHERE database = ANY(%s)"
TERMINATE_BACKEND = "SELECT pg_catalog.pg_terminate_backend(%s)"
TERMINATE_SECONDS = 15.0
CANCEL_SECONDS = 10.0
POLL_SECONDS = 0.05

QUERY_TIMEOUT_SECONDS = 900.0  # for each group of queries before anything is written
CLEANUP_SECONDS = 60.0  # for a stopped job to clean up what it has written

MAINTENANCE_LOCK_KEY = 0x70676272_6D61696E  # "pgbrmain", which jobs share in their maintenance database
# A job that uses the database only for maintenance does not write to it.
OTHER_APPLICATIONS = """
SELECT application_name FROM pg_catalog.pg_stat_activity
WHERE datname = %(name)s AND application_name LIKE 'pgbr/%%' AND application_name <> %(own)s
    AND usename = session_user
EXCEPT SELECT a.application_name FROM pg_catalog.pg_stat_activity a JOIN pg_catalog.pg_locks l USING (pid)
WHERE a.datname = %(name)s AND l.locktype = 'advisory' AND l.objsubid = 1
    AND (l.classid::bigint << 32 | l.objid::bigint) = %(key)s
"""
TERMINATE_APPLICATIONS = """
SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity
WHERE datname = %s AND application_name = ANY(%s) AND usename = session_user
"""

TERMINATE_STALE = """
SELECT pg_catalog.pg_terminate_backend(pid, %s) FROM pg_catalog.pg_stat_activity
WHERE datname = %s AND application_name = %s AND usename = session_user AND pid <> ALL(%s)
"""
TERMINATE_MILLISECONDS = 5000  # how long to wait for a terminated session to exit


def connect_direct(conninfo: Conninfo, folder: Path, application_name: str, watch: SessionWatcher) -> Session:
    """Open a session that does not go through a pooler. Raises `ConnectionFailed`, `PoolerDetected`."""

    def connect() -> Session:
        opened = conninfo.connect(folder, application_name)
        watch(opened)
        return opened

    session = connect()
    try:
        pooler.refuse_pooler(session, connect)
        pin_settings(session)
        pooler.require_named_database(session)
    except BaseException:
        session.close()
        raise
    return session


def connect_additional(
    conninfo: Conninfo, folder: Path, application_name: str, watch: SessionWatcher
) -> Session:
    """Open another session on a server that `connect_direct` has already checked for a pooler."""
    session = conninfo.connect(folder, application_name)
    watch(session)
    try:
        pin_settings(session)
        pooler.require_named_database(session)
    except BaseException:
        session.close()
        raise
    return session


def cancel_statement(session: Session) -> None:
    """Cancel the session's running statement from another thread.

    This avoids psycopg's plain cancel(), which blocks every thread of the process until the server responds.
    """
    with suppress(psycopg.Error):
        session.cancel_safe(timeout=CANCEL_SECONDS)


def terminate_own_sessions(
    session: Session, application_name: str, confirm: Callable[[], None], about: str = ""
) -> None:
    """Terminate this job's other sessions with `terminate_sessions`, and wait until they are gone.

    Only then are their locks released and their writes finished. Raises `QueryFailed` on timeout.
    """
    # Count attempts instead of using a deadline, because `confirm` may block.
    for _ in range(round(TERMINATE_SECONDS / POLL_SECONDS)):
        if not (left := terminate_sessions(session, application_name, confirm, about=about)):
            return
        time.sleep(POLL_SECONDS)
    raise QueryFailed(
        f"Sessions from an earlier attempt of this job could not be terminated ({left} still connected). "
        "Terminate them with pg_terminate_backend(), then re-run the job."
    )


@contextmanager
def evict_connections(
    databases: Sequence[str], holder: Session, open_session: SessionFactory, spared: Container[int] = ()
) -> Iterator[list[str]]:
    """Keep terminating connections to these databases so that they can be renamed or dropped.

    This continues until the block ends or the `holder` session closes. The yielded list is kept up to date
    with the blockers that cannot be terminated, such as "application as user". While there are any, no other
    connection is terminated. Neither is one whose process id is in `spared` at that time.
    """
    blockers: list[str] = []
    pid = backend_pid(holder)
    session = open_session()

    def sweep(done: threading.Event) -> None:
        while not done.is_set():
            try:
                blockers[:] = terminate_others(session, databases, pid, spared)
            except psycopg.Error:
                return
            done.wait(POLL_SECONDS)

    with closing(session):
        blockers[:] = terminate_others(session, databases, pid, spared)
        with run_alongside(sweep):
            yield blockers


def terminate_others(
    session: Session, databases: Sequence[str], holder: int, spared: Container[int]
) -> list[str]:
    """Terminate other connections to these databases, and return those that cannot be terminated.

    If any such blocker is known in advance, nothing is terminated, because the rename would fail anyway.
    """
    found = session.execute(OTHER_SESSIONS, [list(databases), holder]).fetchall()
    found = [row for row in found if row[0] not in spared]
    blockers = [
        _format_session(user, application)
        for _, application, user, may_terminate in found
        if not may_terminate
    ]
    prepared = session.execute(PREPARED_TRANSACTIONS, [list(databases)]).fetchall()
    blockers += [f'the prepared transaction "{gid}"' for (gid,) in prepared]
    if blockers:
        return blockers
    for pid, application, user, _ in found:
        try:
            session.execute(TERMINATE_BACKEND, [pid])
        except psycopg.errors.InsufficientPrivilege:
            blockers.append(_format_session(user, application))
    return blockers


def _format_session(user: str, application: str) -> str:
    return f"{application or 'a client'} as {user}"


class SessionGroup:
    """The open sessions of one job. Disconnecting them raises a psycopg error in any waiting query."""

    def __init__(self) -> None:
        self._sessions: list[Session] = []
        self._lock = threading.Lock()
        self._limit: SessionDeadline | None = None
        self._disconnected = False
        self._writing = False
        self._closed = threading.Event()

    def add(self, session: Session) -> None:
        with self._lock:
            self._sessions = [one for one in self._sessions if not one.closed]
            self._sessions.append(session)
            if self._limit is not None:
                self._limit.watch(session)
            late = self._disconnected
        if late:
            disconnect_session(session)

    def begin_writing(self) -> None:
        """Record that the job needs time to clean up if it is stopped from now on."""
        self._writing = True

    def stop(self) -> None:
        """Disconnect all sessions, allowing CLEANUP_SECONDS for cleanup if the job has started writing.

        This may block, so call it from a separate thread.
        """
        if not (self._writing and self._closed.wait(CLEANUP_SECONDS)):
            self.disconnect_all()

    def disconnect_all(self) -> None:
        with self._lock:
            self._disconnected = True
            sessions = list(self._sessions)
        for session in sessions:
            disconnect_session(session)

    def close(self) -> None:
        self._closed.set()

    @contextmanager
    def query_limits(self) -> Iterator[None]:
        """Limit a block of read-only queries to QUERY_TIMEOUT_SECONDS and bound the size of the responses."""
        with SessionDeadline(QUERY_TIMEOUT_SECONDS) as limit:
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


def other_applications(session: Session, name: str, own: str) -> list[str]:
    """Return the application names, other than `own`, of pgbr sessions in the locked database."""
    found = session.execute(OTHER_APPLICATIONS, {"name": name, "own": own, "key": MAINTENANCE_LOCK_KEY})
    return [application for (application,) in found.fetchall()]


def orphaned_writers(applications: list[str]) -> list[str]:
    """Return the application names of jobs that must not be connected to the locked target.

    The worker processes of a parallel pg_restore outlive a killed pgbr worker until their statement ends.
    Once this job holds the lock, no other restore or migration may write to the target, but backups and
    migrations may read from it. This queries the metadata database.
    """
    return [application for application in applications if _is_orphaned_writer(application)]


def terminate_applications(session: Session, name: str, applications: list[str]) -> None:
    with as_login_role(session):
        session.execute(TERMINATE_APPLICATIONS, [name, applications])


def terminate_stale_sessions(session: Session, name: str, own: str, pids: list[int]) -> None:
    """Terminate sessions that an earlier attempt has opened in the target since it was locked.

    That attempt's worker may have been suspended and not know yet that it lost the job. It uses the same
    application name, `own`, so `pids` lists the sessions of the current attempt.
    """
    with as_login_role(session):
        session.execute(TERMINATE_STALE, [TERMINATE_MILLISECONDS, name, own, pids])


def _is_orphaned_writer(application: str) -> bool:
    job_id = uuid_or_none(application.removeprefix("pgbr/"))
    if job_id is None:
        return False
    if RestoreJob.objects.filter(id=job_id).exists():
        return True
    running = QueuedJob.objects.filter(id=job_id, status="active").exists()
    return MigrationJob.objects.filter(id=job_id).exists() and not running
