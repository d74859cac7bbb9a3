"""Send many statements in one round trip, because the user's tables are locked meanwhile.

The server still runs them one after another. Each sees the work of those before it. An error ends the batch.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from psycopg import ClientCursor, sql
from psycopg.abc import Params

from pgbr.postgres.client.connection.session import Session


class Result(NamedTuple):
    """The rows that a statement returned, and how many it returned or changed."""

    rows: list[Any]
    rowcount: int


def run_together(session: Session, statements: Iterable[str | sql.Composable]) -> list[Result]:
    """Run statements that have no parameters, and return the result of each."""
    texts = [one if isinstance(one, str) else one.as_string(session) for one in statements]
    if not texts:
        return []
    results = []
    for cursor in session.execute(";\n".join(texts)).results():
        rows = [] if cursor.description is None else cursor.fetchall()
        results.append(Result(rows, cursor.rowcount))
    return results


def fetch_each(session: Session, query: str, parameters: Iterable[Params]) -> list[list[Any]]:
    """Run a query once for each set of parameters, and return the rows of each run."""
    cursor = ClientCursor(session)
    statements = [cursor.mogrify(query, values) for values in parameters]
    return [result.rows for result in run_together(session, statements)]
