"""The keys that a repair's old rows have or refer to."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from jobs.repair.engine.keys.reissued_keys import key_references
from jobs.repair.engine.model.changes import Changes, Part, rows_file
from jobs.repair.engine.staging.fit import live_tables
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Reference
from jobs.repair.engine.tables.key_columns import SequenceColumn, named_references
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.util.files import exists

INTEGER = re.compile(rb"\A(-?[0-9]{1,19})(\.0*)?\Z")
LAST_NUMBER = re.compile(rb"([0-9]{1,19})[^0-9]*\Z")  # as in `SequenceColumn.number`


class _Holder(NamedTuple):
    """The changed table at `place` in `Changes.tables`, whose rows have values of some live table.

    `columns` maps that table's columns to its own.
    """

    place: int
    columns: dict[str, str]
    is_child: bool = False


# A reference, and the holder of its child's values.
_Step = tuple[Reference, _Holder]


class OldKeys:
    """`holders` has the changed tables and their parents by OID. A reused key would matter in `exposed`."""

    def __init__(self, session: Session, changes: Changes) -> None:
        self.changes = changes
        self.holders: dict[int, list[_Holder]] = defaultdict(list)
        self.exposed: set[int] = set()
        self._places = {changed.oid: place for place, changed in enumerate(changes.tables)}
        self._seen: set[tuple[int, int, frozenset[tuple[str, str]]]] = set()
        tables = {}
        is_set = changes.is_set
        for place, table in enumerate(live_tables(session, changes.tables)):
            if table and (is_set or _has_rows(rows_file(changes.folder, place, "old"))):
                tables[place] = table
        described = catalog.describe_all(session, list(tables.values()))
        links = catalog.references(session, tables.values()) + named_references(session, list(described))
        by_child = _by_child(links)
        steps = []
        for place, table in tables.items():
            live = described[table.oid]
            own = _Holder(place, {column.name: column.name for column in live.columns})
            self.holders[table.oid].append(own)
            # If a transaction only deleted rows, a key of one column notices that its number was taken.
            has_new_rows = _has_rows(rows_file(changes.folder, place, "new"))
            if changes.tables[place].is_compared or is_set or has_new_rows or len(live.key) > 1:
                self.exposed.add(table.oid)
            steps += [(link, own) for link in by_child[table.oid]]
        while steps:
            steps = self._add_parents(session, steps)

    def _add_parents(self, session: Session, steps: list[_Step]) -> list[_Step]:
        """Add parents. Return the steps to the tables whose key they share, as a profile does its user's."""
        added = []
        for link, child in steps:
            pairs = zip(link.child.columns, link.parent.columns, strict=True)
            columns = {other: child.columns.get(own, "") for own, other in pairs}
            holder = _Holder(child.place, columns, is_child=True)
            oid = link.parent.root
            identity = oid, child.place, frozenset(columns.items())
            if identity not in self._seen:
                self._seen.add(identity)
                self.holders[oid].append(holder)
                self.exposed.add(oid)
                added.append((oid, holder))
        parents = queries.tables_by_oid(session, {oid for oid, _ in added})
        by_child = _by_child(key_references(session, parents))
        further = []
        for oid, holder in added:
            further += [(link, holder) for link in by_child[oid]]
        return further

    def numbers(self, oid: int, key: SequenceColumn, part: Part) -> Iterator[tuple[int, int]]:
        """Yield the values of a table's column in all changed tables, each after the number of its line."""
        for holder in self.holders[oid]:
            yield from self._numbers(holder.place, holder.columns.get(key.name), key, part)

    def parents(self, oid: int, key: SequenceColumn) -> Iterator[int]:
        """Yield the values of a table's column to which deleted rows refer."""
        for holder in self.holders[oid]:
            name = holder.columns.get(key.name)
            if holder.is_child:
                updated = {line for line, _ in self._numbers(holder.place, name, key, "new")}
                for line, number in self._numbers(holder.place, name, key, "old"):
                    if line not in updated:
                        yield number

    def lacks_column(self, oid: int, key: SequenceColumn) -> bool:
        """Return whether old rows refer to a table, but do not show by which key, as after a rename."""
        for holder in self.holders[oid]:
            changed = self.changes.tables[holder.place]
            names = [column.name for column in changed.columns]
            if changed.whole_rows and holder.columns.get(key.name) not in names:
                return True
        return False

    def deleted_among(self, oid: int, key: SequenceColumn, numbers: set[int]) -> set[int]:
        """Return those values of a table's key that the transactions deleted, and did not insert again."""
        place = self._places.get(oid)
        if place is None:
            return set()
        old = numbers.intersection(one for _, one in self._numbers(place, key.name, key, "old"))
        return old.difference(one for _, one in self._numbers(place, key.name, key, "new"))

    def _numbers(
        self, place: int, name: str | None, key: SequenceColumn, part: Part
    ) -> Iterator[tuple[int, int]]:
        path = rows_file(self.changes.folder, place, part)
        names = [column.name for column in self.changes.tables[place].columns]
        if name not in names or not _has_rows(path):
            return
        field = names.index(name) + 1
        pattern = INTEGER if key.is_plain else LAST_NUMBER
        with path.open("rb") as lines:
            for line in lines:
                values = line.removesuffix(b"\n").split(b"\t")
                if match := pattern.search(values[field]):
                    yield int(values[0]), int(match[1])


def _by_child(links: list[Reference]) -> dict[int, list[Reference]]:
    found = defaultdict(list)
    for link in links:
        found[link.child.root].append(link)
    return found


def _has_rows(path: Path) -> bool:
    return exists(path) and path.stat().st_size > 0
