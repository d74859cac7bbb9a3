"""The changes that a row history looks for."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

from jobs.repair.selections.selection import Condition

DEFAULT_LIMIT, MAX_LIMIT = 1000, 10_000  # changes whose values are listed
MAX_SEARCH_CHARS = 200
ALL_TABLES = "all tables"  # in place of a table's name


@dataclass(frozen=True)
class HistoryQuery:
    """The changes to one table, which is named as in a repair. With `search`, "" means all tables.

    The row before or after a change must meet `where`, and the row after it `where_new`. With `columns`, an
    update must have changed one of them. `only` has kinds of change. Without it, `columns` selects only
    updates. `since` defaults to a day before `until`, and that to the end of the stored WAL.

    `search` is a text that the old or the new row must contain. It finds inserts only if `only` has them.
    With `inserted_apart`, it also finds them without `only`, and lists them separately. With
    `match_underscores`, a space in the text also matches an underscore.
    """

    table: str
    where: tuple[Condition, ...] = ()
    where_new: tuple[Condition, ...] = ()
    columns: tuple[str, ...] = ()
    only: tuple[str, ...] = ()
    since: datetime | None = None
    until: datetime | None = None
    limit: int = DEFAULT_LIMIT
    search: str = field(default="", repr=False)
    inserted_apart: bool = False
    match_underscores: bool = False

    @property
    def kinds(self) -> tuple[str, ...]:
        if self.only:
            return self.only
        if self.columns:
            return ("updated",)
        return ("deleted", "updated") if self.search else ("deleted", "updated", "inserted")

    @property
    def omits_inserts(self) -> bool:
        """Whether inserted rows are not among the `kinds`, although the user has not ruled them out."""
        return bool(self.search) and not (self.only or self.columns)

    @property
    def joins_replacements(self) -> bool:
        """Whether a delete and an insert of one key count as an update, because no delete can be listed."""
        return "updated" in self.kinds and ("deleted" not in self.kinds or bool(self.where_new))

    def can_match(self, kind: str) -> bool:
        return kind in self.kinds and not (kind == "deleted" and self.where_new)

    @property
    def named_columns(self) -> set[str]:
        return {*self.columns, *(condition.column for condition in self.where + self.where_new)}
