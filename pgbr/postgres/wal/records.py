"""The binary layout of WAL: where a record ends, and the parts that it consists of.

The structures are those of xlogrecord.h and bufpage.h, in PostgreSQL 14 to 19.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from pgbr.postgres.wal.lsn import segment_name
from pgbr.postgres.wal.page_images import compression_of, decompress_image
from pgbr.postgres.wal.rows import OMITTED_BYTES, data_of

PAGE_BYTES = 8192
PAGE_HEADER_BYTES = 24
SEGMENT_HEADER_BYTES = 40
RECORD_HEADER = struct.Struct("=IIQ")  # total length, transaction, previous record
RECORD_HEADER_BYTES = 24
ALIGNMENT = 8
# Segments of all timelines are presented to pg_waldump as this one, because it cannot follow a switch.
TIMELINE = 1

HAS_IMAGE, SAME_RELATION = 0x10, 0x80
FORK = 0x0F  # It is 0 for a table's or an index's own pages.
# A record with neither flag in its first block has no image of a table's page, which is not always first.
MAY_HAVE_IMAGE = HAS_IMAGE | FORK
HAS_HOLE = 0x01
# The sizes of the headers that follow the block references: transaction, origin, long and short data.
TRAILING_HEADERS = {252: 5, 253: 3, 254: 5, 255: 2}
FIRST_DATA_HEADER = 254
BLOCK_HEADER = struct.Struct("=xBH")  # flags, length of the data
IMAGE_HEADER = struct.Struct("=HxxB")  # length, flags
NUMBER = struct.Struct("=I")
RELATION_BYTES = 12
# The headers of a record with one block: its ID, flags, length of data and page, and the main data's header.
ONE_BLOCK = struct.Struct("=24xBBH12xIBB")
# What follows the first block's page if there is a second block of the same file, in the same form.
SECOND_BLOCK = struct.Struct("=44xBBHIBB")
SHORT_DATA = 255
ITEMS_AT, ITEM_IS_NORMAL = 24, 1  # in a page

# The page's number, the flags, the image, its compression, and the data. The image and the data may be empty.
Block = tuple[int, int, bytes, int, bytes]

# The LSN, the start in `Batch.data`, the length, the transaction, the kind and the file. The kind is 256
# times the resource manager plus the record's "info". The file means nothing in a record without blocks.
# This is a plain tuple, because there are millions.
Header = tuple[int, int, int, int, int, int]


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
        blocks, _ = split_record(record, major)
        _, _, image, compression, data = blocks[0]
        if data:
            return data if in_place else data_of(data)
        return data_of(row_in_image(decompress_image(image, compression, PAGE_BYTES), offset))
    except struct.error, LookupError, ValueError:
        return None


def split_record(record: bytes, major: int) -> tuple[list[Block], bytes]:
    """Return a record's blocks and its main data. Raise `struct.error` or `ValueError` if it is malformed."""
    if len(record) >= ONE_BLOCK.size:  # Most records have one or two blocks and no image, and need no loop.
        block_id, flags, data_bytes, number, tag, main_bytes = ONE_BLOCK.unpack_from(record)
        is_plain = not (block_id or flags & HAS_IMAGE)
        main_at = ONE_BLOCK.size + data_bytes
        if is_plain and tag == SHORT_DATA and main_at + main_bytes == len(record):
            return [(number, flags, b"", 0, record[ONE_BLOCK.size : main_at])], record[main_at:]
        if is_plain and tag == 1:  # An update's old page has no data.
            _, other_flags, other_bytes, other, tag, main_bytes = SECOND_BLOCK.unpack_from(record)
            main_at = SECOND_BLOCK.size + data_bytes
            is_plain = other_flags == SAME_RELATION and not other_bytes and tag == SHORT_DATA
            if is_plain and main_at + main_bytes == len(record):
                first = number, flags, b"", 0, record[SECOND_BLOCK.size : main_at]
                return [first, (other, other_flags, b"", 0, b"")], record[main_at:]
    position, payload_at, headers = RECORD_HEADER_BYTES, len(record), []
    while position < payload_at:
        if (tag := record[position]) in TRAILING_HEADERS:
            position += TRAILING_HEADERS[tag]
            if tag >= FIRST_DATA_HEADER:
                break
            continue
        flags, data_bytes = BLOCK_HEADER.unpack_from(record, position)
        position += 4
        image_bytes = compression = 0
        if flags & HAS_IMAGE:
            image_bytes, info = IMAGE_HEADER.unpack_from(record, position)
            compression = compression_of(info, major)
            position += image_header_bytes(info, major)
        if not flags & SAME_RELATION:
            position += RELATION_BYTES
        (number,) = NUMBER.unpack_from(record, position)
        position += 4
        payload_at -= image_bytes + data_bytes
        headers.append((number, flags, image_bytes, compression, data_bytes))
    if position > payload_at:
        raise ValueError("the blocks end after their record")
    blocks = []
    for number, flags, image_bytes, compression, data_bytes in headers:
        image_at, data_at = position, position + image_bytes
        position = data_at + data_bytes
        blocks.append((number, flags, record[image_at:data_at], compression, record[data_at:position]))
    return blocks, record[position:]


def image_header_bytes(info: int, major: int) -> int:
    return 7 if info & HAS_HOLE and compression_of(info, major) else 5


def row_in_image(image: bytes, number: int) -> bytes:
    """Return a row of a page whose free space, which precedes all rows, may have been left out."""
    (item,) = NUMBER.unpack_from(image, ITEMS_AT + 4 * (number - 1))
    start = (item & 0x7FFF) - (PAGE_BYTES - len(image))
    if item >> 15 & 3 != ITEM_IS_NORMAL or start < ITEMS_AT:
        raise ValueError("the page has no such row")
    return image[start + OMITTED_BYTES : start + (item >> 17)]


def oid_and_name(row: bytes) -> tuple[int, str]:
    """Return the first two columns of a row of pg_class, pg_namespace or pg_database."""
    oid, name = struct.unpack_from("=I64s", row)
    return oid, name.partition(b"\0")[0].decode(errors="backslashreplace")
