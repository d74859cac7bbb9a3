"""Turning a transaction's WAL records into steps, each of which ends a row version, creates one, or both.

A step is a line for COPY: the record's LSN, the file as "DATABASE/FILENODE", the old and the new ctid,
whether the row moves to another partition, and the transaction's ID. NULL is empty. The patterns accept
pg_waldump 14 to 19.
"""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Collection, Iterator, Mapping
from operator import itemgetter
from pathlib import Path
from typing import IO

from pgbr.postgres.client.undo_names import TABLE_NAME
from pgbr.postgres.wal.lsn import format_lsn, parse_lsn
from pgbr.postgres.wal.records import RECORD_HEADER, Segments, oid_and_name, written_row
from pgbr.postgres.wal.transactions import PG_CLASS
from pgbr.postgres.wal.waldump import UnreadableWal

# pg_waldump prints each record on one line, such as:
#   rmgr: Heap        len (rec/tot):     59/    59, tx:        741, lsn: 0/01A2B3C8, prev 0/01A2B390,
#   desc: INSERT off: 7, flags: 0x08, blkref #0: rel 1663/5/16384 blk 2
# These run for every changed row, and skipping to a single character is the fastest that a pattern can do.
RECORD = r"\nrmgr: {manager} [^,]*, tx: +({xid}), lsn: ([^,]*)[^d]*desc: {kind}\b(?:{details})?"
OFFSET = r"[^f]*ff:? (\d+)"  # "off: 7", or "off 7" before version 16
FLAGS = r"[^x]*x(..)"  # ", flags: 0x08"
BLOCK = r"[^/]*/(?P<file>\d+/\d+) blk (\d+)"  # ", blkref #0: rel 1663/5/16384 blk 2"
# An update's second block is the old page, if that is another one.
UPDATE = rf"{OFFSET}[^w]*w{OFFSET}{BLOCK}(?:[^#\n]*#1: rel \S+ blk (\d+))?"
DETAILS = {
    "INSERT": OFFSET + FLAGS + BLOCK,
    "DELETE": OFFSET + FLAGS + BLOCK,
    "UPDATE": UPDATE,
    "HOT_UPDATE": UPDATE,
    "HEAP_CONFIRM": OFFSET + BLOCK,
    "MULTI_INSERT": rf"(\+INIT)? (?:ntuples: )?(\d+){BLOCK}",
    "CREATE": "",
}
MANAGERS = {"MULTI_INSERT": "Heap2", "CREATE": "Storage"}
PG_CLASS_FILE = f"/{PG_CLASS}"
FLAG_VALUES = {f"{value:02X}": value for value in range(256)}
INSERT_IS_SPECULATIVE, DELETE_IS_SUPER, DELETE_IS_MOVE = 0x04, 0x08, 0x10


def first_commits(path: Path, commit_lsns: Mapping[int, int]) -> dict[str, int]:
    """Return the files that the transactions in `commit_lsns` wrote to, each with the first such commit."""
    files: dict[str, int] = {}
    with path.open(encoding="ascii") as lines:
        for line in lines:
            _, file, *_, xid = line.split("\t")
            if lsn := commit_lsns.get(int(xid)):
                files[file] = min(lsn, files.get(file, lsn))
    return files


class Steps:
    """Writes the steps of the transaction with the IDs `xids`, or of all, to `output`, and sums them up.

    `creators` are the IDs that created a file, and `own` those that created one of the tables in which pgbr
    keeps rows for Undo.
    """

    def __init__(self, output: IO[str], xids: Collection[int] | None, segments: Segments, major: int) -> None:
        self.files: set[str] = set()
        self.creators: set[int] = set()
        self.own: set[int] = set()
        self.count = 0
        self.has_old = self.has_new = False
        self._output, self._segments, self._major = output, segments, major
        self._xids = set(map(str, xids or ()))
        # With the digits that the IDs share, the patterns skip most other transactions.
        xid = os.path.commonprefix(list(self._xids)) + r"\d*"  # noqa: RUF071  # These are not paths.
        self._patterns = {
            kind: re.compile(
                RECORD.format(manager=MANAGERS.get(kind, "Heap"), xid=xid, kind=kind, details=text)
            )
            for kind, text in DETAILS.items()
        }

    def add(self, lines: str) -> None:
        """Add the transaction's records among pg_waldump's lines, or raise `UnreadableWal`."""
        for kind, pattern in self._patterns.items():
            records = pattern.findall(lines) if re.search(rf"desc: {kind}\b", lines) else []
            if self._xids:
                records = [record for record in records if record[0] in self._xids]
            if not records:
                continue
            if kind == "CREATE":
                self.creators.update(int(record[0]) for record in records)
                continue
            files = set(map(itemgetter(pattern.groupindex["file"] - 1), records))
            if "" in files:
                raise UnreadableWal(f"pg_waldump printed a record of the type {kind} in an unknown format.")
            self.files |= files
            self.has_old |= kind.endswith(("DELETE", "UPDATE"))
            self.has_new |= kind != "DELETE"
            steps = list(self._lines(kind, records))
            self.count += len(steps)
            self._output.write("".join(steps))

    def _lines(self, kind: str, records: list[tuple[str, ...]]) -> Iterator[str]:
        # INSERT ... ON CONFLICT inserts speculatively, and then confirms or "super-deletes" the row. Only the
        # confirmation counts, because the position of a super-deleted row can be reused at once.
        if kind == "INSERT":
            for xid, lsn, offset, flags, file, block in records:
                if file.endswith(PG_CLASS_FILE) and self._is_undo_table(lsn, int(offset)):
                    self.own.add(int(xid))
                if not FLAG_VALUES[flags] & INSERT_IS_SPECULATIVE:
                    yield f"{lsn}\t{file}\t\t({block},{offset})\t\t{xid}\n"
        elif kind == "HEAP_CONFIRM":
            for xid, lsn, offset, file, block in records:
                yield f"{lsn}\t{file}\t\t({block},{offset})\t\t{xid}\n"
        elif kind == "DELETE":
            for xid, lsn, offset, flags, file, block in records:
                if not FLAG_VALUES[flags] & DELETE_IS_SUPER:
                    moves = "t" if FLAG_VALUES[flags] & DELETE_IS_MOVE else ""
                    yield f"{lsn}\t{file}\t({block},{offset})\t\t{moves}\t{xid}\n"
        elif kind == "MULTI_INSERT":
            for xid, lsn, is_new_page, count, file, block in records:
                offsets = range(1, int(count) + 1) if is_new_page else self._offsets(lsn, int(count))
                # Each row takes several bytes of the record, so these positions are unique too.
                for position, number in enumerate(offsets, parse_lsn(lsn)):
                    yield f"{format_lsn(position)}\t{file}\t\t({block},{number})\t\t{xid}\n"
        else:
            for xid, lsn, old, new, file, block, old_block in records:
                yield f"{lsn}\t{file}\t({old_block or block},{old})\t({block},{new})\t\t{xid}\n"

    def _offsets(self, lsn: str, count: int) -> tuple[int, ...]:
        """Return the offsets with which a MULTI_INSERT record ends. pg_waldump does not always print them."""
        return struct.unpack(f"={count}H", self._content(lsn)[-2 * count :])

    def _is_undo_table(self, lsn: str, offset: int) -> bool:
        row = written_row(self._content(lsn), offset, self._major, in_place=False)
        return bool(row and re.fullmatch(TABLE_NAME, oid_and_name(row)[1], re.DOTALL))

    def _content(self, lsn: str) -> bytes:
        length, _, _ = RECORD_HEADER.unpack(self._segments.read(parse_lsn(lsn), RECORD_HEADER.size))
        return self._segments.read(parse_lsn(lsn), length)
