"""Creating dropped columns again, and removing them when that is undone."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg

from jobs.restore.rows.errors import error_without_values
from jobs.restore.rows.staging import Staged
from jobs.restore.target.sessions import Session
from jobs.util.text import quote_identifier


def add_missing(session: Session, staged: Staged) -> None:
    for column in staged.columns[len(staged.live.columns) :]:
        definition = f"{quote_identifier(column.name)} {column.type}{column.collate}"
        session.execute(f"ALTER TABLE {staged.live.quoted} ADD COLUMN {definition}")


def complete_added(session: Session, staged: Staged) -> Iterator[str]:
    """Restore the defaults, constraints and indexes of the added columns, and yield warnings."""
    for statement in dict.fromkeys(one for column in staged.missing for one in column.statements):
        if reason := _attempt(session, statement):
            yield f"This statement for an added column failed ({reason}): {statement.strip()}"


def allow_nulls(session: Session, staged: Staged) -> None:
    """Let an Undo empty the columns that the repair added."""
    added = {column.name for column in staged.changes.dropped}
    for column in staged.live.columns:
        if column.name in added and column.not_null:
            session.execute(
                f"ALTER TABLE {staged.live.quoted} ALTER {quote_identifier(column.name)} DROP NOT NULL"
            )


def drop_emptied(session: Session, staged: Staged) -> Iterator[str]:
    """Drop the columns that the repair added, unless they hold later writes, and yield warnings."""
    for column in staged.changes.dropped:
        name, table = quote_identifier(column.name), staged.live.quoted
        statement = f"ALTER TABLE {table} DROP COLUMN {name}"
        has_values = session.execute(f"SELECT FROM {table} WHERE num_nulls({name}) = 0 LIMIT 1").rowcount
        if reason := "it has values that were written later" if has_values else _attempt(session, statement):
            yield (
                f"The column {column.name} of {staged.live.name} was kept, because {reason}. It lacks the "
                f"repaired values and now accepts NULL. To drop it, run: {statement}"
            )


def _attempt(session: Session, statement: str) -> str:
    """Run a statement, and return "" or why the server refused it."""
    try:
        with session.transaction():
            session.execute(statement)
    except (
        psycopg.ProgrammingError,
        psycopg.IntegrityError,
        psycopg.DataError,
        psycopg.InternalError,
    ) as error:
        return error_without_values(error)
    return ""
