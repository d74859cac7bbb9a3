"""Queries that look for a harm in tables outside the repair, and give up instead of delaying it."""

from __future__ import annotations

import time
from typing import Any

import psycopg
from psycopg import errors

from pgbr.postgres.client.connection.session import Session

TOTAL_SECONDS = 1.0
QUERY_SECONDS = 0.5


class BoundedQueries:
    """Each query only reads, and releases its locks when it ends. Together they get `TOTAL_SECONDS`."""

    def __init__(self, session: Session, extra_seconds: float = 0) -> None:
        self._session = session
        self._query_seconds = QUERY_SECONDS + extra_seconds
        self._deadline = time.monotonic() + TOTAL_SECONDS + extra_seconds

    @property
    def is_out_of_time(self) -> bool:
        return time.monotonic() >= self._deadline

    def fetch(self, query: str) -> list[Any] | None:
        """Return the rows, or None if the query takes too long or may not read every row.

        The session's `row_security = off` makes a query fail if a policy would hide rows from it.
        """
        if self.is_out_of_time:
            return None
        started = time.monotonic()
        try:
            with self._session.transaction(force_rollback=True):
                self._session.execute(f"SET LOCAL statement_timeout = {round(self._query_seconds * 1000)}")
                return self._session.execute(query).fetchall()
        except errors.QueryCanceled:
            if time.monotonic() - started < self._query_seconds:  # The job was cancelled.
                raise
        except psycopg.DatabaseError:  # For example, a privilege is missing or a guessed link is wrong.
            if self._session.broken:
                raise
        return None
