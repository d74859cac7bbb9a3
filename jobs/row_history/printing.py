"""Turning the collected changes into text."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from jobs.pitr.transactions.summary import TransactionId
from jobs.repair.decoding.catalog import Table
from jobs.repair.decoding.decoder import Codec
from jobs.row_history.layouts import Row
from jobs.row_history.matches import Change, Commit, Matches
from jobs.row_history.result import Entry, RowChange, Values


class Printer:
    def __init__(self, table: Table) -> None:
        self._names = list(table.columns)
        self._key = table.key or self._names  # Only its values tell which row of a table without a key it is.
        self._texts: dict[Codec, dict[bytes, str]] = {}

    def entries(self, found: Sequence[tuple[Commit, Matches]]) -> list[Entry]:
        """Return the transactions in reverse order."""
        self._decode(change for _, matches in found for change, _ in matches.kept)
        entries = []
        for commit, matches in reversed(found):
            changes = [self._print(change) for change, _ in matches.kept]
            entries.append(
                Entry(str(TransactionId(*commit.id)), commit.time, matches.counts, changes, commit.by_pgbr)
            )
        return entries

    def _decode(self, changes: Iterable[Change]) -> None:
        wanted: dict[Codec, set[bytes]] = defaultdict(set)
        for change in changes:
            for row in filter(None, (change.old, change.new)):
                for name in {*self._key, *self._changed_columns(change)}:
                    codec, datum = row.layout.fields[name].codec, change.datum(row, name)
                    if codec and isinstance(datum, bytes):
                        wanted[codec].add(datum)
        self._texts = {codec: codec.texts(list(datums)) for codec, datums in wanted.items()}

    def _changed_columns(self, change: Change) -> list[str]:
        existing = self._names
        if change.new:  # It has every column that existed when it was written.
            existing = list(filter(change.new.has, existing))
        elif change.old:
            existing = list(filter(change.old.is_certain, existing))
        return [name for name in existing if change.differs(name) is not False]

    def _print(self, change: Change) -> RowChange:
        names = self._changed_columns(change)
        old, new = self._values(change, change.old, names), self._values(change, change.new, names)
        read = set(names).intersection(*(side for side in (old, new) if side is not None))
        key = self._values(change, change.old or change.new, self._key) or {}
        return RowChange(change.kind, key, old, new, [name for name in names if name not in read])

    def _values(self, change: Change, row: Row | None, names: list[str]) -> Values | None:
        if row is None:
            return None
        values: Values = {}
        for name in names:
            codec, datum = row.layout.fields[name].codec, change.datum(row, name)
            if datum is None:
                values[name] = None
            elif codec and isinstance(datum, bytes) and datum in self._texts[codec]:
                values[name] = self._texts[codec][datum]
        return values
