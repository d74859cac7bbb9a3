"""The changes that a row history looks for."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from jobs.repair.selections.selection import Condition

DEFAULT_LIMIT, MAX_LIMIT = 1000, 10_000  # changes whose values are listed


@dataclass(frozen=True)
class HistoryQuery:
    """The changes to one table, which is named as in a repair.

    The row before or after a change must meet `where`, and the row after it `where_new`. With `columns`, an
    update must have changed one of them. `only` has kinds of change. Without it, `columns` selects only
    updates. `since` defaults to a day before `until`, and that to the end of the stored WAL.
    """

    table: str
    where: tuple[Condition, ...] = ()
    where_new: tuple[Condition, ...] = ()
    columns: tuple[str, ...] = ()
    only: tuple[str, ...] = ()
    since: datetime | None = None
    until: datetime | None = None
    limit: int = DEFAULT_LIMIT

    @property
    def kinds(self) -> tuple[str, ...]:
        if self.only:
            return self.only
        return ("updated",) if self.columns else ("deleted", "updated", "inserted")

    @property
    def joins_replacements(self) -> bool:
        """Whether a delete and an insert of one key count as an update, because no delete can be listed."""
        return "updated" in self.kinds and ("deleted" not in self.kinds or bool(self.where_new))

    @property
    def named_columns(self) -> set[str]:
        return {*self.columns, *(condition.column for condition in self.where + self.where_new)}
