"""The writes that the WAL records after the reverted transactions."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field


@dataclass
class LaterWrites:
    """Only what the stored WAL proves is listed, so nothing follows from a missing entry.

    `updated` and `deleted` have the numbers of inserted rows that other transactions then changed. Identical
    rows count as one. `open_xids` are older than the first reverted transaction, but committed after it.
    """

    updated: set[int] = field(default_factory=set)
    deleted: set[int] = field(default_factory=set)
    open_xids: set[int] = field(default_factory=set)


# Reads the WAL, which can take minutes. It follows the rows of the tables with the given filenodes.
LaterReader = Callable[[Collection[int]], LaterWrites]


def without_wal(_filenodes: Collection[int]) -> LaterWrites:
    return LaterWrites()
