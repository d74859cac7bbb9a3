"""Reporting a server's errors, with the row values that they may quote marked as private."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from psycopg import DataError, IntegrityError, InternalError, ProgrammingError, errors

from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.target.tables.transaction import LockTimeout
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.quoted_values import NAMING_CLASSES, mark_error
from pgbr.postgres.dumpfiles.script.errors import ScriptFailed

LOCK_ERRORS = (errors.LockNotAvailable, errors.DeadlockDetected)
REFUSALS = (ProgrammingError, IntegrityError, DataError, InternalError, errors.ObjectNotInPrerequisiteState)
NAME_ERRORS = (errors.UndefinedFunction, errors.UndefinedTable, errors.UndefinedObject)
ROLE_ADVICE = (
    "Add the database to pgbr again with such a role's credentials, and select that with `--into`. If the "
    "present role is a member of one, `--role` is enough."
)
MORE_LOCKS = (
    "Raise max_locks_per_transaction {} and restart the server, or repair fewer tables at a time with "
    "`--table`."
)


class NameNotFound(JobFailed):
    """The server's `reason` names an object that it did not find. Its `context` may quote row values."""

    def __init__(self, message: str, reason: str, context: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.context = context


def error_without_values(error: psycopg.Error) -> str:
    """Return the server's reason. It includes the detail if that can tell which row failed."""
    if error.sqlstate is None or error.sqlstate.startswith(NAMING_CLASSES):
        return first_line(error).rstrip(".")
    return mark_error(error, context=False).rstrip(".")


def attempt(session: Session, statement: str) -> str:
    """Run a statement, and return "" or why the server refused it."""
    try:
        with session.transaction():
            session.execute(statement)
    except REFUSALS as error:
        return error_without_values(error)
    return ""


@contextmanager
def without_values(doing: str = "") -> Iterator[None]:
    """Turn a server's error into a `JobFailed` whose row values are marked. `doing` starts its message."""
    try:
        yield
    except (psycopg.Error, ScriptFailed) as raised:
        error = raised if isinstance(raised, psycopg.Error) else raised.__cause__
        reason = error_without_values(error) if isinstance(error, psycopg.Error) else "a statement failed"
        message = f"{doing} failed: {reason}." if doing else f"The server reported: {reason}."
        hint = error.diag.message_hint if isinstance(error, psycopg.Error) else None
        if isinstance(error, LOCK_ERRORS):
            raise LockTimeout(f"{message} Another session holds a lock that is needed.") from None
        if isinstance(error, NAME_ERRORS) and error.diag.context:
            raise NameNotFound(message, reason, error.diag.context) from None
        if isinstance(error, errors.InsufficientPrivilege):
            message += f" The repair needs a role with that privilege. {ROLE_ADVICE}"
        if "max_locks_per_transaction" in (hint or ""):
            message += f" Its lock table is full. {MORE_LOCKS.format('to twice its value')}"
        raise JobFailed(message) from None
