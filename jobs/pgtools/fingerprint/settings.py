"""Session settings that give equal rows the same text representation on every server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from jobs.pgtools.connection.session import Session, read_only_transaction
from jobs.pgtools.errors import QueryFailed

# As in pg_dump, the last setting prevents reading a view that has been swapped in for a table. Older minor
# releases do not have it.
SETTINGS = """
    SET LOCAL statement_timeout = 0;
    SET LOCAL row_security = off;
    SET LOCAL datestyle = ISO;
    SET LOCAL intervalstyle = postgres;
    SET LOCAL timezone = 'UTC';
    SET LOCAL extra_float_digits = 3;
    SET LOCAL bytea_output = hex;
    SET LOCAL lc_monetary = 'C';
    SET LOCAL quote_all_identifiers = off;
    SET LOCAL jit = off;
    SET LOCAL max_parallel_workers_per_gather = 0;
    SELECT set_config(name, 'view, foreign-table', true) FROM pg_settings
        WHERE name = 'restrict_nonsystem_relation_kind'
"""


@contextmanager
def fingerprint_transaction(conn: Session) -> Iterator[None]:
    """Open a read-only transaction in which equal rows have the same text form on every server.

    There is no statement timeout, so the caller is responsible for cancelling it. Raise `QueryFailed` on a
    database error.
    """
    try:
        with read_only_transaction(conn):
            conn.execute(SETTINGS)
            if conn.info.parameter_status("server_encoding") == "SQL_ASCII":
                conn.execute("SET LOCAL client_encoding = SQL_ASCII")  # names may contain any bytes
            yield
    except UnicodeError:
        raise QueryFailed(
            f'Database "{conn.info.dbname}" has no encoding, so patterns may only hold ASCII characters.'
        ) from None
