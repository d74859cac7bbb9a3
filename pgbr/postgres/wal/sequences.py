"""Finding the positions to which sequences were set, from the records of a `Walker`.

CREATE SEQUENCE, RESTART, setval() and every 33rd nextval() all log the sequence's one row, and nothing says
which it was. But only nextval() is certain to move it forward.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime

from pgbr.postgres.wal import control_records as control
from pgbr.postgres.wal.walker import Batch, parsing

SEQUENCE = 0x0F00  # a kind of `pgbr.postgres.wal.walker.Header`
ROW = struct.Struct("=q8x?")  # The record ends with last_value, log_cnt and is_called.
LOGGED_AHEAD = 32  # nextval() logs a position that is this many numbers beyond its cache.


@dataclass
class Start:
    """A position from which a sequence went on. `following` is the value of its next record, if any.

    `next_commit_at` is the time of the first commit that may have used it, unless that preceded the search.
    The first record of a file `may_be_nextval`, because there is no earlier one to compare it with.
    """

    value: int
    is_called: bool
    following: int | None = None
    next_commit_at: datetime | None = None
    may_be_nextval: bool = False


def starts_since(batches: Iterable[Batch], since: datetime, major: int) -> dict[int, list[Start]]:
    """Return by file the first known position from a time on, and each later one that may have been set.

    Like a recovery, this counts the time as reached at the first commit after it. What the transactions that
    were open then had set back counts too.
    """
    positions = _Positions()
    for batch in batches:
        with parsing(batch):
            for _, offset, length, xid, kind, file in batch.records:
                if kind == SEQUENCE:
                    positions.add(file, xid, Start(*ROW.unpack_from(batch.data, offset + length - ROW.size)))
                elif kind in control.ENDINGS and (positions.undated or not positions.is_reached):
                    ending = control.read_ending(batch.data[offset : offset + length], xid, kind, major)
                    if kind in control.COMMITS and ending.time > since:
                        positions.commit(ending.time)
                    elif not positions.is_reached:
                        positions.forget(ending.xids, is_commit=kind in control.COMMITS)
    return positions.starts


class _Positions:
    def __init__(self) -> None:
        self.starts: dict[int, list[Start]] = {}
        self.is_reached = False
        self.undated: list[Start] = []
        self._latest: dict[int, Start] = {}
        self._set_back: dict[int, list[tuple[int, Start]]] = {}  # by open transaction, with their files

    def add(self, file: int, xid: int, position: Start) -> None:
        previous = self._latest.get(file)
        self._latest[file] = position
        self.undated.append(position)
        is_set_back = not position.is_called
        if previous:
            previous.following = position.value
            is_set_back |= position.value <= previous.value
        if not (self.is_reached and previous):
            self.starts[file] = [position]
        elif is_set_back or not previous.is_called:
            self.starts[file].append(position)
        if (is_set_back or not previous) and xid and not self.is_reached:
            step = position if is_set_back else replace(position, may_be_nextval=True)
            self._set_back.setdefault(xid, []).append((file, step))

    def forget(self, xids: list[int], *, is_commit: bool) -> None:
        for xid in xids:
            self._set_back.pop(xid, None)
        if is_commit:
            self.undated.clear()

    def commit(self, time: datetime) -> None:
        self.is_reached = True
        for steps in self._set_back.values():
            for file, position in steps:
                self.starts[file].append(position)
                self.undated.append(position)
        self._set_back.clear()
        for position in self.undated:
            position.next_commit_at = time
        self.undated.clear()
