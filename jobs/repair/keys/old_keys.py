"""The keys in a repair's old rows, which show how far their sequences had come."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from jobs.repair.engine.keys.strangers import named_parents
from jobs.repair.engine.model.changes import Changes, Side, rows_file
from jobs.repair.engine.staging.fit import live_tables
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.key_columns import SequenceColumn, numbered_key
from jobs.restore.tables.journal import SequencePosition
from pgbr.postgres.client.connection.session import Session

INTEGER = re.compile(rb"\A(-?[0-9]{1,19})\Z")
LAST_NUMBER = re.compile(rb"([0-9]{1,19})[^0-9]*\Z")  # as in `SequenceColumn.number`


class _Holder(NamedTuple):
    """The column `name` of the changed table with `number`, which has values of the table `parent`.

    Without a `parent_column`, it refers to the parent's ID only by its name.
    """

    number: int
    name: str
    parent: int
    parent_column: str | None


@dataclass
class OldKeys:
    session: Session
    changes: Changes

    @cached_property
    def of_transactions(self) -> list[tuple[SequenceColumn, int]]:
        """Each table's highest old key, in ascending order. After a setval(), the source is behind it."""
        found = []
        for index, changed in enumerate(self.changes.tables):
            if changed.is_compared or not has_rows(rows_file(self.changes.folder, index, "old")):
                continue
            for table in live_tables(self.session, changed):
                key = numbered_key(self.session, catalog.describe(self.session, table))
                if key and (highest := self._highest(index, key.name, key)) is not None:
                    found.append((key, highest))
        return sorted(found, key=lambda one: one[1])

    def positions(self) -> Iterator[SequencePosition]:
        """Yield the keys `of_transactions` that are plain. Digits in other keys can be a hash or a year."""
        for key, highest in self.of_transactions:
            if key.is_plain:
                yield SequencePosition(key.sequence, highest, is_called=True)

    def positions_of(self, oid: int, key: SequenceColumn) -> Iterator[SequencePosition]:
        """Yield the highest values of a table's key that old rows have or refer to."""
        for holder in self._holders_of(oid, key):
            if (highest := self._highest(holder.number, holder.name, key)) is not None:
                yield SequencePosition(key.sequence, highest, is_called=True)

    def numbers_of(self, oid: int, key: SequenceColumn, among: range) -> set[int]:
        """Return the values of a table's key within a range that old rows have or refer to."""
        found: set[int] = set()
        for holder in self._holders_of(oid, key) if among else ():
            found.update(one for one in self._numbers(holder.number, holder.name, key) if one in among)
        return found

    def deleted_among(self, oid: int, key: SequenceColumn, numbers: set[int]) -> set[int]:
        """Return those values of a table's key that the transactions deleted, and did not insert again."""
        for index, changed in enumerate(self.changes.tables):
            if changed.oid == oid:
                old = numbers.intersection(self._numbers(index, key.name, key))
                return old.difference(self._numbers(index, key.name, key, "new"))
        return set()

    def _holders_of(self, oid: int, key: SequenceColumn) -> list[_Holder]:
        return [one for one in self._holders if one.parent == oid and one.parent_column in (key.name, None)]

    @cached_property
    def _holders(self) -> set[_Holder]:
        found = set()
        for index, changed in enumerate(self.changes.tables):
            for table in live_tables(self.session, changed):
                for column in changed.columns:
                    found.add(_Holder(index, column.name, table.oid, column.name))
                for parent, name in named_parents(self.session, table.oid):
                    found.add(_Holder(index, name, parent, None))
                for link in catalog.references(self.session, [table]):
                    if link.child.root == table.oid:
                        for name, other in zip(link.child.columns, link.parent.columns, strict=True):
                            found.add(_Holder(index, name, link.parent.root, other))
        return found

    def _highest(self, index: int, name: str, key: SequenceColumn) -> int | None:
        """Return the highest number in a column of a changed table's old rows, if there is any."""
        return max(self._numbers(index, name, key), default=None)

    def _numbers(self, index: int, name: str, key: SequenceColumn, side: Side = "old") -> Iterator[int]:
        path = rows_file(self.changes.folder, index, side)
        names = [column.name for column in self.changes.tables[index].columns]
        if name not in names or not has_rows(path):
            return
        place = names.index(name) + 1
        pattern = INTEGER if key.is_plain else LAST_NUMBER
        with path.open("rb") as lines:
            for line in lines:
                if match := pattern.search(line.removesuffix(b"\n").split(b"\t")[place]):
                    yield int(match[1])


def has_rows(path: Path) -> bool:
    return path.exists() and path.stat().st_size > 0
