"""Remembering the records that a `Walker` found, for a job that reads the same WAL several times.

Unpacking their headers takes a sixth of the time of finding them again.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import starmap
from typing import IO, NamedTuple

from pgbr.postgres.wal.records import Header

PACKED_HEADER = struct.Struct("=QIIIHQ")


class Walk(NamedTuple):
    """The records that start in a piece of WAL, and the bytes that remain of the last one.

    `stop_lsn` is the first position that has no record, or 0.
    """

    records: list[Header]
    remaining: int | None
    stop_lsn: int


class _Saved(NamedTuple):
    """A walk whose headers are in the file."""

    offset: int
    size: int
    remaining: int | None
    stop_lsn: int


@dataclass
class Walks:
    """The first walks that fit in `free_bytes` of an unbuffered temporary file.

    A key must identify the piece and the walker's state.
    """

    file: IO[bytes] = field(default_factory=io.BytesIO)
    free_bytes: int = 0
    _saved: dict[Hashable, _Saved] = field(default_factory=dict)

    def find(self, key: Hashable) -> Walk | None:
        saved = self._saved.get(key)
        if saved is None:
            return None
        self.file.seek(saved.offset)
        records = list(PACKED_HEADER.iter_unpack(self.file.read(saved.size)))
        return Walk(records, saved.remaining, saved.stop_lsn)

    def offer(self, key: Hashable, walk: Walk) -> None:
        size = len(walk.records) * PACKED_HEADER.size
        if 0 < size <= self.free_bytes:
            self.free_bytes -= size
            offset = self.file.seek(0, io.SEEK_END)
            with suppress(OSError):  # Others may have filled the disk. The records can be found again.
                if self.file.write(b"".join(starmap(PACKED_HEADER.pack, walk.records))) == size:
                    self._saved[key] = _Saved(offset, size, walk.remaining, walk.stop_lsn)

    def read_only(self) -> Walks:
        return replace(self, free_bytes=0)
