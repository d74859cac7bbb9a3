"""Session-level advisory locks that give one job the exclusive right to write to a target.

Advisory locks are local to a database, so a job takes two. One is keyed by the target's name and held in the
maintenance database (normally "postgres"), which covers targets that do not exist yet or get renamed. Roles
may use different maintenance databases, so a job also looks for that key in all others. The second lock is
held inside the target, for roles that cannot connect to any other database.

A maintenance database can itself be a target. Jobs hold a shared lock in it, so that no swap evicts them.

Undo, Redo, drops and maintenance tasks act for a finished job, and their sessions have its name. They have no
claim in the queue, so a third lock, keyed by the job, decides which of them may terminate those sessions.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from uuid import UUID

import psycopg

from jobs.runtime.control import JobControl, Stopped
from jobs.runtime.errors import masked_reason
from jobs.runtime.interface import HandBack, JobFailed
from jobs.runtime.lock_watch import WatchedServer
from jobs.target import maintenance, sessions
from jobs.target.sessions import MAINTENANCE_LOCK_KEY, SessionGroup
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, as_login_role, backend_pid
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError, QueryFailed
from pgbr.postgres.introspect.server import system_identifier
from pgbr.util.backoff import blocked_job_delay, retry_during_handover

TARGET_LOCK_KEY = 0x70676272_74617267  # "pgbrtarg"
TRY_LOCK = "SELECT pg_catalog.pg_try_advisory_lock(%s)"
UNLOCK = "SELECT pg_catalog.pg_advisory_unlock(%s)"
TRY_SHARED_LOCK = "SELECT pg_catalog.pg_try_advisory_lock_shared(%s)"
LOCKED_BY = """
SELECT COALESCE(a.application_name, ''), a.pid,
    a.state = 'idle' AND a.state_change < pg_catalog.clock_timestamp() - pg_catalog.make_interval(secs => %s)
FROM pg_catalog.pg_locks l
JOIN pg_catalog.pg_stat_activity a ON a.pid = l.pid
WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1
AND (l.classid::bigint << 32 | l.objid::bigint) = %s AND l.pid <> pg_catalog.pg_backend_pid()
AND (%s OR a.datname = pg_catalog.current_database())
"""
TERMINATE_SILENT_HOLDER = """
SELECT pg_catalog.pg_terminate_backend(a.pid)
FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_stat_activity a ON a.pid = l.pid
WHERE l.locktype = 'advisory' AND l.objsubid = 1 AND (l.classid::bigint << 32 | l.objid::bigint) = %s
AND a.usename = session_user AND a.state LIKE 'idle%%'
AND a.state_change < pg_catalog.clock_timestamp() - pg_catalog.make_interval(secs => %s)
"""
DATABASE_OID = "SELECT oid::bigint FROM pg_catalog.pg_database WHERE datname = %s"
SET_NAME = "SELECT pg_catalog.set_config('application_name', %s, false)"
# A session takes a finished job's name only with its lock, because the holder terminates others of that name.
WAITING_NAME = "pgbr"
PROBE_SECONDS = 5.0
# A live lock holder sends a query every PROBE_SECONDS, so one that is idle for this long is terminated. If
# its host has vanished, the server's operating system would take hours to close the connection.
MAX_IDLE_SECONDS = 120.0
# The limit for an Undo is lower, because the application may be waiting for the tables that it has locked.
MAX_UNDO_IDLE_SECONDS = 30.0


class TargetLock:
    """The lock on a target database, and the sessions that hold it.

    `session` is connected to the maintenance database, and is None if the role can connect only to the
    target. `inside` is connected to the target. Losing the lock means losing these sessions, so a stale
    worker's statements fail.
    """

    def __init__(self, conninfo: Conninfo, name: str, folder: Path, job_id: UUID) -> None:
        self.conninfo = conninfo
        self.name = name
        self.since = datetime.now(UTC)  # when the job was enqueued
        self.job_finished = False
        self.control = JobControl()
        self.folder = folder
        self.application_name = f"pgbr/{job_id}"
        self.session: Session | None = None
        self.inside: Session | None = None
        self.lost = False
        self.session_group = SessionGroup()
        self._loss = ""
        self._killers: list[Callable[[], None]] = []
        self._mutex = threading.Lock()
        self._probing = threading.RLock()
        self._done = threading.Event()

    @property
    def maintenance_session(self) -> Session:
        """Return the session in the maintenance database. Raises `JobFailed` if there is none."""
        if self.session is None:
            raise JobFailed(
                f'The role "{self.conninfo.user}" can connect only to "{self.name}" on '
                f"{self.conninfo.host_label}, so it cannot create or rename databases. Let it connect to "
                "another database, or restore into the existing one."
            )
        return self.session

    @property
    def any_session(self) -> Session:
        """Return the session in the maintenance database, or else the one in the target database.

        Raises `JobFailed` if there is neither.
        """
        return self.session or self.require_target_session()

    @property
    def watched_server(self) -> WatchedServer:
        """Return the target server for `watch_locks`, using a database that the role can connect to."""
        return WatchedServer(self.conninfo.replace_database(self.any_session.info.dbname), self.folder)

    @property
    def pids(self) -> list[int]:
        """Return the backend process ids of the sessions that hold the lock."""
        with self._mutex:
            held = [self.session, self.inside]
        return [backend_pid(session) for session in held if session is not None]

    def database_oid(self, name: str) -> int | None:
        """Return the OID of the named database, or None if it does not exist."""
        return find_database_oid(self.any_session, name)

    def has_database(self, name: str) -> bool:
        """Return whether the server has a database with this name."""
        return self.database_oid(name) is not None

    def server_identity(self) -> str:
        """Return the server's address and system identifier. A clone shares only the latter."""
        return f"{self.conninfo.host_label} {system_identifier(self.any_session)}"

    def require_target_session(self) -> Session:
        """Return the session in the target database. Raises `JobFailed` if there is none."""
        if self.inside is None:
            raise JobFailed(f'The database "{self.name}" does not exist on {self.conninfo.host_label}.')
        return self.inside

    def open_session(self, name: str | None = None) -> Session:
        """Open another session to the named database, by default the maintenance database."""
        dbname = name if name is not None else self.maintenance_session.info.dbname
        conninfo = self.conninfo.replace_database(dbname)
        return sessions.connect_additional(
            conninfo, self.folder, self.application_name, self.session_group.add
        )

    def reserve_for_swap(self) -> None:
        """Keep other jobs from using the target as their maintenance database.

        Raises `HandBack` if one does, because the swap would terminate its session and so fail it.
        """
        if self.inside is not None:
            _lock_or_requeue(self, self.inside, MAINTENANCE_LOCK_KEY, "holds its lock in")

    def close_target_session(self) -> None:
        """Close the session in the target, because a database with connections cannot be renamed."""
        with self._mutex:
            if self.inside is not None:
                self.inside.close()
                self.inside = None

    @contextmanager
    def kill_on_loss(self, kill: Callable[[], None]) -> Iterator[None]:
        """Call `kill` if the lock is lost while the block runs."""
        with self._mutex:
            self._killers.append(kill)
            late = self.lost
        if late:
            kill()
        try:
            yield
        finally:
            with self._mutex:
                self._killers.remove(kill)

    def check(self) -> None:
        """Raise `JobFailed` if the lock on the target database is known to be lost."""
        if self.lost:
            raise JobFailed(self._loss)

    def confirm(self) -> None:
        """Probe the server now, and raise `JobFailed` if the lock is lost.

        `check` is not enough after this host was suspended, because no probe ran or failed in that time.
        """
        self._probe()
        self.check()

    def regain(self) -> None:
        """Take the lock again if it was lost. It stays lost if that fails, as when another job has it now.

        This is only for a job that has committed. Another job may have changed the target in between.
        """
        with self._probing:
            self._probe()
            if not self.lost:
                return
            previous = self.session, self.inside
            self._close_sessions()
            try:
                self.session = self.inside = None
                _acquire(self, self.control)
                self.lost = False
            except HandBack, JobFailed, PgToolsError, Stopped:
                self._close_sessions()
                self.session, self.inside = previous

    def watch(self) -> None:
        """Probe the lock's sessions every PROBE_SECONDS until the lock is released."""
        while not self._done.wait(PROBE_SECONDS):
            self._probe()

    def _probe(self) -> None:
        with self._probing:
            with self._mutex:
                held = [session for session in (self.session, self.inside) if session is not None]
            if not self.lost and any(_is_broken(one) and self._is_lock_session(one) for one in held):
                self._mark_lost()

    def _mark_lost(self) -> None:
        where = f'"{self.name}" on {self.conninfo.host_label}'
        self._loss = (
            f"The database {where} was dropped or renamed while the job was running."
            if self._is_target_gone()
            else f"The session that held the lock on {where} was lost, so the job stopped. The "
            "server may have restarted. Check the target, then re-run the job."
        )
        with self._mutex:
            self.lost = True
            killers = list(self._killers)
        for kill in killers:
            kill()

    def _is_target_gone(self) -> bool:
        """Return whether the target existed before and is now known to be missing."""
        try:
            return (
                self.inside is not None
                and self.session is not None
                and find_database_oid(self.session, self.name) is None
            )
        except psycopg.Error:
            return False

    def _is_lock_session(self, session: Session) -> bool:
        """Return whether the session should still hold the lock, that is, was not closed on purpose."""
        with self._mutex:
            return session in (self.session, self.inside) and not self._done.is_set()

    def close(self) -> None:
        self._done.set()
        self.session_group.close()
        self._close_sessions()

    def _close_sessions(self) -> None:
        for session in (self.session, self.inside):
            if session is not None:
                session.close()


@contextmanager
def lock_target(
    conninfo: Conninfo,
    name: str,
    folder: Path,
    job_id: UUID,
    since: datetime,
    control: JobControl,
    *,
    job_finished: bool = False,
) -> Iterator[TargetLock]:
    """Lock the database `name` on the server, whether or not that database exists.

    Sessions that an earlier attempt of this job, or a finished job, left writing there are terminated.
    `since` is the time at which the job was enqueued. With `job_finished`, the caller has no claim on the
    job, and gives way to any other live process that acts for it.

    Raises `HandBack` if another job holds the lock, and `PgToolsError`, `Stopped` or `ClaimLost`.
    """
    lock = TargetLock(conninfo, name, folder, job_id)
    lock.since = since
    lock.job_finished = job_finished
    lock.control = control
    with ExitStack() as stack:
        stack.callback(lock.close)
        stack.enter_context(control.kill_on_stop(lock.session_group.stop))
        control.run_interruptibly(lambda: _acquire(lock, control))
        thread = threading.Thread(target=lock.watch, name="lock watch", daemon=True)
        thread.start()
        yield lock


def _acquire(lock: TargetLock, control: JobControl) -> None:
    """Take the target's two advisory locks, and terminate sessions that other jobs left there.

    The locks are released if the job was stopped, because the caller no longer waits.
    """
    try:
        with lock.session_group.query_limits():
            _lock_both(lock, control)
        _evict_orphans(lock, control)
        control.check()
    except Stopped:
        lock.close()
        raise
    except psycopg.Error as error:
        reason = masked_reason(error, lock.conninfo.secrets)
        raise QueryFailed(f'Could not lock "{lock.name}" on {lock.conninfo.host_label}: {reason}') from None
    # An untrusted server can return results of any shape.
    except (TypeError, ValueError, LookupError, AttributeError) as error:
        raise QueryFailed(
            f"{lock.conninfo.host_label} did not respond like a PostgreSQL server. Check the address."
        ) from error


def _lock_both(lock: TargetLock, control: JobControl) -> None:
    reserved = []

    def occupy(session: Session) -> bool:
        (taken,) = session.execute(TRY_SHARED_LOCK, [MAINTENANCE_LOCK_KEY]).fetchone() or (False,)
        if not taken:
            reserved.append(session.info.dbname)
        return bool(taken)

    first_name = WAITING_NAME if lock.job_finished else lock.application_name
    lock.session = maintenance.connect_maintenance(
        lock.conninfo, lock.name, lock.folder, first_name, lock.session_group.add, occupy
    )
    if lock.session is None and reserved:
        raise HandBack(
            f'Waiting for the job that is replacing "{reserved[0]}" on {lock.conninfo.host_label}.',
            blocked_job_delay(lock.since),
        )
    if lock.session is not None:
        _take_over_job(lock, lock.session, control)
        _lock_or_requeue(lock, lock.session, lock_key(lock.name), anywhere=True)
        if lock.database_oid(lock.name) is None:
            return
    lock.inside = _connect_to_target(lock, lock.application_name if lock.session else first_name)
    if lock.inside is not None:
        if lock.session is None:
            _take_over_job(lock, lock.inside, control)
        _lock_or_requeue(lock, lock.inside, TARGET_LOCK_KEY)


def _take_over_job(lock: TargetLock, session: Session, control: JobControl) -> None:
    """Terminate the job's other sessions. Raise `HandBack` if they are those of a live Undo, Redo or drop."""
    if lock.job_finished:
        key = lock_key(f"\0{lock.application_name}")  # No database has such a name.
        with as_login_role(session):
            session.execute(TERMINATE_SILENT_HOLDER, [key, MAX_UNDO_IDLE_SECONDS])
        _lock_or_requeue(lock, session, key, "is being undone, redone or cleaned up in", anywhere=True)
        session.execute(SET_NAME, [lock.application_name])
    sessions.terminate_own_sessions(session, lock.application_name, control.confirm_claim)


def _evict_orphans(lock: TargetLock, control: JobControl) -> None:
    if lock.inside is None:
        return
    with lock.session_group.query_limits():
        others = sessions.other_applications(lock.inside, lock.name, lock.application_name)
    # This runs outside the time limit, because an outage of the metadata database may last longer than the
    # target is allowed to take.
    if others and (writers := control.retry_on_outage(lambda: sessions.orphaned_writers(others))):
        with lock.session_group.query_limits():
            sessions.terminate_applications(lock.inside, lock.name, writers)


def _connect_to_target(lock: TargetLock, application_name: str) -> Session | None:
    try:
        conninfo = lock.conninfo.replace_database(lock.name)
        return sessions.connect_direct(conninfo, lock.folder, application_name, lock.session_group.add)
    except ConnectionFailed:
        if lock.session is None:
            raise
        return None  # The pre-flight check reports a target that refuses connections.


def find_database_oid(session: Session, name: str) -> int | None:
    """Return the OID of the named database, or None if it does not exist."""
    row = session.execute(DATABASE_OID, [name]).fetchone()
    return int(row[0]) if row else None


def find_database_name(session: Session, oid: int | None) -> str | None:
    row = session.execute("SELECT datname FROM pg_catalog.pg_database WHERE oid = %s", [oid]).fetchone()
    return str(row[0]) if row else None


def lock_key(name: str) -> int:
    """Return the signed 64-bit advisory lock key for a database name."""
    digest = hashlib.sha256(b"pgbr target\0" + name.encode()).digest()
    return int.from_bytes(digest[:8], "big", signed=True)


def _lock_or_requeue(
    lock: TargetLock, session: Session, key: int, activity: str = "is using", *, anywhere: bool = False
) -> None:
    """Take an advisory lock, or raise `HandBack` to requeue the job if another session holds it.

    With `anywhere`, a holder in another database counts too. Each job looks for one after it took its own
    lock, so two jobs cannot both miss the other.

    A holder that has been idle for more than MAX_IDLE_SECONDS is terminated, and the job is still requeued.
    """

    def other_holder() -> tuple[Any, ...] | None:
        return session.execute(LOCKED_BY, [MAX_IDLE_SECONDS, key, anywhere]).fetchone()

    def take() -> bool:
        if session.execute(TRY_LOCK, [key]).fetchone() != (True,):
            return False
        if anywhere and other_holder():
            session.execute(UNLOCK, [key])  # Otherwise two jobs could wait for each other.
            return False
        return True

    if retry_during_handover(take):
        return
    holder, pid, abandoned = other_holder() or ("", None, False)
    if abandoned:
        session.execute(sessions.TERMINATE_BACKEND, [pid])
    by = f"job {holder.removeprefix('pgbr/')}" if holder.startswith("pgbr/") else "another job"
    raise HandBack(
        f'Waiting for {by}, which {activity} "{lock.name}" on {lock.conninfo.host_label}.',
        blocked_job_delay(lock.since),
    )


def _is_broken(session: Session) -> bool:
    try:
        session.execute("SELECT 1")
    except psycopg.Error:
        return session.closed  # If the session is still open, it was only in a failed transaction.
    return False
