"""The list of a preview's rows, in which a user chooses those to leave out.

A table's ID is eight hexadecimal digits. A row's ID adds the number that the row has in the files of
`jobs.repair.engine.model.changes`, as in 3fa9c1d2-41. Neither contains a row value.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Set
from dataclasses import dataclass, field
from typing import Any

MAX_LISTED_ROWS = 10_000
TABLE_OR_ROW_ID = re.compile(r"[0-9a-f]{8}(-[0-9]{1,18})?")


@dataclass(frozen=True)
class ListedRow:
    """A row's change, which in a set is that of one `transaction`. `kind` is deleted, updated or inserted.

    `values` are those before the change, or those of an inserted row. `written` has the new values of the
    columns that an update changed. The row `is_left_out` by its own ID, or together with something else.
    """

    id: str
    table: str
    kind: str
    key: list[str]
    values: dict[str, str | None] = field(repr=False)
    written: dict[str, str | None] = field(repr=False)
    title: str = field(repr=False)
    transaction: str = ""
    is_left_out: bool = False

    @property
    def table_id(self) -> str:
        return self.id.partition("-")[0]

    @property
    def identity(self) -> tuple[str | None, ...]:
        """The table and the key, which the changes of one row share."""
        return self.table, *map(self.values.get, self.key)

    @property
    def changes(self) -> list[tuple[str, str | None, str | None]]:
        """Each updated column with its old and its new value."""
        return [(name, self.values[name], value) for name, value in self.written.items()]

    @property
    def identifying(self) -> dict[str, str | None]:
        """The key of an updated row. Other rows, and those without a key, are known by all their values."""
        names = self.key
        if not (self.key and self.written):
            names = [*self.key, *self.values]
        return {name: self.values[name] for name in names if name in self.values.keys() - self.written.keys()}

    @property
    def texts(self) -> list[str]:
        """The texts that a search compares."""
        texts = [self.title, self.table, self.transaction, *self.values.values(), *self.written.values()]
        return [text for text in texts if text]


@dataclass(frozen=True)
class RowList:
    """The first rows of each table. `unlisted` counts the others.

    The stored changes are `separable` if they show exactly what each transaction of a set did.
    """

    rows: list[ListedRow] = field(default_factory=list, repr=False)
    unlisted: int = 0
    separable: bool = False

    @property
    def notice(self) -> str:
        if not self.unlisted:
            return ""
        return (
            f"Only {len(self.rows):,} of the {len(self.rows) + self.unlisted:,} rows are listed and "
            "searched. Leave out others with a condition in `--where`, such as id<>42."
        )

    def ids_after_reading_again(self, left_out: Set[str]) -> list[str]:
        """Return the IDs that leave out the same once the transactions among them are no longer read."""
        ids = dict.fromkeys(sorted(left_out))
        identities = set()
        for row in self.rows:
            if row.transaction in left_out:
                if row.id in ids and row.key:
                    identities.add(row.identity)
                ids.pop(row.id, None)
                ids.pop(row.table_id, None)
        for row in self.rows:
            if row.transaction not in left_out:
                if row.identity in identities:
                    ids[row.id] = None
                if row.table_id in left_out:
                    ids[row.table_id] = None
        return list(ids)

    def as_dict(self) -> dict[str, Any]:
        return vars(self) | {"rows": [vars(row) for row in self.rows]}

    @classmethod
    def from_dict(cls, values: dict[str, Any]) -> RowList:
        parsed: dict[str, Any] = {"rows": [ListedRow(**row) for row in values["rows"]]}
        return cls(**values | parsed)


def transactions_among(ids: Iterable[str]) -> list[str]:
    """Return those values of `Policy.leave_out` that name transactions."""
    return [one for one in ids if not TABLE_OR_ROW_ID.fullmatch(one)]
