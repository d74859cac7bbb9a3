"""Open sessions on the target server, and terminate the connections that block a restore."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

from jobs.pgtools import pooler
from jobs.pgtools.asking import trust_no_names
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed, QueryFailed
from jobs.pgtools.sessions import end_sessions

Session = psycopg.Connection[Any]
Open = Callable[[], Session]
Watch = Callable[[Session], object]

# Most roles cannot see the backend_type of other sessions, so the query filters by user. It returns nothing
# once the lock holder's session is gone: a suspended worker that has lost its lock must not terminate the
# sessions of its successor.
OTHERS = """
SELECT a.pid, COALESCE(a.application_name, ''), COALESCE(r.rolname, 'unknown'),
    (NOT r.rolsuper OR (SELECT m.rolsuper FROM pg_catalog.pg_roles m WHERE m.rolname = current_user))
    AND (pg_catalog.pg_has_role(a.usesysid, 'USAGE')
        OR pg_catalog.pg_has_role('pg_signal_backend', 'USAGE')) AS may_end
FROM pg_catalog.pg_stat_activity a LEFT JOIN pg_catalog.pg_roles r ON r.oid = a.usesysid
WHERE a.datname = ANY(%s) AND a.usesysid IS NOT NULL AND a.pid <> pg_catalog.pg_backend_pid()
  AND EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE pid = %s)
"""
PREPARED = "SELECT gid FROM pg_catalog.pg_prepared_xacts WHERE database = ANY(%s)"
END = "SELECT pg_catalog.pg_terminate_backend(%s)"
STEADY = """
SELECT pg_catalog.set_config(name, '0', false) FROM pg_catalog.pg_settings
WHERE name IN ('statement_timeout', 'lock_timeout', 'transaction_timeout', 'idle_session_timeout',
    'idle_in_transaction_session_timeout')
"""
GONE_SECONDS = 15.0
CANCEL_SECONDS = 10.0
AGAIN_SECONDS = 0.05


def unwatched(_: Session) -> None:
    """Do nothing. This is the default for callers that need not interrupt a session during setup."""


def maintenance(
    conninfo: Conninfo, target: str, folder: Path, application_name: str, watch: Watch = unwatched
) -> Session | None:
    """Open a session outside the target database, from which to create, rename or drop it.

    "postgres" is used whenever the role may connect to it, so that all jobs for the same target take their
    lock in the same database. Return None if no other database accepts the connection. `watch` is called with
    each session before its first query. Raises `PoolerDetected`.
    """

    def enter(name: str) -> Session | None:
        with suppress(ConnectionFailed):
            return direct(conninfo.replace_database(name), folder, application_name, watch)
        return None

    first, *others = (name for name in ["postgres", conninfo.dbname, "template1"] if name != target)
    if session := enter(first):
        return session
    session = next(filter(None, map(enter, dict.fromkeys(others))), None)
    # The server accepts this role, so the first failure may have been a brief outage. Try the preferred
    # database again.
    if session and (better := enter(first)):
        session.close()
        return better
    return session


def direct(conninfo: Conninfo, folder: Path, application_name: str, watch: Watch = unwatched) -> Session:
    """Open a session that does not go through a pooler. Raises `ConnectionFailed`, `PoolerDetected`."""

    def connect() -> Session:
        opened = conninfo.connect(folder, application_name)
        watch(opened)
        return opened

    session = connect()
    try:
        pooler.refuse_pooler(session, connect)
        make_ours(session)
    except BaseException:
        session.close()
        raise
    return session


def steady(conninfo: Conninfo, folder: Path, application_name: str, watch: Watch = unwatched) -> Session:
    """Open another session on a server that `direct` has already checked for a pooler."""
    session = conninfo.connect(folder, application_name)
    watch(session)
    make_ours(session)
    return session


def make_ours(session: Session) -> None:
    """Set a safe search_path, and disable any timeouts that the role or the database sets."""
    trust_no_names(session)
    session.execute(STEADY)


def cancel(session: Session) -> None:
    """Cancel the session's running statement from another thread.

    This avoids psycopg's plain cancel(), which blocks every thread of the process until the server responds.
    """
    with suppress(psycopg.Error):
        session.cancel_safe(timeout=CANCEL_SECONDS)


def end_own(session: Session, application_name: str, confirm: Callable[[], None], about: str = "") -> None:
    """Terminate this job's other sessions with `end_sessions`, and wait until they are gone.

    Only then are their locks released and their writes finished. Raises `QueryFailed` on timeout.
    """
    # Count attempts instead of using a deadline, because `confirm` may block.
    for _ in range(round(GONE_SECONDS / AGAIN_SECONDS)):
        if not (left := end_sessions(session, application_name, confirm, about=about)):
            return
        time.sleep(AGAIN_SECONDS)
    raise QueryFailed(
        f"{left} sessions of an earlier run of this job are still on the server and do not end. "
        "End them there (pg_terminate_backend), then run it again."
    )


@contextmanager
def emptied(databases: Sequence[str], holder: Session, open_session: Open) -> Iterator[list[str]]:
    """Keep terminating connections to these databases so that they can be renamed or dropped.

    This continues until the block ends or the `holder` session closes. The yielded list is kept up to date
    with the blockers that cannot be terminated, such as "application as user". While there are any, no other
    connection is terminated.
    """
    stubborn: list[str] = []
    pid = holder.info.backend_pid
    done = threading.Event()
    session = open_session()

    def sweep() -> None:
        while not done.is_set():
            try:
                stubborn[:] = _end_others(session, databases, pid)
            except psycopg.Error:
                return
            done.wait(AGAIN_SECONDS)

    thread = threading.Thread(target=sweep, daemon=True)
    try:
        stubborn[:] = _end_others(session, databases, pid)
        thread.start()
        yield stubborn
    finally:
        done.set()
        if thread.ident is not None:
            thread.join()
        session.close()


def _end_others(session: Session, databases: Sequence[str], holder: int) -> list[str]:
    """Terminate other connections to these databases, and return those that cannot be terminated.

    If any such blocker is known in advance, nothing is terminated, because the rename would fail anyway.
    """
    found = session.execute(OTHERS, [list(databases), holder]).fetchall()
    stubborn = [_label(user, application) for _, application, user, may_end in found if not may_end]
    prepared = session.execute(PREPARED, [list(databases)]).fetchall()
    stubborn += [f'the prepared transaction "{gid}"' for (gid,) in prepared]
    for pid, application, user, _ in [] if stubborn else found:
        try:
            session.execute(END, [pid])
        except psycopg.errors.InsufficientPrivilege:
            stubborn.append(_label(user, application))
    return stubborn


def _label(user: str, application: str) -> str:
    return f"{application or 'a client'} as {user}"
