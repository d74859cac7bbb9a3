"""Completing the dropped tables that a repair creates again, and removing them when that is undone."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from psycopg import Rollback

from jobs.repair.engine.model.changes import DroppedObject, TableChanges
from jobs.repair.engine.staging.dropped import FOREIGN_KEY, create_missing
from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.errors import attempt
from jobs.restore.tables.later_definitions import read_definitions
from jobs.risks.found import FoundRisk
from jobs.target.tables.queries import ExistingObjects
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import format_names


def complete(session: Session, tables: Sequence[Staged]) -> Iterator[FoundRisk]:
    """Create the objects that had to wait for the rows, and yield those that fail."""
    created: list[DroppedObject] = []
    pending: list[DroppedObject] = []
    for staged in tables:
        created += staged.created
        pending += staged.pending
    if not pending:
        return
    for one, reason in create_missing(session, _in_order(pending), created, ExistingObjects(session)):
        message = f"This statement for a dropped table or column failed ({reason}): {one.sql.strip()}"
        yield FoundRisk("incomplete-column", message, [f"{one.schema}.{one.name}"])
    for staged in tables:
        staged.created = [one for one in staged.changes.objects if one in created]


def drop_unwanted(session: Session, tables: Sequence[Staged]) -> list[Staged]:
    """Drop what was created only to plan with the tables that are left out, and return the other tables."""
    wanted = [staged for staged in tables if not staged.is_unwanted]
    created: list[DroppedObject] = []
    for staged in tables:
        if staged.is_unwanted:
            created += staged.created
    for one in reversed(_in_order(created)):
        if one.drop.strip() and attempt(session, one.drop):
            for staged in wanted:  # One of them uses it, so their Undo drops it.
                if one in staged.pending:
                    staged.created.append(one)
    return wanted


def keys_of(tables: Iterable[TableChanges], kind: str) -> list[RelationKey]:
    """Return the names of the objects of one kind, such as "TABLE", that a repair has created."""
    return [(one.schema, one.name) for one in _objects_of(tables) if one.kind == kind]


def unlink(session: Session, tables: Sequence[TableChanges]) -> None:
    """Let an Undo empty the created tables, by dropping the foreign keys that other tables got back."""
    for one in _objects_of(tables):
        if one.kind == FOREIGN_KEY and not one.is_own:
            attempt(session, one.drop)


def drop_created(
    session: Session, tables: Sequence[TableChanges], staged: Sequence[Staged], restored: dict[str, str]
) -> Iterator[str]:
    """Drop what the repair created, unless a table has later rows or definitions. Yield a warning if so.

    `restored` are the definitions that the repair gave the tables.
    """
    keys = keys_of(tables, "TABLE")
    reason = _later_work(session, [one for one in staged if one.live.table.key in keys], keys, restored)
    if not reason:
        reason = _drop_all(session, _objects_of(tables))
    if reason:
        names = format_names(".".join(key) for key in keys)
        yield (
            f"These tables were kept, because {reason}: {names}. They lack the repaired rows, and have lost "
            "any foreign keys from other tables."
        )


def _later_work(
    session: Session, tables: Sequence[Staged], keys: list[RelationKey], restored: dict[str, str]
) -> str:
    if not keys:
        return ""
    with catalog.seeing_all_rows(session, [staged.live.table for staged in tables]):
        filled = [staged.live.name for staged in tables if has_rows(session, staged.live.source)]
    if filled:
        return f"rows were written to {format_names(filled)} later"
    later = [name for name, digest in read_definitions(session, keys).items() if digest != restored.get(name)]
    for staged in tables:
        later += [f"the column {column.name} of {staged.live.name}" for column in staged.later_columns]
    return f"Redo would lose the later changes to {format_names(later)}" if later else ""


def _drop_all(session: Session, objects: list[DroppedObject]) -> str:
    """Drop all tables or none, and return "" or why not. Other objects stay if something uses them."""
    refusal = ""
    if objects:
        session.execute("DISCARD TEMP")  # The staged rows may have one of the types.
    with session.transaction():
        for one in reversed(objects):
            reason = attempt(session, one.drop) if one.drop.strip() else ""
            if reason and one.kind == "TABLE":
                refusal = reason
                raise Rollback
    return refusal


def _objects_of(tables: Iterable[TableChanges]) -> list[DroppedObject]:
    objects: list[DroppedObject] = []
    for table in tables:
        objects += table.objects
    return _in_order(objects)


def _in_order(objects: list[DroppedObject]) -> list[DroppedObject]:
    """Return the objects in the order of their dump. Several tables can share one."""
    by_place = {one.place: one for one in objects}
    return [by_place[place] for place in sorted(by_place)]
