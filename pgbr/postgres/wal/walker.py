"""Finding the records in WAL without pg_waldump, whose text is slow to parse and has no row data.

The walker checks each page's address, and that the records' lengths agree with each page's header. It does
not compute the records' checksums: pg_waldump did when they were stored, and the files have their own.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Hashable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from pgbr.postgres.wal.lsn import format_lsn, segment_start
from pgbr.postgres.wal.records import (
    HAS_IMAGE,
    MAY_HAVE_IMAGE,
    PAGE_BYTES,
    PAGE_HEADER_BYTES,
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    Header,
    image_header_bytes,
)
from pgbr.postgres.wal.waldump import UnreadableWal
from pgbr.postgres.wal.walks import Walk, Walks

PAGE_HEADER = struct.Struct("=2xH4xQI")  # flags, address, bytes that remain of the previous record
# The length, transaction and kind of a record, and the flags and file of its first block if it has no image.
HEADER = struct.Struct("=II8xH7xB6xQ")
FILE = struct.Struct("=Q")
FILE_AT, IMAGE_INFO_AT = 32, 32
PADDING = bytes(HEADER.size + FILE.size)  # It lets the header of the shortest record be read like any other.
SWITCH = 0x0040
MAX_RECORD_BYTES = 64 * 2**20
TRANSACTION_MANAGER = 1


class Batch(NamedTuple):
    """Consecutive whole records. `data` has no page headers."""

    data: bytes
    records: list[Header]


# A page's content in a batch's data: the LSN of its start, its start and end, the page's flags, and the bytes
# that remain of the previous record.
_Page = tuple[int, int, int, int, int]


def file_key(database_oid: int, filenode: int) -> int:
    """Return the number that stands for a file in a `Header`, on a little-endian server."""
    return filenode << 32 | database_oid


def split_file_key(key: int) -> tuple[int, int]:
    return key & 0xFFFFFFFF, key >> 32


def damaged(lsn: int, fault: str) -> UnreadableWal:
    return UnreadableWal(f"The stored WAL is damaged near {format_lsn(lsn)}: {fault}. Choose another period.")


@contextmanager
def parsing(batch: Batch) -> Iterator[None]:
    """Raise `UnreadableWal` if the block finds that one of a batch's records is malformed."""
    try:
        yield
    except (struct.error, IndexError, ValueError, OverflowError) as error:
        raise damaged(batch.records[0][0], "a record is malformed") from error


class Walker:
    """Splits consecutive pieces of WAL into records, from the first that starts at or after `start_lsn`.

    It leaves out most records of the `unneeded` kinds, but none that may have the image of a page.
    It uses and adds to the `walks` of earlier walkers, which must not have left out more.
    """

    def __init__(
        self,
        start_lsn: int,
        segment_bytes: int,
        major: int,
        unneeded: Container[int] = (),
        walks: Walks | None = None,
    ) -> None:
        self._unneeded = unneeded
        self._walks = walks or Walks()
        self._start_lsn, self._segment_bytes, self._major = start_lsn, segment_bytes, major
        # After a crash, a page with this flag abandons the record that should have continued on it.
        self._abandons = 0x04 if major >= 19 else 0x08
        self._unfinished, self._unfinished_lsn = b"", 0
        self._remaining: int | None = None  # of the last record. It is unknown at the start.
        self._may_be_padding = True
        self._padding_end = 0

    def read(self, lsn: int, piece: bytes, segment: Hashable = None) -> Batch:
        """Return the records that end in a piece, or raise `UnreadableWal`.

        A piece lies within one segment. It starts with a page, and only the last may end inside one.
        `segment` identifies that segment's content among the `walks`.
        """
        if lsn < self._padding_end:
            return Batch(b"", [])
        data, pages, stop_lsn = self._strip_headers(lsn, piece)
        key = (segment, lsn, len(piece), len(self._unfinished), self._remaining)
        walk = self._walks.find(key)
        if walk is None:
            walk = self._walk(data, pages)
            self._walks.offer(key, walk)
        records = walk.records
        self._remaining = walk.remaining
        stop_lsn = walk.stop_lsn or stop_lsn
        self._keep_unfinished(data, records)
        if records:
            self._may_be_padding = records[-1][4] == SWITCH
        if stop_lsn:
            self._skip_padding(stop_lsn, piece[stop_lsn - lsn :])
        if records and records[0][0] < self._start_lsn:
            records = [header for header in records if header[0] >= self._start_lsn]
        return Batch(data, records)

    def _strip_headers(self, lsn: int, piece: bytes) -> tuple[bytes, list[_Page], int]:
        """Return the content of the pages, their places in it, and the first that is not a page, or 0."""
        view, end, stop_lsn = memoryview(piece), len(self._unfinished), 0
        parts: list[bytes | memoryview] = [self._unfinished]
        pages: list[_Page] = []
        if self._unfinished:
            pages.append((self._unfinished_lsn, 0, end, 0, 0))
            self._remaining = 0
        for offset in range(0, len(piece) - PAGE_HEADER_BYTES, PAGE_BYTES):
            flags, address, remaining = PAGE_HEADER.unpack_from(piece, offset)
            if address != lsn + offset:
                stop_lsn = lsn + offset
                break
            header_bytes = PAGE_HEADER_BYTES if address % self._segment_bytes else SEGMENT_HEADER_BYTES
            content = view[offset + header_bytes : offset + PAGE_BYTES]
            parts.append(content)
            start, end = end, end + len(content)
            pages.append((address + header_bytes, start, end, flags, remaining))
        return b"".join([*parts, PADDING]), pages, stop_lsn

    def _walk(self, data: bytes, pages: list[_Page]) -> Walk:
        records: list[Header] = []
        expected = self._remaining
        unpack, add, unneeded = HEADER.unpack_from, records.append, self._unneeded
        for lsn, start, end, page_flags, remaining in pages:
            if remaining != expected and expected is not None:
                if remaining or not page_flags & self._abandons:
                    raise damaged(lsn, "a record's length contradicts the next page")
                del records[-1:]
            record_end, shift = start + remaining, lsn - start
            while (position := (record_end + 7) & -8) < end:  # Records are aligned to 8 bytes.
                length, xid, kind, block_flags, file = unpack(data, position)
                if length < RECORD_HEADER_BYTES:
                    return Walk(records, 0, position + shift)
                record_end = position + length
                # The next page checks a record that continues there, so that one is always kept.
                if kind in unneeded and not block_flags & MAY_HAVE_IMAGE and record_end <= end:
                    continue
                if block_flags & HAS_IMAGE:
                    skipped = image_header_bytes(data[position + IMAGE_INFO_AT], self._major)
                    (file,) = FILE.unpack_from(data, position + FILE_AT + skipped)
                add((position + shift, position, length, xid, kind & 0xFFF0, file))
            expected = max(record_end - end, 0)
        return Walk(records, expected, 0)

    def _keep_unfinished(self, data: bytes, records: list[Header]) -> None:
        self._unfinished = b""
        if not (self._remaining and records):
            return
        lsn, start, length, _, kind, _ = records.pop()
        content = data[start : -len(PADDING)]
        # A logical message can have a gigabyte, and no reader needs it.
        if length <= MAX_RECORD_BYTES or len(content) < RECORD_HEADER_BYTES:
            self._unfinished, self._unfinished_lsn = content, lsn
        elif kind >> 8 == TRANSACTION_MANAGER:
            raise damaged(lsn, "a transaction's last record is too long to read")

    def _skip_padding(self, lsn: int, rest: bytes) -> None:
        """Skip the rest of a segment, which is empty after a switch to the next one."""
        is_first_page = lsn % self._segment_bytes == 0
        if self._remaining or is_first_page or not self._may_be_padding or rest.count(0) != len(rest):
            raise damaged(lsn, "a page or a record has an invalid header")
        self._padding_end = segment_start(lsn, self._segment_bytes) + self._segment_bytes
