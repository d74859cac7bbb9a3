"""Batched single-row queries on many tables, with few round trips and no locks retained."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import psycopg

from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.quoted_values import public_reason

MAX_BATCH_QUERIES = 50
MAX_BATCH_PAGES = 1000
OUT_OF_TIME = "the time limit was reached"


@dataclass(frozen=True)
class RowQuery:
    """A query that returns one row.

    `statement` is bytes so that names keep the server's encoding. `pages` is the approximate number of pages
    that it reads.
    """

    name: str
    statement: bytes
    pages: int = 0


def run_queries(
    conn: Session, queries: Sequence[RowQuery], stop: Callable[[], bool]
) -> Iterator[tuple[str, tuple[Any, ...] | str]]:
    """Run the queries and yield each one's name with its row or an error message.

    Once `stop()` returns true, the remaining queries are skipped. Raise `psycopg.Error` if the connection
    is lost.
    """
    for batch in _batches(queries):
        if stop():
            yield from ((query.name, OUT_OF_TIME) for query in batch)
            continue
        try:
            yield from _run_batch(conn, batch)
        except psycopg.Error as error:
            if conn.closed:
                raise
            if len(batch) == 1:
                yield batch[0].name, public_reason(error)
            else:
                for query in batch:
                    yield from run_queries(conn, [query], stop)


def _batches(queries: Sequence[RowQuery]) -> Iterator[list[RowQuery]]:
    batch: list[RowQuery] = []
    pages = 0
    for query in queries:
        pages += query.pages
        if batch and (len(batch) == MAX_BATCH_QUERIES or pages > MAX_BATCH_PAGES):
            yield batch
            batch, pages = [], query.pages
        batch.append(query)
    if batch:
        yield batch


def _run_batch(conn: Session, batch: list[RowQuery]) -> list[tuple[str, tuple[Any, ...]]]:
    """Run a batch of queries in one round trip, rolling back to a savepoint after each.

    Otherwise their table and index locks would be held until the transaction ends, and could overflow the
    server's lock table.
    """
    statements = b"SAVEPOINT one;" + b"".join(b"%s; ROLLBACK TO one;" % query.statement for query in batch)
    with conn.transaction(force_rollback=True), conn.cursor() as cursor:
        cursor.execute(statements)
        found = []
        while True:
            if cursor.rownumber is not None:
                found.append(cursor.fetchone() or ())
            if not cursor.nextset():
                return list(zip((query.name for query in batch), found, strict=True))
