"""Short, read-only queries on a user's server, and termination of pgbr's own sessions there."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import psycopg
from psycopg.abc import Params
from psycopg.pq import TransactionStatus
from psycopg.rows import RowFactory, tuple_row

from pgbr.postgres.client.connection.settings import FORMATS, LOCAL_START, set_statements
from pgbr.postgres.client.error_messages import GRANT_HINT, format_query_error
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.client.quoted_values import mark_error

Session = psycopg.Connection[Any]
STATEMENT_SECONDS = 60
# pgbr.shown saves the schemas of the session's search_path, in order, for resolving table patterns. With
# thousands of tables, JIT would spend longer compiling a catalog query than the query takes.
TRANSACTION_SETUP = f"""
    {set_statements(FORMATS, "LOCAL")};
    SET LOCAL search_path TO DEFAULT;
    SELECT pg_catalog.set_config(
        'pgbr.shown', (pg_catalog.current_schemas(true))::pg_catalog.text, true);
    SET LOCAL search_path = '';
    SET LOCAL transaction_read_only = on;
    SET LOCAL jit = off;
    SET LOCAL statement_timeout = '{STATEMENT_SECONDS}s';
"""
BACKEND_PID = "SELECT pg_catalog.pg_backend_pid()"

FIND_SESSIONS = """
SELECT pid FROM pg_catalog.pg_stat_activity
WHERE application_name = %(name)s AND usename = session_user
  AND pid <> pg_catalog.pg_backend_pid() AND pid <> ALL (%(spare)s)
  AND (%(about)s = '' OR state = 'active' AND pg_catalog.strpos(query, %(about)s) > 0)
"""
TERMINATE_SESSIONS = """
SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity
WHERE application_name = %s AND pid = ANY (%s)
"""


def name_bytes(expression: str) -> str:
    """Return SQL that selects a name as bytes for `decode_name`.

    A SQL_ASCII database can have names that are not valid UTF-8, which the server refuses to send as text.
    """
    return (
        f"pg_catalog.convert_to(({expression})::pg_catalog.text, CASE pg_catalog.getdatabaseencoding() "
        "WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END::pg_catalog.name)"
    )


def decode_name(text: Any) -> str:
    """Return a name as text, escaping any bytes that are not valid UTF-8."""
    return text.decode(errors="backslashreplace") if isinstance(text, bytes) else str(text)


def allow_any_names(conn: Session) -> None:
    """Let this transaction's queries contain any name of the database. Text may then arrive as bytes."""
    if conn.info.parameter_status("server_encoding") == "SQL_ASCII":
        conn.execute("SET LOCAL client_encoding = SQL_ASCII")


def fetch_value(conn: Session, query: str, *values: object) -> Any:
    """Return the first column of a query's first row, or None if there is no row."""
    row = conn.execute(query, values or None).fetchone()
    return row[0] if row else None


def backend_pid(conn: Session) -> int:
    """Ask the server for the session's process id. Poolers and proxies invent the one in `conn.info`."""
    (pid,) = conn.execute(BACKEND_PID).fetchone() or (0,)
    return int(pid)


def unpinned_row(conn: Session, query: str) -> Any:
    """Return the first row of a query without parameters, before `pin_settings` and outside a transaction."""
    cursor = conn.execute(f"{LOCAL_START}; {query}".encode())
    while cursor.nextset():
        pass
    return cursor.fetchone()


@contextmanager
def read_only_transaction(conn: Session, *, lock_seconds: int = 5, setup: str = "") -> Iterator[Session]:
    """Open a read-only transaction with timeouts and an empty search_path.

    `setup` has further statements, which share a round trip with those settings. Any psycopg error is raised
    as `QueryFailed`.
    """
    statements = _setup_statements(conn, lock_seconds, setup)
    with _as_query_failure(conn), conn.transaction():
        conn.execute(statements)
        yield conn


def read_rows(
    conn: Session,
    query: str,
    values: Params | None = None,
    *,
    lock_seconds: int = 5,
    setup: str = "",
    row_factory: RowFactory[Any] = tuple_row,
) -> list[Any]:
    """Return the rows of one query in a `read_only_transaction`, in one round trip instead of four if it can.

    The server runs the statements of one message as a transaction. Such a message cannot have parameters,
    and its string literals are parsed before any of its settings apply.
    """
    has_standard_strings = conn.info.parameter_status("standard_conforming_strings") == "on"
    if values or not (conn.autocommit and _is_outermost(conn) and has_standard_strings):
        with read_only_transaction(conn, lock_seconds=lock_seconds, setup=setup):
            return conn.cursor(row_factory=row_factory).execute(query, values).fetchall()
    with _as_query_failure(conn), conn.cursor(row_factory=row_factory) as cursor:
        cursor.execute(f"{_setup_statements(conn, lock_seconds, setup)}; {query}", values)
        return cursor.set_result(-1).fetchall()


def _is_outermost(conn: Session) -> bool:
    return conn.info.transaction_status == TransactionStatus.IDLE and conn.isolation_level is None


def _setup_statements(conn: Session, lock_seconds: int, setup: str) -> str:
    start = f"{LOCAL_START};" if _is_outermost(conn) else ""
    return f"{start}{TRANSACTION_SETUP} SET LOCAL lock_timeout = '{lock_seconds}s'; {setup}"


@contextmanager
def _as_query_failure(conn: Session) -> Iterator[None]:
    try:
        yield
    except psycopg.Error as error:
        message = format_query_error(mark_error(error), error.sqlstate)
        if isinstance(error, psycopg.errors.InsufficientPrivilege):
            message = f"{message.rstrip('.')}. {GRANT_HINT}"
        raise QueryFailed(f'A query on database "{conn.info.dbname}" failed: {message}') from error


@contextmanager
def as_login_role(conn: Session) -> Iterator[None]:
    """Run the block as the role that logged in, which alone may inspect and terminate its other sessions.

    A database or a role can set another one as the default. The block's transaction is rolled back.
    """
    with conn.transaction(force_rollback=True):
        conn.execute("SET LOCAL ROLE NONE")
        yield


def terminate_sessions(
    conn: psycopg.Connection[Any],
    application_name: str,
    confirm: Callable[[], None],
    *,
    spare: Collection[int] = (),
    about: str = "",
) -> int:
    """Terminate this role's other sessions with `application_name`, and return their number.

    These are left behind by the tools of a killed worker. Every attempt at a job uses the same name. The
    sessions are therefore listed first, then `confirm` raises unless the caller still owns the job, and only
    the listed ones are terminated. None of them can belong to a later attempt.

    `spare` lists the pids of the caller's own sessions. If `about` is set, only sessions whose active query
    contains that text are terminated.
    """
    params = {"name": application_name, "spare": list(spare), "about": about}
    with as_login_role(conn) if about else nullcontext():
        pids = [row[0] for row in conn.execute(FIND_SESSIONS, params)]
    if pids:
        confirm()
        with as_login_role(conn):
            conn.execute(TERMINATE_SESSIONS, [application_name, pids])
    return len(pids)
