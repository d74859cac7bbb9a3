"""Find the live table and columns of stored changes, which migrations may have altered since."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from psycopg import DataError

from jobs.repair.engine.model.changes import ChangedColumn, Changes, TableChanges
from jobs.repair.engine.tables.catalog import Description, LiveColumn
from jobs.repair.engine.tables.column_mapping import (
    displaced_name,
    mapped_names,
    mapping_option,
    mappings_by_table,
)
from jobs.repair.engine.tables.column_names import name_argument
from jobs.repair.engine.tables.column_types import may_hold, shorter_length
from jobs.repair.engine.tables.errors import ROLE_ADVICE
from jobs.repair.engine.tables.partitions import rows_by_table
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import NamePattern
from pgbr.util.text import quote_identifier

# These stand beside the user's columns in temporary tables and in the download of skipped rows.
RESERVED = re.compile(
    "pgbr_(action|columns|commit|conflict|copy|earlier|edited|ends|found|history|inserted|interleaved|is_last"
    "|leaf|n|name|order|origin|owner|reason|replaces|round|row|table|text|tid|displaced|new|old)"
)
TREE = "SELECT member::bigint, relispartition FROM pg_class WHERE oid = member"
TYPE_ADVICE = "Change the type back with ALTER TABLE, and then repeat this repair."


@dataclass(frozen=True)
class Hints:
    """The user's options for a table: its `--map-column` values, and the patterns of `--table`.

    An Undo or Redo has neither option. `discard_edits` matters only if the changes are of a set.
    """

    mapping: Mapping[str, str] = field(default_factory=dict)
    named_tables: Sequence[str] = ()
    is_undo: bool = False
    is_set: bool = False
    discard_edits: Sequence[str] = ()


@dataclass(frozen=True)
class Unfit:
    """An old column whose values cannot be written. `refusal` is "" if the user has declared it dropped.

    `is_dropped` is true if no live column can have its values.
    """

    column: ChangedColumn
    refusal: str
    is_dropped: bool = False


@dataclass
class Fit:
    """The old `columns` under their live names, which `renamed` has by old name.

    `lengths` has the limits of the text columns that have become shorter.
    """

    hints: Hints = field(default_factory=Hints)
    columns: list[ChangedColumn] = field(default_factory=list)
    renamed: dict[str, str] = field(default_factory=dict)
    unfit: dict[str, Unfit] = field(default_factory=dict)
    lengths: dict[str, int] = field(default_factory=dict)


def hints_by_table(changes: Changes, map_columns: Sequence[str], common: Hints) -> list[Hints]:
    """Return the hints for each of `changes.tables`. Raises `JobFailed` or `InvalidFlags`."""
    names = {}
    for table in changes.tables:
        names[table.key] = [column.name for column in table.columns]
    pending = [text for text in map_columns if text not in changes.mapped]
    mappings = mappings_by_table(pending, names)
    return [replace(common, mapping=mappings[table.key]) for table in changes.tables]


def live_tables(session: Session, tables: Sequence[TableChanges]) -> list[Table | None]:
    """Return the relation that each table's changes belong to, or None if it is gone."""
    named = queries.find_tables(session, [one.key for one in tables if one.is_compared])
    by_key = {table.key: table for table in named}
    by_oid = {table.oid: table for table in queries.tables_by_oid(session, [one.oid for one in tables])}
    found = []
    for one in tables:
        found.append(by_key.get(one.key) if one.is_compared else by_oid.get(one.oid))
    return found


def find_tables(session: Session, tables: Sequence[TableChanges]) -> list[Table]:
    """Return the live table of each, or raise `JobFailed` if one of them cannot be repaired."""
    found = []
    for changes, table in zip(tables, live_tables(session, tables), strict=True):
        if table is None or table.kind not in ("r", "p"):
            other_cause = "renamed" if changes.is_compared else "replaced"
            raise JobFailed(
                f"The table {qualified_name(changes.key)} was dropped or {other_cause}. To bring back the "
                "whole table, restore or recover it with `--table`."
            )
        found.append(table)
    trees = rows_by_table(session, TREE, [table.oid for table in found])
    members = {member.oid: member for member in queries.with_partitions(session, found)}
    for changes, table in zip(tables, found, strict=True):
        tree = [members[oid] for oid, _ in trees[table.oid]]
        _, is_partition = trees[table.oid][0]
        _require_repairable(changes, tree, is_partition=is_partition)
    return found


def _require_repairable(changes: TableChanges, tree: Sequence[Table], *, is_partition: bool) -> None:
    name = qualified_name(changes.key)
    if is_partition or not {one.oid for one in tree}.issuperset(changes.partitions):
        raise JobFailed(
            f"A partition of {name} was detached or dropped, or the table itself was attached to another. "
            "Repair the missing rows from a time instead (`--at`)."
        )
    if any(one.kind == "f" for one in tree):
        raise JobFailed(f"{name} has a foreign table as a partition, so its rows cannot be repaired.")
    for table in tree:
        if not table.owned:
            raise JobFailed(
                f'The table {qualified_name(table.key)} belongs to "{table.owner}", and a repair needs that '
                f"role, a member of it or a PostgreSQL superuser. {ROLE_ADVICE}"
            )


def refuse_swapped(session: Session, changes: TableChanges, live: Description, hints: Hints) -> None:
    """Refuse a renamed table whose old name belongs to another, which the application probably uses now."""
    if changes.key == live.table.key:
        return
    if not any(one.kind in ("r", "p") for one in queries.find_tables(session, [changes.key])):
        return
    for pattern in (NamePattern(text, 1) for text in hints.named_tables):
        if pattern.matches(*live.table.key) and not pattern.matches(*changes.key):
            return
    name = qualified_name(changes.key)
    advice = (
        f"To repair the present {name}, use a period (`--at` with `--until`). To repair the renamed table, "
        f"select it with `--table {name_argument(*live.table.key)}`."
    )
    if hints.is_undo:
        advice = f"Undo and Redo cannot change the present {name}. Rename the tables back first."
    raise JobFailed(f"{name} was renamed to {live.name}, and another table has taken its name. {advice}")


def fit_columns(changes: TableChanges, live: Description, writable: list[LiveColumn], hints: Hints) -> Fit:
    """Match the old columns with the `writable` ones. Raise `JobFailed` if the key is not among them."""
    fit, mapped = Fit(hints), mapped_names(live, hints.mapping)
    successors = _successors(changes, writable, mapped, is_undo=hints.is_undo)
    taken = {column.name for column in successors.values()}
    others = [column for column in writable if column.name not in taken]
    numbers = {column.number for column in live.columns}
    for place, old in enumerate(changes.columns):
        now = successors.get(old.name)
        if now is None:
            column = replace(old, name=displaced_name(old.name, place)) if old.name in taken else old
            refusal = "" if old.name in mapped else _gone(changes, live, old, others, hints)
            is_dropped = bool(changes.oid and old.number) and old.number not in numbers
            fit.unfit[column.name] = Unfit(column, refusal, is_dropped)
        else:
            column = replace(old, name=now.name)
            if not may_hold(now.type, old.type):
                fit.unfit[now.name] = Unfit(column, type_refusal(live, column, now.type))
            elif length := shorter_length(now.type, old.type):
                fit.lengths[now.name] = length
        fit.columns.append(column)
        if column.name != old.name:
            fit.renamed[old.name] = column.name
    _require_key(changes, live, fit, others)
    return fit


def unreadable_columns(session: Session, table: str, types: Mapping[str, str]) -> list[str]:
    """Return those text columns of a temporary table that have a value which their type now refuses."""
    found = []
    for name, type_name in types.items():
        try:
            with session.transaction():
                session.execute(f"SELECT count({quote_identifier(name)}::{type_name}) FROM {table}")  # noqa: S608
        except DataError:
            found.append(name)
    return found


def value_refusal(live: Description, column: ChangedColumn) -> str:
    return (
        f'An earlier value of the column "{column.name}" of {live.name} is no longer valid for '
        f"{column.type}. If a label of an enum was renamed, rename it back with ALTER TYPE for the repair."
    )


def refuse_reserved_names(live: Description) -> None:
    for column in live.columns:
        if RESERVED.fullmatch(column.name):
            raise JobFailed(
                f'pgbr needs the name of the column "{column.name}" of {live.name} for itself. Rename that '
                "column, and repeat the repair."
            )


def type_refusal(live: Description, old: ChangedColumn, new_type: str) -> str:
    return (
        f'The column "{old.name}" of {live.name} has changed from {old.type} to {new_type}, so its earlier '
        f"values no longer fit. {TYPE_ADVICE}"
    )


def _successors(
    changes: TableChanges, writable: list[LiveColumn], mapped: Mapping[str, str], *, is_undo: bool
) -> dict[str, LiveColumn]:
    """Return the live column of each old one that has any: as mapped, else by number, else by name."""
    free = {column.name: column for column in writable}
    found = {old: free.pop(new) for old, new in mapped.items() if new}
    unmapped = [column for column in changes.columns if column.name not in mapped]
    names = {column.number: column.name for column in free.values() if column.number}
    for column in unmapped:
        name = names.get(column.number)
        # A table that was found by its name may have been created again, with other numbers.
        if name in free and (changes.oid or name == column.name):
            if not is_undo and name != column.name and _was_superseded(changes, column, name, writable):
                continue
            found[column.name] = free.pop(name)
    for column in unmapped:
        # Undo has no option to map a column that was added again. Other values in it are conflicts.
        if column.name not in found and column.name in free and (is_undo or not column.number):
            found[column.name] = free.pop(column.name)
    return found


def _was_superseded(changes: TableChanges, old: ChangedColumn, name: str, live: list[LiveColumn]) -> bool:
    """Return whether a column was renamed to `name` so that another could take its name and its place."""
    # Two columns that have exchanged their names are both still in use.
    if any(column.name == name for column in changes.columns):
        return False
    return any(column.name == old.name for column in live)


def _gone(
    changes: TableChanges, live: Description, old: ChangedColumn, others: list[LiveColumn], hints: Hints
) -> str:
    """Return the refusal for a column without a successor. `others` are the live ones that could be it."""
    problem = (
        f"The columns of {live.name} have changed since ({old.name}), so its earlier rows no longer fit."
    )
    if hints.is_undo:
        return f"{problem} Add that column again, or give it its old name."
    renamed = [one.name for one in others if one.number == old.number and changes.oid]
    if renamed:
        return (
            f'The column "{old.name}" of {live.name} was renamed to "{renamed[0]}", and another has taken '
            f"its name. To repair the present one, use {mapping_option(changes.key, old.name, old.name)}. To "
            f"repair the renamed one, use {mapping_option(changes.key, old.name, renamed[0])}."
        )
    likely = [one.name for one in others if one.name == old.name or one.number == old.number]
    option = mapping_option(changes.key, old.name, likely[0]) if likely else "`--map-column OLD=NEW`"
    return (
        f"{problem} If another column has replaced it, use {option}. To repair the rows without it, use "
        f"{mapping_option(changes.key, old.name, '')}."
    )


def _require_key(changes: TableChanges, live: Description, fit: Fit, others: list[LiveColumn]) -> None:
    numbers = {column.number for column in live.columns if column.name in live.key}
    for name, unfit in fit.unfit.items():
        if unfit.refusal and (name in live.key or unfit.column.number in numbers):
            raise JobFailed(unfit.refusal)
    if any(column.name in live.key for column in others) or not (live.key or changes.whole_rows):
        raise JobFailed(f"{live.name} no longer has the primary key by which its rows were compared.")
