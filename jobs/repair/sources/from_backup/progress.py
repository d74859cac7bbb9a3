"""The progress of a comparison with a dump, by the bytes of rows that it has read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jobs.repair.selections.compared_table import ComparedTable
from jobs.restore.loader import ArchiveLoader
from pgbr.postgres.dump.progress import MAX_SHARE


class ComparisonProgress:
    """A `ProgressSource`. `sizes` has each table's estimated bytes by OID.

    Reading a table again adds to the work. The share then slows down, but never goes back.
    """

    def __init__(self, loader: ArchiveLoader, sizes: Mapping[int, int]) -> None:
        self.log_tail = loader.log_tail
        self._loader = loader
        self._sizes = sizes
        self._unread = dict(sizes)
        self._table = ""
        self._read = 0
        self._expected = 0
        self._share = 0.0

    def start(self, table: ComparedTable) -> None:
        oid = table.live.table.oid
        self._unread.pop(oid, None)
        self._table = table.live.name
        self._read = 0
        self._expected = self._sizes[oid]

    def advance(self, size: int) -> None:
        self._loader.meter.add(size)
        self._read += size
        # The estimate can be too low, so some more rows are always expected.
        rest_of_table = max(self._expected - self._read, self._read // 4, 1)
        remaining = rest_of_table + sum(self._unread.values())
        self._share += (MAX_SHARE - self._share) * size / (size + remaining)

    def snapshot(self) -> dict[str, Any]:
        return self._loader.snapshot() | {
            "share": round(self._share, 4),
            "share_unknown": False,
            "table": self._table,
        }
