"""The result of a row history. Only `RowChange` has row values."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from pgbr.util.text import format_names

Values = dict[str, str | None]  # PostgreSQL's text of each column, or None for NULL


@dataclass(frozen=True)
class RowChange:
    """`kind` is "inserted", "updated" or "deleted". `key` is that of the old row, if there is one.

    `old` and `new` have the changed columns: all of a deleted or inserted row, whose other side is None.
    `unread` are the columns that lack a value on a side, because it is too large or cannot be decoded.
    `labels` help to recognize the row: its name or title, and the part of a value with the searched text.
    """

    kind: str
    key: Values = field(repr=False)
    old: Values | None = field(repr=False)
    new: Values | None = field(repr=False)
    unread: list[str] = field(default_factory=list)
    table: str = ""
    labels: dict[str, str] = field(default_factory=dict, repr=False)


@dataclass(frozen=True)
class Entry:
    """A transaction's matching changes, in the order in which it made them.

    `counts` has all of them by kind, even if the limit leaves some out of `changes`. `by_pgbr` says that it
    was a repair or a table restore. `reverted_by` is the ID of a job that has taken it back.
    If a search matched only some of its rows, `summary` says all that it did. `tables` then has the name and
    the counts of each table, and `altered_tables` those that it truncated, rewrote or dropped, or
    from which it dropped a column.
    """

    transaction: str
    time: datetime
    counts: dict[str, int]
    changes: list[RowChange]
    by_pgbr: bool = False
    reverted_by: str | None = None
    partly_reverted: bool = False
    summary: str = ""
    tables: list[dict[str, Any]] = field(default_factory=list)
    altered_tables: list[str] = field(default_factory=list)

    @property
    def is_reverted(self) -> bool:
        return bool(self.reverted_by) and not self.partly_reverted


@dataclass(frozen=True)
class Gap:
    """A period whose commits are not all listed, and the reason as sentences.

    `transaction` is set if that one changed the table in a way that has no single rows, such as TRUNCATE.
    `only_values` says that all transactions are listed and counted, and only some of their rows are not.
    `tables` are those concerned, if several were searched and they are known. `point` is the ID of the
    recovery point that has the missing rows.
    """

    start: datetime
    end: datetime
    reason: str
    transaction: str | None = None
    only_values: bool = False
    tables: tuple[str, ...] = ()
    point: str | None = None

    def __str__(self) -> str:
        return f"{format_names(self.tables)}: {self.reason}" if self.tables else self.reason


@dataclass(frozen=True)
class History:
    """The transactions that committed from `since` to `until`, newest first.

    `table` is qualified, or is "all tables". `notes` name the limits that do not make the list incomplete.
    `inserted` are the newest of the inserts that the query lists apart.
    """

    table: str
    since: datetime
    until: datetime
    entries: list[Entry]
    gaps: list[Gap]
    notes: list[str]
    inserted: list[Entry] = field(default_factory=list)

    @property
    def is_complete(self) -> bool:
        return not self.gaps
