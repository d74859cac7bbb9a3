"""Reporting a server's errors without the row values that they may quote."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from psycopg import errors

from jobs.restore.tables.transaction import LockTimeout
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from pgbr.postgres.dumpfiles.script.errors import ScriptFailed

# In these SQLSTATE classes, the first line of a message names only objects. Details often have values.
NAMING_CLASSES = ("08", "0A", "23", "25", "2B", "3F", "40", "42", "53", "54", "55", "57", "58")
LOCK_ERRORS = (errors.LockNotAvailable, errors.DeadlockDetected)
NAME_ERRORS = (errors.UndefinedFunction, errors.UndefinedTable, errors.UndefinedObject)
ROLE_ADVICE = (
    "Add the database to pgbr again with such a role's credentials, and select that with `--into`. If the "
    "present role is a member of one, `--role` is enough."
)


class NameNotFound(JobFailed):
    """The server's `reason` names an object that it did not find. Its `context` may quote row values."""

    def __init__(self, message: str, reason: str, context: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.context = context


def error_without_values(error: psycopg.Error) -> str:
    if error.sqlstate is None:
        return first_line(error).rstrip(".")
    if error.sqlstate.startswith(NAMING_CLASSES):
        return (error.diag.message_primary or "").rstrip(".")
    return f"{type(error).__name__} (SQLSTATE {error.sqlstate}). The server's log has the details"


@contextmanager
def without_values(doing: str = "") -> Iterator[None]:
    """Turn a server's error into a `JobFailed` that has no row values. `doing` starts its message."""
    try:
        yield
    except (psycopg.Error, ScriptFailed) as raised:
        error = raised if isinstance(raised, psycopg.Error) else raised.__cause__
        reason = error_without_values(error) if isinstance(error, psycopg.Error) else "a statement failed"
        message = f"{doing} failed: {reason}." if doing else f"The server reported: {reason}."
        if isinstance(error, LOCK_ERRORS):
            raise LockTimeout(f"{message} Another session holds a lock that is needed.") from None
        if isinstance(error, NAME_ERRORS) and error.diag.context:
            raise NameNotFound(message, reason, error.diag.context) from None
        if isinstance(error, errors.InsufficientPrivilege):
            message += f" The repair needs a role with that privilege. {ROLE_ADVICE}"
        raise JobFailed(message) from None
