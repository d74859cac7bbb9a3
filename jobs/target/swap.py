"""Swap database names in one transaction, so that clients always find the old or the new one."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial

import psycopg
from psycopg import sql

from jobs.runtime.errors import first_line
from jobs.target import sessions
from jobs.target.commit import WILL_CHECK, commit_at_target
from jobs.target.lock import TargetLock, find_database_oid
from jobs.target.sequence_handover import SequenceHandover
from jobs.target.sessions import SessionFactory
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError

MAX_ATTEMPTS = 5
PAUSE_SECONDS = 0.5
BLOCKER_WAIT_SECONDS = 5.0  # how long to wait for connections that cannot be terminated
# A rename waits for existing connections and blocks new ones in the meantime, so its duration is limited.
SET_TIMEOUTS = "SET LOCAL statement_timeout = '1500ms'; SET LOCAL lock_timeout = '1500ms'"
RENAME = sql.SQL("ALTER DATABASE {} RENAME TO {}")
BUSY_ERRORS = (psycopg.errors.ObjectInUse, psycopg.errors.QueryCanceled, psycopg.errors.LockNotAvailable)


class SwapFailed(PgToolsError):
    """The swap failed and no database was renamed. The message gives the reason."""


@dataclass(frozen=True)
class Rename:
    """One database rename. `oid` identifies the database, in case another has taken the name `old`."""

    old: str
    new: str
    oid: int


def swap_databases(
    session: Session,
    renames: Sequence[Rename],
    open_another: SessionFactory,
    first: Callable[[], None] | None = None,
    sequences: SequenceHandover | None = None,
    lock: TargetLock | None = None,
) -> None:
    """Rename several databases in one transaction, terminating the connections to them.

    `session` must be connected to another database and be outside a transaction. `first` is called in the
    transaction, before the renames. With `sequences`, the last database takes over the positions of the first
    one's sequences. Raises `SwapFailed` or `psycopg.Error`.

    Pass the `lock` if the target is renamed. These errors then mean that nothing was renamed, and
    `CommitUnknown` is raised if that is uncertain.
    """
    names = [rename.old for rename in renames]
    for attempt in range(1, MAX_ATTEMPTS + 1):
        with (
            sequences.connect(names[-1]) if sequences else nullcontext(()) as spared,
            sessions.evict_connections(names, session, open_another, spared) as blockers,
        ):
            _wait_for_blockers(names, blockers)
            try:
                _rename_all(session, renames, first, sequences, lock)
            except BUSY_ERRORS as error:
                if attempt == MAX_ATTEMPTS:
                    raise SwapFailed(_busy_message(names, blockers, first_line(error))) from error
                time.sleep(PAUSE_SECONDS)
            except psycopg.errors.OperationalError:
                raise
            except psycopg.Error as error:
                raise SwapFailed(f"Renaming {_format_names(names)} failed: {first_line(error)}.") from error
            else:
                return


def _wait_for_blockers(names: Sequence[str], blockers: Sequence[str]) -> None:
    """Wait for connections that block a database rename and cannot be terminated to close.

    Renaming before then would only block other clients. Raises `SwapFailed` after BLOCKER_WAIT_SECONDS.
    """
    deadline = time.monotonic() + BLOCKER_WAIT_SECONDS
    while blockers:
        if time.monotonic() > deadline:
            raise SwapFailed(_busy_message(names, blockers, "it is in use"))
        time.sleep(sessions.POLL_SECONDS)


def _rename_all(
    session: Session,
    renames: Sequence[Rename],
    first: Callable[[], None] | None,
    sequences: SequenceHandover | None,
    lock: TargetLock | None,
) -> None:
    try:
        session.execute(f"BEGIN; {SET_TIMEOUTS}")
        if first:
            first()
        for rename in renames:
            if sequences and rename is renames[0]:
                sequences.advance_during(session, partial(_rename, session, rename))
            else:
                _rename(session, rename)
        if lock:
            doubt = f'"{lock.name}" is either the previous database or the restored one. {WILL_CHECK}'
            commit_at_target(lock, session, doubt, partial(_is_renamed, renames[-1]))
        else:
            session.commit()
    except BaseException:
        with suppress(psycopg.Error):
            session.rollback()
        raise


def _is_renamed(rename: Rename, session: Session) -> bool:
    return find_database_oid(session, rename.new) == rename.oid


def _rename(session: Session, rename: Rename) -> None:
    session.execute(RENAME.format(sql.Identifier(rename.old), sql.Identifier(rename.new)))
    # Another session may have given this name to a different database since it was checked.
    if not _is_renamed(rename, session):
        raise SwapFailed(f'"{rename.old}" was renamed or replaced by another session. It was not changed.')


def _busy_message(names: Sequence[str], blockers: Sequence[str], reason: str) -> str:
    who = f" The connecting role cannot terminate {', '.join(sorted(set(blockers))[:5])}." if blockers else ""
    return (
        f"{_format_names(names)} cannot be renamed: {reason}.{who} Disconnect the clients, or grant "
        "pg_signal_backend to the role, then try again. Nothing was changed."
    )


def _format_names(names: Sequence[str]) -> str:
    return " and ".join(f'"{name}"' for name in names)
