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
from pgbr.postgres.wal.lsn import format_lsn
from pgbr.postgres.wal.records import (
    FORK,
    HAS_IMAGE,
    MAY_HAVE_IMAGE,
    ONE_BLOCK,
    PAGE_BYTES,
    SHORT_DATA,
    Block,
    split_record,
    written_row,
)
from pgbr.postgres.wal.rows import HEADER_SIZE_AT, OMITTED_BYTES
from pgbr.postgres.wal.waldump import UnreadableWal
from pgbr.postgres.wal.walker import Batch, parsing

# The kinds of `pgbr.postgres.wal.records.Header`.
INSERT, DELETE, UPDATE, HOT_UPDATE, CONFIRM, MULTI_INSERT = 0x0A00, 0x0A10, 0x0A20, 0x0A40, 0x0A50, 0x0950
NEW_PAGE = 0x80  # It may be added to a kind.
WRITES = frozenset({INSERT, DELETE, UPDATE, HOT_UPDATE, CONFIRM, MULTI_INSERT})
UPDATES = frozenset({UPDATE, HOT_UPDATE})
UPDATE_KINDS = UPDATES | {action | NEW_PAGE for action in UPDATES}
WRITE_KINDS = WRITES | {action | NEW_PAGE for action in (INSERT, UPDATE, HOT_UPDATE, MULTI_INSERT)}
# These change no row that a transaction could see. They are TRUNCATE, LOCK and INPLACE of the manager Heap,
# and REWRITE, three kinds of pruning, VISIBLE, LOCK_UPDATED and NEW_CID of Heap2.
OTHER_KINDS = frozenset({0x0A30, 0x0A60, 0x0A70, 0x0900, 0x0910, 0x0920, 0x0930, 0x0940, 0x0960, 0x0970})
UNKNOWN_KINDS = frozenset(range(0x0900, 0x0B00, 0x10)) - WRITE_KINDS - OTHER_KINDS
# These are half of all records: those above, and those of B-tree indexes. A walker can leave them out.
UNNEEDED_KINDS = OTHER_KINDS | frozenset(range(0x0B00, 0x0C00, 0x10))
BLOCK_FLAGS_AT = 25
WILL_INIT = 0x40  # in a block's flags
BEGINS_PAGE = HAS_IMAGE | WILL_INIT
ONE_BLOCK_BYTES = ONE_BLOCK.size
# INSERT ... ON CONFLICT inserts speculatively, and then confirms or "super-deletes" the row. Only the
# confirmation counts, because the position of a super-deleted row can be reused at once.
IS_SPECULATIVE, IS_SUPER_DELETE, IS_MOVE = 0x04, 0x08, 0x10
KEEPS_PREFIX, KEEPS_SUFFIX = 0x20, 0x40
KEEPS_BYTES = KEEPS_PREFIX | KEEPS_SUFFIX
PAGE_KEY = struct.Struct("=QI")  # a file and a page's number, as a record has them
PLAIN_CHANGE = struct.Struct("=24xBBH4x12sB")  # like `ONE_BLOCK`, with the `PAGE_KEY`
SHORT = struct.Struct("=H")
ONE_KEPT = struct.Struct("=H4xB")  # the length of the prefix or suffix, and the size of the new row's header
BOTH_KEPT = struct.Struct("=HH4xB")  # the same with both lengths
UPDATED = struct.Struct("=4xHxB4xH")  # the old row's number, flags, the new row's number
DELETED = struct.Struct("=4xHxB")  # the row's number, flags
INSERTED_COUNT = struct.Struct("=2xH")
ROW_HEADER_BYTES = 5

# The old row, the new row, and whether a deleted row moves to another partition. A row is b"" if there is
# none, and None if the WAL does not have it.
Change = tuple[bytes | None, bytes | None, bool]
# The same with the rows' ctids, such as "(2,7)". A ctid is "" if there is no row.
Positions = tuple[str, str, bool]


def positions_in(lsn: int, kind: int, record: bytes, major: int) -> list[Positions]:
    """Return where a record of `WRITE_KINDS` changed rows, or raise `UnreadableWal` for another kind.

    This needs no earlier records. Call it inside `parsing`.
    """
    if kind not in WRITE_KINDS:
        raise _unknown_record(lsn, kind)
    action = kind & ~NEW_PAGE
    blocks, main = split_record(record, major)
    page = blocks[0][0]
    if action in UPDATES:
        old_number, _, new_number = UPDATED.unpack_from(main)
        old_page = page
        for other, flags, _, _, _ in blocks[1:]:
            if not flags & FORK:
                old_page = other
        return [(f"({old_page},{old_number})", f"({page},{new_number})", False)]
    if action == DELETE:
        number, flags = DELETED.unpack_from(main)
        return [] if flags & IS_SUPER_DELETE else [(f"({page},{number})", "", bool(flags & IS_MOVE))]
    if action == MULTI_INSERT:
        return [("", f"({page},{number})", False) for number in _inserted_numbers(kind, main)]
    if action == INSERT and main[2] & IS_SPECULATIVE:
        return []
    (number,) = SHORT.unpack_from(main)
    return [("", f"({page},{number})", False)]


def row_writers(batch: Batch, kind: int, major: int) -> list[int]:
    """Return a transaction's ID for each of the `positions_in` a batch, whose records all have this kind."""
    data = batch.data
    action = kind & ~NEW_PAGE
    if action in UPDATES:
        return [header[3] for header in batch.records]
    xids = []
    for lsn, start, length, xid, _, _ in batch.records:
        if action != INSERT:
            xids += [xid] * len(positions_in(lsn, kind, data[start : start + length], major))
        elif not data[start + length - 1] & IS_SPECULATIVE:  # The record ends with its flags.
            xids.append(xid)
    return xids


def inserted_row(kind: int, record: bytes, major: int) -> bytes | None:
    """Return the column data of a record's row if it is a plain INSERT, and otherwise None."""
    if kind & ~NEW_PAGE != INSERT:
        return None
    (number,) = SHORT.unpack_from(split_record(record, major)[1])
    return written_row(record, number, major, in_place=False)


def _inserted_numbers(kind: int, main: bytes) -> Iterable[int]:
    (count,) = INSERTED_COUNT.unpack_from(main)
    return range(1, count + 1) if kind & NEW_PAGE else struct.unpack_from(f"=4x{count}H", main)


def _unknown_record(lsn: int, kind: int) -> UnreadableWal:
    return UnreadableWal(
        f"The WAL has a heap record of the unknown kind 0x{kind:04X} at {format_lsn(lsn)}, which may have "
        "changed rows. Update pgbr, or recover the database to a time before the mistake."
    )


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
        if kind not in WRITE_KINDS:
            if kind in UNKNOWN_KINDS:
                raise _unknown_record(lsn, kind)
            if len(record) > BLOCK_FLAGS_AT and record[BLOCK_FLAGS_AT] & MAY_HAVE_IMAGE:
                self._last_page(lsn, file, split_record(record, self._major)[0])
            return []
        store = self._store
        block_id, flags, data_bytes, key, tag = PLAIN_CHANGE.unpack_from(record)
        page = store.pages.get(key)
        # Most changes have one block, a known page and no image.
        if page and tag == SHORT_DATA and not (block_id or flags & BEGINS_PAGE):
            old_page = page
            main_at = ONE_BLOCK_BYTES + data_bytes
            written = record[ONE_BLOCK_BYTES:main_at]
        else:
            blocks, main = split_record(record, self._major)
            main_at = len(record) - len(main)
            page = self._page_of(lsn, file, blocks[0])
            old_page = self._last_page(lsn, file, blocks[1:]) or page
            _, _, image, _, written = blocks[0]
            if image:  # It shows the page after the change.
                written = b""
        if kind in UPDATE_KINDS:
            old_number, flags, number = UPDATED.unpack_from(record, main_at)
            old = old_page.rows.get(old_number) or store.get(old_page, old_number)
            if not written:
                return [(old, store.get(page, number), False)]
            new = _complete(written, flags, old) if flags & KEEPS_BYTES else written
            store.put(page, number, new)
            return [(old, new, False)]
        if kind == DELETE:
            number, flags = DELETED.unpack_from(record, main_at)
            return [] if flags & IS_SUPER_DELETE else [(store.get(page, number), b"", bool(flags & IS_MOVE))]
        action = kind & ~NEW_PAGE
        if action == MULTI_INSERT:
            return self._insert_several(page, written, _inserted_numbers(kind, record[main_at:]))
        (number,) = SHORT.unpack_from(record, main_at)
        if written:
            store.put(page, number, written)
        if action == INSERT and record[main_at + 2] & IS_SPECULATIVE:
            return []
        return [(b"", written or store.get(page, number), False)]

    def _page_of(self, lsn: int, file: int, block: Block) -> Page:
        """Return a block's page, after replacing it with the block's image if it has one."""
        number, flags, image, compression, _ = block
        key = PAGE_KEY.pack(file, number)
        page = self._store.pages.get(key)
        if page is None or flags & BEGINS_PAGE:
            return self._store.begin(key, lsn, image, compression)
        return page

    def _last_page(self, lsn: int, file: int, blocks: list[Block]) -> Page | None:
        """Take the images of some blocks, and return the last of their pages that belongs to the table."""
        page = None
        for block in blocks:
            _, flags, _, _, _ = block
            if not flags & FORK:  # Other forks are the visibility map and the free space map.
                page = self._page_of(lsn, file, block)
        return page

    def _insert_several(self, page: Page, written: bytes, numbers: Iterable[int]) -> list[Change]:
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


def _complete(written: bytes, flags: int, old: bytes | None) -> bytes | None:
    """Return the row of an update that left out the first and last bytes that it shares with the old one."""
    if not old:
        return None
    prefix = suffix = 0
    if not flags & KEEPS_SUFFIX:
        prefix, header_size = ONE_KEPT.unpack_from(written)
        header_at = 2
    elif not flags & KEEPS_PREFIX:
        suffix, header_size = ONE_KEPT.unpack_from(written)
        header_at = 2
    else:
        prefix, suffix, header_size = BOTH_KEPT.unpack_from(written)
        header_at = 4
    data_at = header_at + header_size - OMITTED_BYTES
    old_data_at = old[HEADER_SIZE_AT] - OMITTED_BYTES
    row = written[header_at:data_at] + old[old_data_at : old_data_at + prefix] + written[data_at:]
    if suffix:
        row += old[-suffix:]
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
