"""The binary layout of WAL, for the little that pg_waldump does not print: record ends and catalog rows.

The structures are those of xlogrecord.h and bufpage.h, which are the same in PostgreSQL 14 to 18.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from pathlib import Path

from jobs.pgtools.wal.lsn import segment_name

PAGE_BYTES = 8192
PAGE_HEADER_BYTES = 24
SEGMENT_HEADER_BYTES = 40
RECORD_HEADER = struct.Struct("=IIQ")  # total length, transaction, previous record
RECORD_HEADER_BYTES = 24
ALIGNMENT = 8
# Segments of all timelines are presented to pg_waldump as this one, because it cannot follow a switch.
TIMELINE = 1

HAS_IMAGE, HAS_DATA = 0x10, 0x20
# The sizes of the headers that may follow a block reference: transaction, origin, long and short data.
TRAILING_HEADERS = {252: 5, 253: 3, 254: 5, 255: 2}
HEAP_PAGE_VERSION = PAGE_BYTES | 4
ROW_HEADER_BYTES = 23


@dataclass(frozen=True)
class Segments:
    """A directory of segments that are all named after `TIMELINE`."""

    folder: Path
    segment_bytes: int

    def path(self, lsn: int) -> Path:
        return self.folder / segment_name(TIMELINE, lsn, self.segment_bytes)

    def record_end(self, lsn: int, length: int) -> int:
        """Return the position after the record at `lsn`, including page headers and padding."""
        start, size = self._pieces(lsn, length)[-1]
        return start + size + -size % ALIGNMENT

    def read(self, lsn: int, length: int) -> bytes:
        """Return `length` bytes of the record at `lsn` without page headers, or fewer if WAL is missing."""
        content = b""
        for start, size in self._pieces(lsn, length):
            try:
                with self.path(start).open("rb", buffering=0) as file:
                    file.seek(start % self.segment_bytes)
                    content += file.read(size)
            except FileNotFoundError:
                break
        return content

    def _pieces(self, lsn: int, length: int) -> list[tuple[int, int]]:
        pieces = []
        while length > 0:
            if lsn % PAGE_BYTES == 0:
                lsn += PAGE_HEADER_BYTES if lsn % self.segment_bytes else SEGMENT_HEADER_BYTES
            size = min(length, PAGE_BYTES - lsn % PAGE_BYTES)
            pieces.append((lsn, size))
            lsn, length = lsn + size, length - size
        return pieces


def written_row(record: bytes, offset: int, *, in_place: bool) -> bytes | None:
    """Return the column data of the row that a Heap INSERT or INPLACE record wrote at `offset` of its page.

    Return None if the row is inside a page image that `wal_compression` has compressed.
    """
    try:
        flags, data_bytes = struct.unpack_from("=xBH", record, RECORD_HEADER_BYTES)
        image_bytes, hole = struct.unpack_from("=HH", record, 28) if flags & HAS_IMAGE else (0, 0)
        position = 28 + (5 if flags & HAS_IMAGE else 0) + 16  # 16 bytes identify the page
        while record[position] in (252, 253):
            position += TRAILING_HEADERS[record[position]]
        position += TRAILING_HEADERS[record[position]]
        if flags & HAS_DATA and not flags & HAS_IMAGE:
            data = record[position : position + data_bytes]
            return data if in_place else data[5 + data[4] - ROW_HEADER_BYTES :]
        return _row_in_image(record[position : position + image_bytes], hole, offset)
    except (struct.error, LookupError):
        return None


def _row_in_image(image: bytes, hole: int, offset: int) -> bytes | None:
    lower, upper, _, version = struct.unpack_from("=4H", image, 12)
    if version != HEAP_PAGE_VERSION or len(image) != PAGE_BYTES - (upper - lower):
        return None
    page = image[:hole] + bytes(upper - lower) + image[hole:]
    (pointer,) = struct.unpack_from("=I", page, 20 + 4 * offset)
    row = page[pointer & 0x7FFF :][: pointer >> 17]
    return row[row[ROW_HEADER_BYTES - 1] :]


def oid_and_name(row: bytes) -> tuple[int, str]:
    """Return the first two columns of a row of pg_class, pg_namespace or pg_database."""
    oid, name = struct.unpack_from("=I64s", row)
    return oid, name.partition(b"\0")[0].decode(errors="backslashreplace")
