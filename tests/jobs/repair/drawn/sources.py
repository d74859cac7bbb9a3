"""The model of each source: the changes that it shows, and its evidence that keys were reused."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace

from tests.jobs.repair.drawn.model import (
    DOUBTFUL,
    REPLACED,
    Change,
    Schema,
    Snapshot,
    Table,
    Task,
    differ,
    without,
)
from tests.jobs.repair.drawn.selection import Selection, joined, narrow, select


@dataclass(frozen=True)
class Commits:
    """The changes of transactions. They truncated the `reset` tables, or `restarted` their sequences."""

    changes: list[Change]
    reset: Collection[str] = ()
    restarted: Collection[str] = ()

    def all_changes(self, schema: Schema) -> list[Change]:
        return joined(schema, self.changes)

    def task(self, schema: Schema, selection: Selection, live: Snapshot, *, trust_keys: bool) -> Task:
        task = _task(self.all_changes(schema), () if trust_keys else self.reset)
        return narrow(schema, replace(task, restarted=self.restarted), selection, live)


@dataclass(frozen=True)
class States:
    """The two ends of a period, or an earlier state and the live one.

    In between, the `reset` tables are known to have been truncated, or their sequences went back.
    """

    before: Snapshot
    after: Snapshot
    reset: Collection[str]
    is_period: bool

    def all_changes(self, schema: Schema) -> list[Change]:
        return [change for name, table in schema.items() for change in self.differences(name, table)]

    def differences(self, name: str, table: Table) -> list[Change]:
        """Return the rows that differ, paired by their key."""
        old, new = without(self.before[name], self.after[name]), without(self.after[name], self.before[name])
        by_key = {table.key_of(row): row for row in new if table.key}
        changes = [Change(name, row, by_key.get(table.key_of(row))) for row in old]
        if not self.is_period:  # An equal key may be spelled differently, which only a period reverts.
            return [
                change
                for change in changes
                if differ(change.old, change.new, set(change.old) - set(table.key))
            ]
        inserted = without(new, [change.new for change in changes])
        return changes + [Change(name, None, row) for row in inserted]

    def kinds(self, selection: Selection) -> Collection[str]:
        if selection.only:
            return selection.only
        if selection.columns or selection.where_new:
            return ("updated",)
        return ("deleted", "updated") if self.is_period else ("deleted",)

    def task(self, schema: Schema, selection: Selection, live: Snapshot, *, trust_keys: bool) -> Task:
        kinds = self.kinds(selection)
        if not self.is_period and "updated" in kinds and not selection.columns:  # This implies --until now.
            return replace(self, is_period=True).task(schema, selection, live, trust_keys=trust_keys)
        replaces = "deleted" in kinds and "inserted" in kinds
        changes, distrusted = [], []
        for name in selection.tables:
            own = self.differences(name, schema[name])
            is_reused = self.may_reuse_keys(name, own, selection)
            # After a mere DELETE, the remaining rows have their old children.
            has_unchanged = any(row in self.after[name] for row in self.before[name])
            is_doubted = is_reused and (name in self.reset or not replaces or not has_unchanged)
            if is_doubted and trust_keys:  # A row whose key is there again is then not missing.
                present = set(map(schema[name].key_of, live[name]))
                own = [one for one in own if one.new or schema[name].key_of(one.old) not in present]
            elif is_doubted:
                distrusted.append(name)
            for change in own:
                if is_reused and change.kind == "updated" and (replaces or "updated" not in kinds):
                    changes += [replace(change, new=None), replace(change, old=None)]
                else:
                    changes.append(change)
        selected = select(schema, changes, replace(selection, only=kinds), self.before, self.after)
        task = _task(joined(schema, selected), distrusted)
        return replace(task, displaced=_task(changes, distrusted).displaced)

    def may_reuse_keys(self, name: str, changes: list[Change], selection: Selection) -> bool:
        """Return whether a table was reset, or has lost most rows while most others have other values."""
        if name in self.reset:
            return True
        if not self.is_period and (selection.where or selection.columns):  # It compares only a part.
            return False
        kinds = [change.kind for change in changes]
        remaining = len(self.before[name]) - kinds.count("deleted")
        return kinds.count("deleted") > remaining and kinds.count("updated") > remaining / 2


def _task(changes: list[Change], distrusted: Collection[str]) -> Task:
    """Return a task in which an equal key does not prove that two rows of a `distrusted` table are one."""
    marked = []
    for change in changes:
        if change.table in distrusted and change.kind == "updated":
            marked.append(replace(change, reuse=REPLACED if change.is_joined else DOUBTFUL))
        else:
            marked.append(change)
    displaced = [change for change in changes if change.table in distrusted and change.old]
    return Task(marked, displaced, known=changes)
