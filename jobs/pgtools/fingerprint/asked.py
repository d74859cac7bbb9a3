"""Batched single-row queries on many tables, with few round trips and no locks retained."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import psycopg

from ..asking import Session

MOST_AT_ONCE = 50
MOST_PAGES_AT_ONCE = 1000
NO_TIME = "there was no time left"


@dataclass(frozen=True)
class Question:
    """A query that returns one row.

    `statement` is bytes so that names keep the server's encoding. `pages` is the approximate number of pages
    that it reads.
    """

    name: str
    statement: bytes
    pages: int = 0


def answers(
    conn: Session, questions: Sequence[Question], enough: Callable[[], bool]
) -> Iterator[tuple[str, tuple[Any, ...] | str]]:
    """Run the queries and yield each one's name with its row or an error message.

    Once `enough()` returns true, the remaining queries are skipped. Raise `psycopg.Error` if the connection
    is lost.
    """
    for batch in _batches(questions):
        if enough():
            yield from ((question.name, NO_TIME) for question in batch)
            continue
        try:
            yield from _together(conn, batch)
        except psycopg.Error as error:
            if conn.closed:
                raise
            if len(batch) == 1:
                yield batch[0].name, error.diag.message_primary or str(error)
            else:
                for question in batch:
                    yield from answers(conn, [question], enough)


def _batches(questions: Sequence[Question]) -> Iterator[list[Question]]:
    batch: list[Question] = []
    for question in questions:
        pages = question.pages + sum(one.pages for one in batch)
        if batch and (len(batch) == MOST_AT_ONCE or pages > MOST_PAGES_AT_ONCE):
            yield batch
            batch = []
        batch.append(question)
    if batch:
        yield batch


def _together(conn: Session, batch: list[Question]) -> list[tuple[str, tuple[Any, ...]]]:
    """Run a batch of queries in one round trip, rolling back to a savepoint after each.

    Otherwise their table and index locks would be held until the transaction ends, and could overflow the
    server's lock table.
    """
    statements = b"".join(b"SAVEPOINT one; %s; ROLLBACK TO one;" % question.statement for question in batch)
    with conn.transaction(force_rollback=True), conn.cursor() as cursor:
        cursor.execute(statements)
        found = []
        while True:
            if cursor.description is not None:
                found.append(cursor.fetchone() or ())
            if not cursor.nextset():
                return list(zip((question.name for question in batch), found, strict=True))
