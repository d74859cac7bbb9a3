"""The binary layout of WAL, for the little that pg_waldump does not print: record ends and catalog rows.

The structures are those of xlogrecord.h and bufpage.h, in PostgreSQL 14 to 19.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from pgbr.postgres.wal.lsn import segment_name
from pgbr.postgres.wal.page_images import compression_of, decompress_image

PAGE_BYTES = 8192
PAGE_HEADER_BYTES = 24
SEGMENT_HEADER_BYTES = 40
RECORD_HEADER = struct.Struct("=IIQ")  # total length, transaction, previous record
RECORD_HEADER_BYTES = 24
ALIGNMENT = 8
# Segments of all timelines are presented to pg_waldump as this one, because it cannot follow a switch.
TIMELINE = 1

HAS_IMAGE, SAME_RELATION = 0x10, 0x80
HAS_HOLE = 0x01
# The sizes of the headers that follow the block references: transaction, origin, long and short data.
TRAILING_HEADERS = {252: 5, 253: 3, 254: 5, 255: 2}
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
        return b"".join(self._read_pages(lsn, length))

    def line_breaks(self, lsn: int, length: int, offset: int) -> int:
        """Count the line breaks of the string at `offset` of a record's data. The record has no blocks."""
        header, position = self.read(lsn, min(length, PAGE_BYTES)), RECORD_HEADER_BYTES
        while header[position] in (252, 253):
            position += TRAILING_HEADERS[header[position]]
        skip, count = position + TRAILING_HEADERS[header[position]] + offset, 0
        for page in self._read_pages(lsn, length):
            text, end, _ = page[skip:].partition(b"\0")
            skip, count = max(skip - len(page), 0), count + text.count(b"\n")
            if end:
                break
        return count

    def _read_pages(self, lsn: int, length: int) -> Iterator[bytes]:
        for start, size in self._pieces(lsn, length):
            try:
                with self.path(start).open("rb", buffering=0) as file:
                    file.seek(start % self.segment_bytes)
                    yield file.read(size)
            except FileNotFoundError:
                break

    def _pieces(self, lsn: int, length: int) -> list[tuple[int, int]]:
        pieces = []
        while length > 0:
            if lsn % PAGE_BYTES == 0:
                lsn += PAGE_HEADER_BYTES if lsn % self.segment_bytes else SEGMENT_HEADER_BYTES
            size = min(length, PAGE_BYTES - lsn % PAGE_BYTES)
            pieces.append((lsn, size))
            lsn, length = lsn + size, length - size
        return pieces


def written_row(record: bytes, offset: int, major: int, *, in_place: bool) -> bytes | None:
    """Return the column data of the row that a Heap INSERT or INPLACE record wrote at `offset` of its page.

    Return None if the record is malformed.
    """
    try:
        image, compression, data = _first_block(record, major)
        if data:
            return data if in_place else data[5 + data[4] - ROW_HEADER_BYTES :]
        image = decompress_image(image, compression, PAGE_BYTES)
        (lower,) = struct.unpack_from("=H", image, 12)
        page = image[:lower] + bytes(PAGE_BYTES - len(image)) + image[lower:]  # The free space was left out.
        (pointer,) = struct.unpack_from("=I", page, 20 + 4 * offset)
        row = page[pointer & 0x7FFF :][: pointer >> 17]
        return row[row[ROW_HEADER_BYTES - 1] :]
    except (struct.error, LookupError, ValueError):
        return None


def _first_block(record: bytes, major: int) -> tuple[bytes, int, bytes]:
    """Return the page image of a record's first block, its compression, and its data. Any may be empty."""
    position, blocks = RECORD_HEADER_BYTES, []
    while record[position] not in TRAILING_HEADERS:
        flags, data_bytes = struct.unpack_from("=xBH", record, position)
        position += 4
        image_bytes = compression = 0
        if flags & HAS_IMAGE:
            image_bytes, info = struct.unpack_from("=HxxB", record, position)
            compression = compression_of(info, major)
            position += 7 if compression and info & HAS_HOLE else 5
        position += 4 if flags & SAME_RELATION else 16
        blocks.append((image_bytes, compression, data_bytes))
    while record[position] in (252, 253):
        position += TRAILING_HEADERS[record[position]]
    payload = record[position + TRAILING_HEADERS[record[position]] :]
    image_bytes, compression, data_bytes = blocks[0]
    return payload[:image_bytes], compression, payload[image_bytes:][:data_bytes]


def oid_and_name(row: bytes) -> tuple[int, str]:
    """Return the first two columns of a row of pg_class, pg_namespace or pg_database."""
    oid, name = struct.unpack_from("=I64s", row)
    return oid, name.partition(b"\0")[0].decode(errors="backslashreplace")
