"""Estimating the rows that a table had when it was dropped or truncated, which the WAL does not say."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from pgbr.postgres.wal.catalog import Catalog


class _Count(NamedTuple):
    file: int
    rows: int
    growth: int


class RowCounts:
    """The statistics of one database's tables, as a receiver last read them."""

    def __init__(self) -> None:
        self._present: dict[int, _Count] = {}
        self._former: dict[int, _Count] = {}  # of a file that is gone, but whose WAL may not be indexed yet

    def learn(self, catalog: Catalog, *, is_whole: bool) -> None:
        if is_whole:
            self._former = {
                oid: self._present.pop(oid) for oid in self._present.keys() - catalog.tables.keys()
            }
        for oid in catalog.sizes.keys() & catalog.tables.keys():
            size = catalog.sizes[oid]
            now = _Count(catalog.tables[oid].file, size.live or int(size.planned), catalog.growth[oid])
            then = self._present.get(oid)
            if then and then.file != now.file:
                added_before = max(now.growth - then.growth - size.live, 0)
                self._former[oid] = then._replace(rows=max(then.rows, 0) + added_before)
            self._present[oid] = now

    def lost_by(self, oid: int, removed_files: Collection[int], *, is_dropped: bool) -> int | None:
        """Return None if the statistics did not know."""
        for count in (self._former.get(oid), self._present.get(oid)):
            if count and count.file in removed_files and count.rows >= 0:
                return count.rows
        last = self._present.get(oid)  # A migration may have rewritten the table on its way to the drop.
        return last.rows if is_dropped and last and last.rows >= 0 else None
