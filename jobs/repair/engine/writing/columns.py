"""Creating dropped columns again, and removing them when that is undone."""

from __future__ import annotations

from collections.abc import Iterator

from psycopg import DataError, IntegrityError, InternalError, ProgrammingError

from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.errors import error_without_values
from jobs.restore.tables.foreign_keys import incoming_keys
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier


def add_missing(session: Session, staged: Staged) -> None:
    for column in staged.columns[len(staged.live.columns) :]:
        definition = f"{quote_identifier(column.name)} {column.type}{column.collate}"
        session.execute(f"ALTER TABLE {staged.live.quoted} ADD COLUMN {definition}")


def complete_added(session: Session, staged: Staged) -> Iterator[FoundRisk]:
    """Restore the defaults, constraints and indexes of the added columns, and yield those that fail."""
    for statement in dict.fromkeys(one for column in staged.missing for one in column.statements):
        if reason := _attempt(session, statement):
            message = f"This statement for an added column failed ({reason}): {statement.strip()}"
            yield FoundRisk("incomplete-column", message, [staged.live.name])


def allow_nulls(session: Session, staged: Staged) -> None:
    """Let an Undo empty the columns that the repair added, by removing what it restored with them."""
    table, dropped = staged.live.table, staged.changes.dropped
    added = {column.name for column in dropped} - {column.name for column in staged.missing}
    restored = "\n".join(statement for column in dropped for statement in column.statements)
    if not added:
        return
    for key in incoming_keys(session, [table]):
        if added.intersection(key.referenced_columns) and key.name in restored:
            session.execute(f"ALTER TABLE {key.source} DROP CONSTRAINT {quote_identifier(key.name)}")
    for name in map(quote_identifier, added):
        for attribute in ("IDENTITY IF EXISTS", "NOT NULL"):
            session.execute(f"ALTER TABLE {staged.live.quoted} ALTER {name} DROP {attribute}")
    staged.live = catalog.describe(session, table)


def drop_emptied(session: Session, staged: Staged) -> Iterator[str]:
    """Drop the columns that the repair added, unless they hold later writes, and yield warnings."""
    for column in staged.changes.dropped:
        name, table = quote_identifier(column.name), staged.live.quoted
        statement = f"ALTER TABLE {table} DROP COLUMN {name}"
        has_values = has_rows(session, f"{table} WHERE num_nulls({name}) = 0")
        reason = "it has values that were written later" if has_values else _attempt(session, statement)
        if reason:
            yield (
                f"The column {column.name} of {staged.live.name} was kept, because {reason}. It lacks the "
                "repaired values, accepts NULL, and has lost any identity and foreign keys to it. To drop "
                f"it, run: {statement}"
            )


def _attempt(session: Session, statement: str) -> str:
    """Run a statement, and return "" or why the server refused it."""
    try:
        with session.transaction():
            session.execute(statement)
    except (ProgrammingError, IntegrityError, DataError, InternalError) as error:
        return error_without_values(error)
    return ""
