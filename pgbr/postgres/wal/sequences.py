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

SEQUENCE = 0x0F00  # a kind of `pgbr.postgres.wal.walker.Header`
ROW = struct.Struct("=q8x?")  # The record ends with last_value, log_cnt and is_called.
LOGGED_AHEAD = 32  # nextval() logs a position that is this many numbers beyond its cache.


@dataclass
class Start:
    """A position from which a sequence went on. `following` is the value of its next record, if any."""

    value: int
    is_called: bool
    following: int | None = None


def starts_since(batches: Iterable[Batch], since: datetime, major: int) -> dict[int, list[Start]]:
    """Return by file the first known position from a time on, and each later one that may have been set.

    Like a recovery, this counts the time as reached at the first commit after it.
    """
    starts: dict[int, list[Start]] = {}
    latest: dict[int, Start] = {}
    is_reached = False
    for batch in batches:
        with parsing(batch):
            for _, offset, length, xid, kind, file in batch.records:
                if kind == SEQUENCE:
                    position = Start(*ROW.unpack_from(batch.data, offset + length - ROW.size))
                    if is_reached and file in latest:
                        _follow(latest[file], position, starts[file])
                    else:
                        starts[file] = [position]
                    latest[file] = position
                elif not is_reached and kind in control.COMMITS:
                    ending = control.read_ending(batch.data[offset : offset + length], xid, kind, major)
                    is_reached = ending.time > since
    return starts


def _follow(previous: Start, position: Start, starts: list[Start]) -> None:
    previous.following = position.value
    if position.value <= previous.value or not previous.is_called:
        starts.append(position)
