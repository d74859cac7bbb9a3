"""Finding the positions to which sequences were set, from the records of a `Walker`.

CREATE SEQUENCE, RESTART, setval() and every 33rd nextval() all log the sequence's one row, and nothing says
which it was. But only nextval() is certain to move it forward.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple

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
    `was_open` says that its transaction was still open at the time `since` of `starts_since`.
    `highest_before` is the highest value of the file's earlier records, if any were read.
    """

    value: int
    is_called: bool
    following: int | None = None
    next_commit_at: datetime | None = None
    may_be_nextval: bool = False
    was_open: bool = False
    highest_before: int | None = None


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


class _Step(NamedTuple):
    """A record with which an open transaction may have set a sequence back."""

    file: int
    position: Start
    may_be_nextval: bool


class _Positions:
    def __init__(self) -> None:
        self.starts: dict[int, list[Start]] = {}
        self.is_reached = False
        self.undated: list[Start] = []
        self._latest: dict[int, Start] = {}
        self._set_back: dict[int, list[_Step]] = {}  # by open transaction
        self._without_xid: dict[int, _Step] = {}  # by file

    def add(self, file: int, xid: int, position: Start) -> None:
        previous = self._latest.get(file)
        self._latest[file] = position
        self.undated.append(position)
        is_set_back = not position.is_called
        if previous:
            previous.following = position.value
            position.highest_before = max(previous.value, previous.highest_before or previous.value)
            is_set_back |= position.value <= previous.value
        if not (self.is_reached and previous):
            self.starts[file] = [position]
        elif is_set_back or not previous.is_called:
            self.starts[file].append(position)
        if not self.is_reached:
            is_step = is_set_back or not previous
            self._assign(file, xid, _Step(file, position, not is_set_back) if is_step else None)

    def _assign(self, file: int, xid: int, step: _Step | None) -> None:
        """In a savepoint that has not written yet, a record has no XID. It then gets that of the next one."""
        earlier = self._without_xid.pop(file, None)
        if xid and (steps := [one for one in (earlier, step) if one]):
            self._set_back.setdefault(xid, []).extend(steps)
        elif step:
            self._without_xid[file] = step

    def forget(self, xids: list[int], *, is_commit: bool) -> None:
        for xid in xids:
            self._set_back.pop(xid, None)
        if is_commit:
            self.undated.clear()

    def commit(self, time: datetime) -> None:
        self.is_reached = True
        for steps in self._set_back.values():
            for file, logged, may_be_nextval in steps:
                position = replace(logged, may_be_nextval=True) if may_be_nextval else logged
                position.was_open = True
                self.starts[file].append(position)
                self.undated.append(position)
        self._set_back.clear()
        for position in self.undated:
            position.next_commit_at = time
        self.undated.clear()
