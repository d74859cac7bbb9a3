"""The writes that the WAL records after the reverted transactions."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple


@dataclass
class LaterWrites:
    """Only what the stored WAL proves is listed, so nothing follows from a missing entry.

    `updated` and `deleted` have the numbers of inserted rows that other transactions then changed. Identical
    rows count as one. `open_xids` are older than the first reverted transaction, but committed after it.
    `given_up_keys` has the `key_digest` of each text key that a later update replaced with another.
    """

    updated: set[int] = field(default_factory=set)
    deleted: set[int] = field(default_factory=set)
    open_xids: set[int] = field(default_factory=set)
    given_up_keys: set[int] = field(default_factory=set)


class TextKey(NamedTuple):
    """The column at `place` in the rows of a file, whose columns have these lengths and alignments."""

    filenode: int
    place: int
    shapes: list[tuple[int, int]]


# Reads the WAL, which can take minutes. It follows the rows of the filenodes, and edits of the keys.
LaterReader = Callable[[Collection[int], Sequence[TextKey]], LaterWrites]


def without_wal(_filenodes: Collection[int], _keys: Sequence[TextKey]) -> LaterWrites:
    return LaterWrites()


def key_digest(filenode: int, text: bytes) -> int:
    """Return a number for a key. The padding of the type `character` does not count."""
    return int.from_bytes(hashlib.sha256(b"%d %s" % (filenode, text.rstrip(b" "))).digest()[:8])
