"""Finding the positions to which sequences were set, from the records of a `Walker`.

CREATE SEQUENCE, RESTART, setval() and every 33rd nextval() all log the sequence's one row, and nothing says
which it was. But only nextval() is certain to move it forward.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from pgbr.postgres.wal import control_records as control
from pgbr.postgres.wal.walker import Batch, parsing

SEQUENCE = 0x0F00  # a kind of `pgbr.postgres.wal.records.Header`
ROW = struct.Struct("=q8x?")  # The record ends with last_value, log_cnt and is_called.
LOGGED_AHEAD = 32  # nextval() logs a position that is this many numbers beyond its cache.


@dataclass
class Start:
    """A position from which a sequence went on. Its next record, if any, has the value `following`.

    `next_commit_at` is the time of the first commit that may have used it, unless that preceded the search.
    It `may_be_set` unless it is known to be above the file's previous record, and that was in use. It
    `was_set` if the previous record shows that nextval() cannot have written it.
    `was_open` says that its transaction was still open at the time `since` of `starts_since`.
    `highest_before` is the highest value of the file's earlier records, if any were read.
    """

    value: int
    is_called: bool
    following: int | None = None
    following_lsn: int | None = None
    next_commit_at: datetime | None = None
    may_be_set: bool = True
    was_set: bool = False
    was_open: bool = False
    highest_before: int | None = None

    @property
    def last_issued(self) -> int:
        return self.value if self.is_called else self.value - 1


def starts_since(batches: Iterable[Batch], since: datetime, major: int) -> dict[int, list[Start]]:
    """Return by file the first known position from a time on, and each later one that may have been set.

    Like a recovery, this counts the time as reached at the first commit after it. What the transactions that
    were open then had set back counts too.
    """
    positions = _Positions()
    for batch in batches:
        with parsing(batch):
            for lsn, offset, length, xid, kind, file in batch.records:
                if kind == SEQUENCE:
                    position = Start(*ROW.unpack_from(batch.data, offset + length - ROW.size))
                    positions.add(file, xid, lsn, position)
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
        self._set_back: dict[int, list[tuple[int, Start]]] = {}  # by open transaction, each with its file
        self._without_xid: dict[int, Start] = {}  # by file

    def add(self, file: int, xid: int, lsn: int, position: Start) -> None:
        previous = self._latest.get(file)
        self._latest[file] = position
        self.undated.append(position)
        if previous:
            previous.following = position.value
            previous.following_lsn = lsn
            position.highest_before = max(previous.value, previous.highest_before or previous.value)
            position.was_set = not position.is_called or position.value <= previous.value
            position.may_be_set = position.was_set or not previous.is_called
        if not (self.is_reached and previous):
            self.starts[file] = [position]
        elif position.may_be_set:
            self.starts[file].append(position)
        if not self.is_reached:
            self._assign(file, xid, position)

    def _assign(self, file: int, xid: int, position: Start) -> None:
        """In a savepoint that has not written yet, a record has no XID. It then gets that of the next one."""
        earlier = self._without_xid.pop(file, None)
        if xid:
            found = [(file, one) for one in (earlier, position) if one and one.may_be_set]
            self._set_back.setdefault(xid, []).extend(found)
        elif position.may_be_set:
            self._without_xid[file] = position

    def forget(self, xids: list[int], *, is_commit: bool) -> None:
        for xid in xids:
            self._set_back.pop(xid, None)
        if is_commit:
            self.undated.clear()

    def commit(self, time: datetime) -> None:
        self.is_reached = True
        for found in self._set_back.values():
            for file, position in found:
                position.was_open = True
                self.starts[file].append(position)
                self.undated.append(position)
        self._set_back.clear()
        for position in self.undated:
            position.next_commit_at = time
        self.undated.clear()
