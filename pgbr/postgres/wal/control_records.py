"""The WAL records that end transactions, and those that say which were running (PostgreSQL 14 to 19).

Call the functions inside `pgbr.postgres.wal.walker.parsing`.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from pgbr.postgres.wal.records import SHORT_DATA, split_record
from pgbr.postgres.wal.replication import EPOCH
from pgbr.postgres.wal.walker import Batch, file_key

# The kinds of `pgbr.postgres.wal.records.Header`.
SHUTDOWN_CHECKPOINT, ONLINE_CHECKPOINT = 0x0000, 0x0010
CHECKPOINTS = (SHUTDOWN_CHECKPOINT, ONLINE_CHECKPOINT)
PROMOTION = 0x0090  # END_OF_RECOVERY
LOCK, RUNNING = 0x0800, 0x0810
HAS_DETAILS = 0x80
COMMITS = frozenset({0x0100, 0x0180, 0x01B0})  # The last is COMMIT PREPARED.
ENDINGS = COMMITS | {0x0120, 0x01A0, 0x01C0}

# The details of an ending, in the order in which they follow each other.
DATABASE, SAVEPOINTS, FILES, STATISTICS, INVALIDATIONS, PREPARED = 0x01, 0x02, 0x04, 0x100, 0x08, 0x10
RELATION_CACHE = -2  # a kind of invalidation
NUMBER, TIME = struct.Struct("=I"), struct.Struct("=q")
MICROSECOND = timedelta(microseconds=1)
ONLY_DATABASE = NUMBER.pack(DATABASE)  # With wal_level=logical, every commit has this detail.


@dataclass(slots=True)
class Ending:
    """A commit or a rollback. `xids` has the transaction's ID, and then those of the savepoints that it kept.

    `invalidated` has the OIDs of the relations whose definition changed. Most endings do not name their
    database, and then `database_oid` is 0.
    """

    xids: list[int]
    time: datetime
    removed_files: list[int]
    invalidated: set[int]
    database_oid: int = 0


class Checkpoint(NamedTuple):
    """No transaction from `next_xid` on wrote before `redo`."""

    redo: int
    next_xid: int


class Running(NamedTuple):
    next_xid: int
    oldest_xid: int


def read_ending(record: bytes, xid: int, kind: int, major: int) -> Ending:
    if not kind & HAS_DETAILS:  # Its time is all its data.
        return Ending([xid], time_of(*TIME.unpack_from(record, -TIME.size)), [], set())
    _, main = split_record(record, major)
    time = time_of(*TIME.unpack_from(main))
    (details,) = NUMBER.unpack_from(main, 8)
    position = 20 if details & DATABASE else 12
    widths = {SAVEPOINTS: 4, FILES: 12, STATISTICS: 16 if major >= 18 else 12, INVALIDATIONS: 16}
    lists = dict.fromkeys(widths, b"")
    for detail, width in widths.items():
        if details & detail:
            (count,) = NUMBER.unpack_from(main, position)
            start, position = position + 4, position + 4 + count * width
            lists[detail] = main[start:position]
    if position > len(main):
        raise ValueError("a list ends after its record")
    if details & PREPARED:
        (xid,) = NUMBER.unpack_from(main, position)
    return Ending(
        [xid, *memoryview(lists[SAVEPOINTS]).cast("I")],
        time,
        [file_key(*file) for file in struct.iter_unpack("=4xII", lists[FILES])],
        {
            oid
            for cache, oid in struct.iter_unpack("=b7xI4x", lists[INVALIDATIONS])
            if cache == RELATION_CACHE
        },
        NUMBER.unpack_from(main, 12)[0] if details & DATABASE else 0,
    )


def is_plain(data: bytes, start: int, kind: int) -> bool:
    """Return quickly whether the ending at `start` of a batch's data concerns nothing but its own ID."""
    return not kind & HAS_DETAILS or (
        data[start + 24] == SHORT_DATA and data.startswith(ONLY_DATABASE, start + 34)
    )


def plain_endings(batch: Batch) -> dict[int, int]:
    """Return quickly the IDs of most of a batch's plain endings, each with its time for `time_of`."""
    data = batch.data
    times = {}
    for _, start, _, xid, kind, _ in batch.records:
        if kind in ENDINGS and data[start + 24] == SHORT_DATA and is_plain(data, start, kind):
            (times[xid],) = TIME.unpack_from(data, start + 26)
    return times


def time_of(microseconds: int) -> datetime:
    return EPOCH + MICROSECOND * microseconds


def read_checkpoint(record: bytes, major: int) -> Checkpoint:
    _, main = split_record(record, major)
    return Checkpoint._make(struct.unpack_from("=Q24xI" if major >= 19 else "=Q16xI", main))


def read_running(record: bytes, major: int) -> Running:
    _, main = split_record(record, major)
    return Running._make(struct.unpack_from("=12xII", main))


def read_lock(record: bytes, major: int) -> int:
    """Return the OID of the relation that a transaction locked exclusively."""
    _, main = split_record(record, major)
    return int(NUMBER.unpack_from(main, 12)[0])
