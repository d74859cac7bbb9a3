"""Short, read-only transactions for querying a user's server without changing session state."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

from .errors import QueryFailed
from .hints import login_message

Session = psycopg.Connection[Any]
STATEMENT_SECONDS = 60
# pgbr.shown saves the schemas of the session's search_path, in order, for resolving table patterns.
BEGIN = f"""
    SET LOCAL search_path TO DEFAULT;
    SELECT pg_catalog.set_config(
        'pgbr.shown', (pg_catalog.current_schemas(true))::pg_catalog.text, true);
    SET LOCAL search_path = '';
    SET LOCAL transaction_read_only = on;
    SET LOCAL statement_timeout = '{STATEMENT_SECONDS}s';
"""
NO_SEARCH_PATH = "SELECT pg_catalog.set_config('search_path', '', false)"


def trust_no_names(conn: Session) -> None:
    """Empty the session's search_path so that operators and types resolve to the built-in ones.

    Otherwise the database owner could shadow them with objects of the same name. Do not use this through a
    pooler, where the setting would leak to other clients.
    """
    conn.execute(NO_SEARCH_PATH)


@contextmanager
def asking(conn: Session, *, lock_seconds: int = 5) -> Iterator[Session]:
    """Open a read-only transaction with timeouts and an empty search_path.

    Any psycopg error is raised as `QueryFailed`.
    """
    try:
        with conn.transaction():
            conn.execute(f"{BEGIN} SET LOCAL lock_timeout = '{lock_seconds}s'")
            yield conn
    except psycopg.Error as error:
        message = login_message(str(error))
        raise QueryFailed(
            f'Asking the server about database "{conn.info.dbname}" failed: {message}'
        ) from error
