"""Turning a table's WAL records into its old and new rows, whether or not their transactions commit.

The records are those of heapam_xlog.h in PostgreSQL 14 to 19. `pgbr.postgres.wal.rows` describes a row.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple, Self

from pgbr.postgres.wal.control_records import CHECKPOINTS, read_checkpoint
from pgbr.postgres.wal.heap_pages import Page, PageStore
from pgbr.postgres.wal.records import HAS_IMAGE, PAGE_BYTES, split_record
from pgbr.postgres.wal.rows import HEADER_SIZE_AT, OMITTED_BYTES, data_of
from pgbr.postgres.wal.walker import Batch, parsing

# The kinds of `pgbr.postgres.wal.walker.Header`.
INSERT, DELETE, UPDATE, HOT_UPDATE, CONFIRM, MULTI_INSERT = 0x0A00, 0x0A10, 0x0A20, 0x0A40, 0x0A50, 0x0950
NEW_PAGE = 0x80  # It may be added to a kind.
WRITES = frozenset({INSERT, DELETE, UPDATE, HOT_UPDATE, CONFIRM, MULTI_INSERT})
BLOCK_FLAGS_AT = 25
FORK, WILL_INIT = 0x0F, 0x40  # in a block's flags
# INSERT ... ON CONFLICT inserts speculatively, and then confirms or "super-deletes" the row.
IS_SPECULATIVE, IS_SUPER_DELETE, IS_MOVE = 0x04, 0x08, 0x10
KEEPS_PREFIX, KEEPS_SUFFIX = 0x20, 0x40
SHORT = struct.Struct("=H")
UPDATED = struct.Struct("=4xHxB4xH")  # the old row's number, flags, the new row's number
DELETED = struct.Struct("=4xHxB")  # the row's number, flags
INSERTED_COUNT = struct.Struct("=2xH")
ROW_HEADER_BYTES = 5

# The old row, the new row, and whether a deleted row moves to another partition. A row is b"" if there is
# none, and None if the WAL does not have it.
Change = tuple[bytes | None, bytes | None, bool]


class HeapReader:
    """Must be given all records of the files that it follows, from a checkpoint's redo point on."""

    def __init__(self, folder: Path, major: int) -> None:
        self._store, self._major = PageStore(folder), major

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._store.close()

    def checkpoint(self, redo: int) -> None:
        self._store.checkpoint(redo)

    def read(self, lsn: int, kind: int, file: int, record: bytes) -> list[Change]:
        """Return the rows that a record changed. Call this inside `parsing`."""
        action, store = kind & ~NEW_PAGE, self._store
        if action not in WRITES and not _may_have_image(record):
            return []
        blocks, main = split_record(record, self._major)
        pages = []
        for number, flags, image, compression, _ in blocks:
            if flags & FORK:  # such as the visibility map
                continue
            key = file << 32 | number
            page = store.pages.get(key)
            if page is None or image or flags & WILL_INIT:
                page = store.begin(key, lsn, image, compression)
            pages.append(page)
        if action not in WRITES:
            return []
        _, _, image, _, data = blocks[0]
        written = b"" if image else data  # An image shows the page after the change.
        if action in (UPDATE, HOT_UPDATE):
            return [self._update(pages[-1], pages[0], written, main)]
        if action == DELETE:
            number, flags = DELETED.unpack_from(main)
            return (
                [] if flags & IS_SUPER_DELETE else [(store.get(pages[0], number), b"", bool(flags & IS_MOVE))]
            )
        if action == MULTI_INSERT:
            return self._insert_several(pages[0], written, main, is_new_page=bool(kind & NEW_PAGE))
        (number,) = SHORT.unpack_from(main)
        if written:
            store.put(pages[0], number, written)
        if action == INSERT and main[2] & IS_SPECULATIVE:
            return []
        return [(b"", store.get(pages[0], number), False)]

    def _update(self, old_page: Page, new_page: Page, written: bytes, main: bytes) -> Change:
        old_number, flags, new_number = UPDATED.unpack_from(main)
        old = self._store.get(old_page, old_number)
        if not written:
            return old, self._store.get(new_page, new_number), False
        new: bytes | None = written
        if flags & (KEEPS_PREFIX | KEEPS_SUFFIX):
            new = _complete(written, flags, old) if old else None
        self._store.put(new_page, new_number, new)
        return old, new, False

    def _insert_several(self, page: Page, written: bytes, main: bytes, *, is_new_page: bool) -> list[Change]:
        (count,) = INSERTED_COUNT.unpack_from(main)
        numbers = range(1, count + 1) if is_new_page else struct.unpack_from(f"=4x{count}H", main)
        changes: list[Change] = []
        position = 0
        for number in numbers:
            if written:
                position += position % 2
                (length,) = SHORT.unpack_from(written, position)
                start = position + SHORT.size
                position = start + ROW_HEADER_BYTES + length
                self._store.put(page, number, written[start:position])
            changes.append((b"", self._store.get(page, number), False))
        return changes


def _may_have_image(record: bytes) -> bool:
    """Return False for most locks and prunings, which change no row. The table's page is not always first."""
    return len(record) > BLOCK_FLAGS_AT and bool(record[BLOCK_FLAGS_AT] & (HAS_IMAGE | FORK))


def _complete(written: bytes, flags: int, old: bytes) -> bytes:
    """Return the row of an update that left out the first and last bytes that it shares with the old one."""
    prefix = suffix = 0
    if flags & KEEPS_PREFIX:
        (prefix,), written = SHORT.unpack_from(written), written[2:]
    if flags & KEEPS_SUFFIX:
        (suffix,), written = SHORT.unpack_from(written), written[2:]
    data_at = written[HEADER_SIZE_AT] - OMITTED_BYTES
    row = written[:data_at] + data_of(old)[:prefix] + written[data_at:] + old[len(old) - suffix :]
    if len(row) > PAGE_BYTES:
        raise ValueError("a row is larger than its page")
    return row


class LoggedChange(NamedTuple):
    """A `Change` of one row. The rows of a record that inserts several have consecutive LSNs."""

    lsn: int
    file: int
    old: bytes | None
    new: bytes | None
    xid: int


def changes_in(
    batches: Iterable[Batch], files: Container[int], folder: Path, major: int
) -> Iterator[LoggedChange]:
    """Yield the inserts, updates and deletes of some files."""
    with HeapReader(folder, major) as reader:
        for batch in batches:
            with parsing(batch):
                for lsn, start, length, xid, kind, file in batch.records:
                    if kind in CHECKPOINTS:
                        reader.checkpoint(read_checkpoint(batch.data[start : start + length], major).redo)
                    elif file in files:
                        changes = reader.read(lsn, kind, file, batch.data[start : start + length])
                        for position, (old, new, _) in enumerate(changes, lsn):
                            yield LoggedChange(position, file, old, new, xid)
