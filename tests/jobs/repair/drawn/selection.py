"""The model of a selection: which changes it keeps, and which of their columns."""

from __future__ import annotations

import operator
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise

from tests.jobs.repair.drawn.model import (
    DOUBTFUL,
    KINDS,
    Change,
    Row,
    Schema,
    Snapshot,
    Task,
    histories,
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
        row, state = (change.old, before) if change.old else (change.new, after)
        if self.where and row and not self.where.selects(schema, change.table, row, state):
            return False
        if self.where_new and row:
            return bool(change.new) and self.where_new.selects(schema, change.table, change.new, after)
        return True


def parts_of(changes: list[Change]) -> list[Part]:
    """Return the parts that a preview of these changes must offer."""
    parts = set()
    for change in changes:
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
    """Apply a selection to changes that are already known."""
    tested = {one.commit: _parents(schema, task.known, one.commit, live) for one in task.changes}

    def matches(change: Change, conditions: Selection) -> bool:
        return conditions.meets_conditions(schema, change, tested[change.commit], tested[change.commit])

    kept = []
    for name, table in schema.items():
        if not selection.kinds(name):
            continue
        own = [change for change in task.changes if change.table == name and change.old != change.new]
        for history in histories(table, own):
            first, last = history[0], history[-1]
            is_ambiguous = (
                bool(first.old and last.new)
                and matches(first, Selection(where=selection.where))
                and matches(last, Selection(where_new=selection.where_new))
                and not all(matches(change, selection) for change in history)
            )
            for change in history:
                if is_ambiguous and not (change.old and matches(change, selection)):
                    kept.append(replace(change, is_refused=True))
                elif matches(change, selection):
                    kept.append(change)
    without_conditions = replace(selection, where=None, where_new=None, only=_only(selection))
    reloaded = list(_reloaded(schema, kept, selection))
    return replace(task, changes=select(schema, kept, without_conditions, {}, {}) + reloaded)


def _reloaded(schema: Schema, changes: list[Change], selection: Selection) -> Iterator[Change]:
    """If only updates are selected, a delete and a later insert with other values are a conflict."""
    for name, table in schema.items():
        if selection.parts or set(selection.kinds(name)) != {"updated"}:
            continue
        for history in histories(table, [change for change in changes if change.table == name]):
            for one, other in pairwise(history):
                if not (one.new or other.old) and _cut(replace(other, old=one.old), selection).columns:
                    yield replace(other, is_refused=True)


def _only(selection: Selection) -> Collection[str]:
    return replace(selection, tables=(), parts=()).kinds("")


def _parents(schema: Schema, known: Collection[Change], commit: int, live: Snapshot) -> Snapshot:
    """Return the rows as the revert of one commit tests them: as it or the next one found them, or as now."""
    state = {}
    for name, table in schema.items():
        own = sorted((one for one in known if one.table == name), key=lambda one: one.commit)
        if any(one.commit == commit for one in own):
            own = [one for one in own if one.commit >= commit]
        state[name] = [one.old or one.new for one in own if one.commit == commit]
        for row in [*(one.old or one.new for one in own), *live[name]]:
            if table.key_of(row) not in map(table.key_of, state[name]):
                state[name].append(row)
    return state


def select(
    schema: Schema, changes: list[Change], selection: Selection, before: Snapshot, after: Snapshot
) -> list[Change]:
    selected = []
    for change in changes:
        if change.kind not in selection.kinds(change.table):
            continue
        if not selection.meets_conditions(schema, change, before, after):
            continue
        if change.kind != "updated":
            selected.append(change)
            continue
        cut = _cut(change, selection)
        if cut.columns:
            selected.append(cut)
    return selected


def _cut(change: Change, selection: Selection) -> Change:
    """Return an update with only the selected columns. A part of a replacement would blend two rows."""
    staying = {
        name: change.new[name] for name in change.columns if not selection.has_column(change.table, name)
    }
    if not staying:
        return change
    return replace(change, old=change.old | staying, reuse=change.reuse and DOUBTFUL)
