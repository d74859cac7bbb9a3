"""The result of a row history. Only `RowChange` has row values."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

Values = dict[str, str | None]  # PostgreSQL's text of each column, or None for NULL


@dataclass(frozen=True)
class RowChange:
    """`kind` is "inserted", "updated" or "deleted". `key` is that of the old row, if there is one.

    `old` and `new` have the changed columns: all of a deleted or inserted row, whose other side is None.
    `unread` are the columns that lack a value on a side, because it is too large or cannot be decoded.
    """

    kind: str
    key: Values = field(repr=False)
    old: Values | None = field(repr=False)
    new: Values | None = field(repr=False)
    unread: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Entry:
    """A transaction's matching changes, in the order in which it made them.

    `counts` has all of them by kind, even if the limit leaves some out of `changes`. `by_pgbr` says that it
    was a repair or a table restore.
    """

    transaction: str
    time: datetime
    counts: dict[str, int]
    changes: list[RowChange]
    by_pgbr: bool = False


@dataclass(frozen=True)
class Gap:
    """A period whose commits are not all listed, and the reason as sentences.

    `transaction` is set if that one changed the table in a way that has no single rows, such as TRUNCATE.
    `only_values` says that all transactions are listed and counted, and only some of their rows are not.
    """

    start: datetime
    end: datetime
    reason: str
    transaction: str | None = None
    only_values: bool = False


@dataclass(frozen=True)
class History:
    """The transactions that committed from `since` to `until`, newest first.

    `table` is qualified. `notes` name the limits that apply without making the list incomplete.
    """

    table: str
    since: datetime
    until: datetime
    entries: list[Entry]
    gaps: list[Gap]
    notes: list[str]

    @property
    def is_complete(self) -> bool:
        return not self.gaps
