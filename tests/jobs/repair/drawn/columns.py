"""Renames or drops a column after a mistake."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from tests.jobs.repair.drawn.model import Change, Row, Snapshot, Task
from tests.jobs.repair.drawn.sources import Commits, States
from tests.jobs.repair.drawn.tables import LINES, VALUES, quote
from tests.jobs.repair.drawn.writer import Writer

NEW_NAME = "New name"
# No other table has one of these names, so that a selection needs no table to name them.
DROPPABLE = [(LINES, "100% note"), ("members", "nickname"), ("cards", "label"), ("events", "remark")]
RENAMABLE = [
    *DROPPABLE,
    ("accounts", "email"),
    ("orders", "low"),
    (LINES, "line"),
    ("nodes", "parent"),
    ("bookings", "during"),
    ("visits", "document"),
    ("totals", "balance"),
    ("members", "points"),
]


class ColumnChange:
    """It changes nothing until it is drawn. `options` are those that a repair then needs.

    A renamed column has its new name only while pgbr runs, so that statements and snapshots need not know it.
    """

    def __init__(self, writer: Writer) -> None:
        self.writer = writer
        self.table = self.column = ""
        self.is_dropped = self.is_renamed = False
        self.options: dict[str, list[str]] = {}

    def draw(self, changes: list[Change], *, has_numbers: bool, is_stored: bool) -> None:
        """Change a column of a table with changes. Only transactions know the columns' numbers."""
        random, changed = self.writer.random, {change.table for change in changes}
        drops = random.random() < 0.5
        possible = [one for one in (DROPPABLE if drops else RENAMABLE) if one[0] in changed]
        if not possible:
            return
        self.table, self.column = random.choice(possible)
        self.is_dropped, self.is_renamed = drops, not drops
        self.writer.log.append(f"-- changing {self.table}.{self.column}")
        if drops:
            self._alter(f"DROP {quote(self.column)}")
            self.writer.values[self.table] = self._forget(VALUES[self.table])
            own = [change for change in changes if change.table == self.table]
            # A comparison leaves the column out, and an update needs only the columns that it changed.
            if (has_numbers or is_stored) and any(
                one.kind != "updated" or self.column in one.columns for one in own
            ):
                self.options = {"map_columns": [f"{quote(self.column)}="]}
        elif not has_numbers:
            self.options = {"map_columns": [f"{quote(self.column)}={quote(NEW_NAME)}"]}

    def restore(self) -> None:
        if self.is_dropped:
            self._alter(f"ADD {quote(self.column)} text")

    @contextmanager
    def renamed(self) -> Iterator[None]:
        if not self.is_renamed:
            yield
            return
        self._alter(f"RENAME {quote(self.column)} TO {quote(NEW_NAME)}")
        try:
            yield
        finally:
            self._alter(f"RENAME {quote(NEW_NAME)} TO {quote(self.column)}")

    def name_of(self, column: str) -> str:
        return NEW_NAME if self.is_renamed and column == self.column else column

    def first_name(self, column: str) -> str:
        return self.column if column == NEW_NAME else column

    def forget_in_source(self, source: Commits | States) -> Commits | States:
        """Return the source without the dropped column. States are then compared without it."""
        if isinstance(source, Commits) or not self.is_dropped:
            return source
        return replace(
            source, before=self._forget_in_state(source.before), after=self._forget_in_state(source.after)
        )

    def forget_in_task(self, task: Task) -> Task:
        changes, displaced = (
            list(map(self._forget_in_change, each)) for each in (task.changes, task.displaced)
        )
        return replace(task, changes=changes, displaced=displaced)

    def _forget_in_state(self, state: Snapshot) -> Snapshot:
        return state | {self.table: list(map(self._forget, state[self.table]))}

    def _forget_in_change(self, change: Change) -> Change:
        if not self.is_dropped or change.table != self.table:
            return change
        return replace(change, old=self._forget(change.old), new=self._forget(change.new))

    def _forget(self, row: Row | None) -> Row | None:
        return row and {name: value for name, value in row.items() if name != self.column}

    def _alter(self, action: str) -> None:
        # A session that pgbr has closed keeps its locks until its process has exited.
        self.writer.session.execute(
            f"SET LOCAL lock_timeout = '1min'; ALTER TABLE {quote(self.table)} {action}"
        )
