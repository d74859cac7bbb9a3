"""Which transaction last deleted a row of each table, according to the WAL."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple


class Delete(NamedTuple):
    lsn: int
    xid: int


@dataclass
class Deletes:
    """The last deletes by file. Those of a transaction that has not ended count, because it may commit."""

    _open: dict[int, dict[int, int]] = field(default_factory=lambda: defaultdict(dict))  # LSNs by ID and file
    _last: dict[int, Delete] = field(default_factory=dict)

    def is_open(self, xid: int) -> bool:
        return xid in self._open

    def add(self, xid: int, file: int, lsn: int) -> None:
        self._open[xid][file] = lsn

    def discard(self, xids: Iterable[int]) -> None:
        for xid in xids:
            self._open.pop(xid, None)

    def keep(self, xids: Iterable[int]) -> None:
        for xid in xids:
            for file, lsn in self._open.pop(xid, {}).items():
                delete = Delete(lsn, xid)
                self._last[file] = max(delete, self._last.get(file, delete))

    def deleters(self) -> dict[int, int]:
        """Return the transaction's ID by file, once the WAL has been read."""
        self.keep(list(self._open))
        return {file: delete.xid for file, delete in self._last.items()}
