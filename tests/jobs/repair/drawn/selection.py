"""The model of a selection: which changes it keeps, and which of their columns."""

from __future__ import annotations

import operator
from collections.abc import Collection
from dataclasses import dataclass, replace

from tests.jobs.repair.drawn.model import (
    DOUBTFUL,
    KINDS,
    Change,
    Row,
    Schema,
    Snapshot,
    Task,
    join_replaced_rows,
)

Part = tuple[str, str, str]  # a table, a kind of change and, for updates, a column
COMPARISONS = {"=": operator.eq, "<>": operator.ne, "<": operator.lt, "<=": operator.le, ">=": operator.ge}


@dataclass(frozen=True)
class Condition:
    """Compares an integer column of `table`, or of every table if that is empty."""

    table: str
    column: str
    operator: str
    value: int

    def selects(self, schema: Schema, name: str, row: Row, state: Snapshot) -> bool:
        """Return whether a row of the table `name` meets it, or refers to a row of `state` that does."""
        if self.table in ("", name):
            value = row[self.column]
            return value is not None and COMPARISONS[self.operator](int(value), self.value)
        for key in schema[name].foreign_keys:
            value = schema[name].value(row, key.columns)
            for parent in state[key.parent] if value else ():
                is_parent = schema[key.parent].value(parent, key.referenced) == value
                if is_parent and self.selects(schema, key.parent, parent, state):
                    return True
        return False


@dataclass(frozen=True)
class Selection:
    """An empty field selects everything. Each of `columns` has a table, or "" for all, and a name."""

    tables: Collection[str] = ()
    columns: Collection[tuple[str, str]] = ()
    where: Condition | None = None
    where_new: Condition | None = None
    only: Collection[str] = ()
    parts: Collection[Part] = ()

    def has_column(self, table: str, column: str) -> bool:
        if self.parts:
            return (table, "updated", column) in self.parts
        return not self.columns or (table, column) in self.columns or ("", column) in self.columns

    def kinds(self, table: str) -> Collection[str]:
        """Return the kinds of change that it selects in a table of a transaction or of a preview."""
        if self.tables and table not in self.tables:
            return ()
        if self.parts:
            return {kind for name, kind, _ in self.parts if name == table}
        if self.only:
            return self.only
        if self.columns:
            return ("updated",)
        return ("updated", "inserted") if self.where_new else KINDS

    def meets_conditions(self, schema: Schema, change: Change, before: Snapshot, after: Snapshot) -> bool:
        row, state = (change.unedited or change.old, before) if change.old else (change.new, after)
        if self.where and row and not self.where.selects(schema, change.table, row, state):
            return False
        if self.where_new and row:
            return bool(change.new) and self.where_new.selects(schema, change.table, change.new, after)
        return True


def parts_of(changes: list[Change]) -> list[Part]:
    """Return the parts that a preview of these changes must offer."""
    parts = set()
    for change in changes:
        if not change.loses_write:
            columns = change.columns if change.kind == "updated" else [""]
            parts.update((change.table, change.kind, column) for column in columns)
    return sorted(parts)


def joined(schema: Schema, changes: list[Change]) -> list[Change]:
    """Return the changes with each delete and insert of one key as an update."""
    found = []
    for name, table in schema.items():
        own = [change for change in changes if change.table == name]
        found += join_replaced_rows(table, own) if table.key else own
    return found


def narrow(schema: Schema, task: Task, selection: Selection, live: Snapshot) -> Task:
    """Apply a selection to changes that are already known. Their other parents are taken as they are now."""
    tested = {}
    for name, table in schema.items():
        forms = [
            one.unedited or one.old or one.new
            for one in task.known
            if one.table == name and (one.old or one.new)
        ]
        keys = set(map(table.key_of, forms))
        tested[name] = forms + [row for row in live[name] if table.key_of(row) not in keys]
    return replace(task, changes=select(schema, task.changes, selection, tested, tested))


def select(
    schema: Schema, changes: list[Change], selection: Selection, before: Snapshot, after: Snapshot
) -> list[Change]:
    selected = []
    for change in changes:
        if change.kind not in selection.kinds(change.table) and not _may_hide(change, selection):
            continue
        if not selection.meets_conditions(schema, change, before, after):
            continue
        if change.kind != "updated":
            selected.append(change)
            continue
        cut = _cut(change, selection)
        # Another transaction may have cancelled what the set added to a number.
        has_number = any(selection.has_column(change.table, name) for name in schema[change.table].numbers)
        if cut.columns or (cut.loses_write and has_number):
            selected.append(cut)
    return selected


def _may_hide(change: Change, selection: Selection) -> bool:
    """Return whether a mixed row without an old form may have had a selected change, which nobody knows."""
    if change.old or not change.is_mixed:
        return False
    kinds = selection.kinds(change.table)
    if not change.new:
        return bool(kinds)
    has_column = any(selection.has_column(change.table, name) for name in change.new)
    return ("deleted" in kinds and not selection.parts) or ("updated" in kinds and has_column)


def _cut(change: Change, selection: Selection) -> Change:
    """Return an update with only the selected columns. A part of a replacement would blend two rows."""
    if change.contested:
        reverted = [name for name in change.contested if selection.has_column(change.table, name)]
        change = replace(change, contested=frozenset(reverted))
    staying = {
        name: change.new[name] for name in change.columns if not selection.has_column(change.table, name)
    }
    if not staying:
        return change
    return replace(change, old=change.old | staying, reuse=change.reuse and DOUBTFUL)
