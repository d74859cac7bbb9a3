"""Preparing for the rows of the tables and columns that a mistake dropped.

A table is created before its rows are staged, so that they are planned like any deleted rows. No other
session sees it until the commit. Whatever would lock another table waits until the rows are written.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from jobs.repair.engine.model.changes import DroppedObject, TableChanges
from jobs.repair.engine.staging.fit import live_tables
from jobs.repair.engine.staging.later_columns import first_values
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import (
    LiveColumn,
    Reference,
    as_text,
    column_list,
    qualified,
    same_text,
)
from jobs.repair.engine.tables.column_names import name_argument
from jobs.repair.engine.tables.errors import attempt
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.target.tables.queries import ExistingObjects
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.script import default_privileges
from pgbr.util.text import format_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

FOREIGN_KEY = "FK CONSTRAINT"
NAME = r'(?:(?:"[^"]*")+|[^\s".(]+)'
PARENT = re.compile(rf"(?<=\) REFERENCES ){NAME}\.{NAME}(?=\()")
STAND_IN = "pgbr_stand_in"


def create_early(
    session: Session, changes: TableChanges, existing: Callable[[], ExistingObjects], *, is_redo: bool
) -> tuple[list[DroppedObject], list[DroppedObject]]:
    """Create the objects that the plan needs. Return them, and those that are still to be created.

    `existing` returns one snapshot for all tables, to which the created objects are added.
    """
    if not changes.objects or not (is_redo or _is_incomplete(session, changes)):
        return [], []
    created: list[DroppedObject] = []
    failed = create_missing(session, [one for one in changes.objects if one.is_early], created, existing())
    for one, reason in failed:
        if one.kind == "TABLE":
            raise JobFailed(f"The table {one.schema}.{one.name} cannot be created again: {reason}.")
    for one in created:
        if one.kind in queries.GROUPS:
            existing().add(queries.GROUPS[one.kind], one.schema, one.name)
    return created, [one for one in changes.objects if one not in created]


def create_missing(
    session: Session,
    objects: Sequence[DroppedObject],
    created: list[DroppedObject],
    existing: ExistingObjects,
) -> list[tuple[DroppedObject, str]]:
    """Create those of the objects that are missing, and add them to `created`. Return the refused ones."""
    places = {one.place for one in created}
    failed = []
    session.execute("SET LOCAL check_function_bodies = off")
    suspended = default_privileges.suspend(session)  # The objects get only the privileges that they had.
    for one in objects:
        if one.kind in queries.GROUPS:
            is_missing = not existing.has(queries.GROUPS[one.kind], one.schema, one.name)
        else:
            is_missing = not places.isdisjoint(one.part_of)
        if one.place in places or not is_missing:
            continue
        if reason := attempt(session, one.sql):
            failed.append((one, reason))
        else:
            created.append(one)
            places.add(one.place)
    default_privileges.resume(session, suspended)
    return failed


def _is_incomplete(session: Session, changes: TableChanges) -> bool:
    """Return whether the table or a column is missing. One that was created again keeps its definition."""
    for table in filter(None, live_tables(session, [changes])):
        names = {column.name for column in queries.list_columns(session, table)}
        return any(column.name not in names for column in changes.dropped)
    return True


def find_future_references(session: Session, staged: Staged) -> None:
    """Find the foreign keys that a created table will get."""
    staged.future_references = []
    for one in staged.pending:
        if one.kind == FOREIGN_KEY and one.is_own:
            with session.transaction(force_rollback=True):
                staged.future_references += _try_on_stand_in(session, staged, one.sql)


def _try_on_stand_in(session: Session, staged: Staged, statement: str) -> Iterator[Reference]:
    """Add a foreign key to an empty copy of its parent, because the real one would stop its writers."""
    parent = PARENT.search(statement)
    if parent is None:
        return
    stand_in = catalog.quoted((staged.live.table.schema, STAND_IN))
    present = catalog.references(session, [staged.live.table])
    redirected = statement[: parent.start()] + stand_in + statement[parent.end() :]
    attempt(session, f"CREATE TABLE {stand_in} (LIKE {parent[0]} INCLUDING INDEXES); {redirected}")
    for key in catalog.references(session, [staged.live.table]):
        if key not in present:
            yield replace(key, parent=catalog.end_at(session, parent[0], key.parent.columns))


def all_references(session: Session, tables: Sequence[Staged]) -> list[Reference]:
    """Return the foreign keys from and to the tables, including those that the repair creates."""
    references = catalog.references(session, [staged.live.table for staged in tables])
    for staged in tables:
        references += staged.future_references
    return references


def keep_later_values(session: Session, staged: Staged) -> None:
    """Restore a dropped column only in the rows that still exist, and that have no value in it since."""
    if staged.fit.hints.is_undo or not (staged.changes.dropped and staged.live.key):
        return
    usable = set(staged.names) - staged.fit.unfit.keys()
    names = [column.name for column in staged.changes.dropped if column.name in usable]
    with catalog.seeing_all_rows(session, [staged.live.table]):
        if names and not staged.changes.is_compared:  # A comparison has only rows that exist.
            _leave_deleted_rows(session, staged, names)
        for column in staged.live.columns:
            if column.name in names:
                _fill_only_empty(session, staged, column)


def _leave_deleted_rows(session: Session, staged: Staged, names: list[str]) -> None:
    exists = f"EXISTS (SELECT FROM {staged.rows} l WHERE {staged.live.same_key('l', 'n')})"
    if rows := _forget_old_values(session, staged, names, f"NOT {exists}"):
        staged.remarks.append(
            f"{staged.live.name} has lost {pluralize(rows, 'row')} since the mistake, whose values of "
            f"{format_names(names)} are not restored."
        )


def _fill_only_empty(session: Session, staged: Staged, column: LiveColumn) -> None:
    """A value is empty if it is NULL, or the one that ADD COLUMN gave all rows."""
    name = column.name
    empty = ", ".join(f"ROW({value})::text" for value in ("NULL", *first_values(session, staged, column)))
    is_empty = f"{as_text('l', [name])} IN ({empty})"
    if name in staged.fit.hints.discard_edits:
        is_empty = "true"
    is_same_row = staged.live.same_key("l", "n")
    quoted = quote_identifier(name)
    session.execute(
        f"UPDATE {staged.new.table} n SET {quoted} = l.{quoted} FROM {staged.rows} l "
        f"WHERE {staged.new.owns('n')} AND {is_same_row} AND {is_empty}"
    )
    has_value = f"EXISTS (SELECT FROM {staged.rows} l WHERE {is_same_row} AND NOT {is_empty})"
    if rows := _forget_old_values(session, staged, [name], has_value):
        staged.remarks.append(
            f'The column "{name}" of {staged.live.name} was added again, and keeps its new value in '
            f"{pluralize(rows, 'row')}. To overwrite those too, use `--discard-edit {name_argument(name)}`."
        )


def _forget_old_values(session: Session, staged: Staged, names: list[str], condition: str) -> int:
    """Leave columns out of the updates whose new row n meets a condition, and return their number."""
    return session.execute(f"""
        UPDATE {staged.old.table} o SET ({column_list(names)}) = ROW({", ".join(qualified("n", names))})
        FROM {staged.new} n WHERE {staged.old.owns("o")} AND n.pgbr_n = o.pgbr_n
        AND NOT {same_text("o", "n", names)} AND {condition}""").rowcount
