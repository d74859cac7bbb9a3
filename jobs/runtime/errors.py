"""Conversion of storage, tool and server errors into job failures."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from jobs.runtime import full_disk, scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed, ScratchFull
from pgbr.postgres.client.error_messages import format_query_error
from pgbr.postgres.client.errors import PgToolsError, ToolFailed
from pgbr.postgres.client.mask import mask_secrets
from pgbr.postgres.client.quoted_values import mark_error, mark_primary
from pgbr.postgres.client.server_errors import exception_chain
from pgbr.postgres.client.transient import is_transient_query_error, is_transient_tool_log
from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.storage.base import StoreError


@contextmanager
def as_job_failure(control: JobControl, secrets: tuple[str, ...] = ()) -> Iterator[None]:
    """Convert storage, tool, server and OS errors raised inside the block to `JobFailed`.

    If the job was stopped, raise `Stopped` instead, because the stop explains the error. A stop also cancels
    any archive inspection inside the block. If the job was blocked by a lock when it failed, the error's
    first line, which is all that lists show, names the table and the blocking session.
    """
    try:
        with _convert_errors(control, secrets):
            yield
    except JobFailed as failure:
        wait = control.progress.lock_wait
        if wait and wait.message not in str(failure):  # A nested block may have added it.
            failure.args = (f"{wait.message}\n{failure}",)
        raise


@contextmanager
def _convert_errors(control: JobControl, secrets: tuple[str, ...]) -> Iterator[None]:
    try:
        with cancellation.cancel_when(control.stopped):
            yield
    except (PgToolsError, StoreError) as error:
        control.check()
        if isinstance(error, ToolFailed) and full_disk.is_cause_of(error):
            raise ScratchFull(f"{error}{scratch.limit_note()}") from error
        raise JobFailed(str(error)) from error
    except psycopg.Error as error:
        control.check()
        raise JobFailed(f"The server returned an error: {masked_reason(error, secrets)}") from error
    except OSError as error:
        control.check()
        raise JobFailed(scratch.error_message(error)) from error


def is_transient(failure: BaseException) -> bool:
    """Return whether a lost or refused connection, a recovery conflict or a storage outage caused a failure.

    The outermost cause decides. An error that only wraps a query's error leaves the decision to that.
    """
    causes = (error for error in exception_chain(failure) if not isinstance(error, JobFailed))
    error = next(causes, None)
    if isinstance(error, PgToolsError) and isinstance(error.__cause__, psycopg.Error):
        error = error.__cause__
    if isinstance(error, psycopg.Error):
        return is_transient_query_error(error)
    if isinstance(error, ToolFailed):
        return is_transient_tool_log(error.log)
    return isinstance(error, PgToolsError | StoreError) and error.transient


def first_line(error: Exception) -> str:
    """Return the first line of an error's message, without the server's DETAIL and HINT lines."""
    if isinstance(error, psycopg.Error) and error.diag.message_primary:
        return mark_primary(error.diag)
    return str(error).strip().partition("\n")[0]


def masked_reason(error: Exception, secrets: tuple[str, ...]) -> str:
    """Return the message of a connection or query error for users, with `secrets` masked."""
    if isinstance(error, psycopg.Error):
        return format_query_error(mask_secrets(mark_error(error), secrets), error.sqlstate)
    return format_query_error(mask_secrets(str(error), secrets), None)
