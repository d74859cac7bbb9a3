"""Turning a transaction's WAL records into steps, each of which ends a row version, creates one, or both.

A step is a line for COPY: the record's LSN, the file as "DATABASE/FILENODE", the old and the new ctid, and
whether the row moves to another partition. The patterns accept the text of pg_waldump 14 to 18.
"""

from __future__ import annotations

import os
import re
import struct
from collections import Counter
from collections.abc import Collection, Iterator
from typing import IO

from jobs.pgtools.undo_names import TABLE_NAME
from jobs.pgtools.wal.lsn import format_lsn, parse_lsn
from jobs.pgtools.wal.records import Segments, oid_and_name, written_row
from jobs.pgtools.wal.transactions import PG_CLASS
from jobs.pgtools.wal.waldump import UnreadableWal

# `Steps` replaces XID with a pattern for the first digits that its IDs share, so that Python sees few others.
HEAP = r"\nrmgr: Heap2? [^,]*/ *(\d+), tx: +(XID), lsn: ([^,]*), [^,]*, desc: "
BLOCK = r"[^#\n]*#0: rel \d+/(\d+/\d+) blk (\d+)"
FLAGS = r"[^f\n]*(?:fobits[^f\n]*)?flags:? 0x(\w\w)"
RECORDS = {
    "INSERT": rf"{HEAP}INSERT\S* off:? (\d+){FLAGS}{BLOCK}",
    "DELETE": rf"{HEAP}DELETE (?:xmax: \d+, )?off:? (\d+){FLAGS}{BLOCK}",
    # The second block is the old page, if that is another one.
    "UPDATE": rf"{HEAP}(?:HOT_)?UPDATE\S* (?:old_xmax: \d+, old_)?off:? (\d+).*?new[ _]off:? (\d+){BLOCK}"
    r"(?:[^#\n]*#1: rel \S+ blk (\d+))?",
    "HEAP_CONFIRM": rf"{HEAP}HEAP_CONFIRM off:? (\d+){BLOCK}",
    "MULTI_INSERT": rf"{HEAP}MULTI_INSERT(\+INIT)? (?:ntuples: )?(\d+){BLOCK}",
}
# This counts the records independently of those patterns.
KIND = rf"\nrmgr: (?:Heap|Storage)[^,]*, tx: +(XID),[^d]*desc: (?:HOT_)?({'|'.join(RECORDS)}|CREATE)\b"
INSERT_IS_SPECULATIVE, DELETE_IS_SUPER, DELETE_IS_MOVE = 0x04, 0x08, 0x10
NULL = r"\N"

Step = tuple[str, str, str, str, str]


class Steps:
    """Writes the steps of the transaction with the IDs `xids` to `output`, and sums up what it did.

    `is_own` says that it created one of the tables in which pgbr keeps rows for Undo.
    """

    def __init__(self, output: IO[str], xids: Collection[int], segments: Segments, major: int) -> None:
        self.files: set[str] = set()
        self.has_old = self.has_new = self.creates_files = self.is_own = False
        self._output, self._segments, self._major = output, segments, major
        self._xids = set(map(str, xids))
        xid = os.path.commonprefix(list(self._xids)) + r"\d*"  # noqa: RUF071  # These are not paths.
        self._kind = re.compile(KIND.replace("XID", xid), re.ASCII)
        self._records = {
            kind: re.compile(text.replace("XID", xid), re.ASCII) for kind, text in RECORDS.items()
        }

    def add(self, lines: str) -> None:
        """Add the transaction's records among pg_waldump's lines, or raise `UnreadableWal`."""
        counts = Counter(kind for xid, kind in self._kind.findall(lines) if xid in self._xids)
        self.creates_files |= bool(counts.pop("CREATE", 0))
        for kind, count in counts.items():
            records = [record for record in self._records[kind].findall(lines) if record[1] in self._xids]
            if len(records) != count:
                raise UnreadableWal(f"pg_waldump printed a record of the type {kind} in an unknown format.")
            if steps := list(self._steps(kind, records)):
                self.files.update(step[1] for step in steps)
                self.has_old |= kind in ("DELETE", "UPDATE")
                self.has_new |= kind != "DELETE"
                self._output.write("\n".join(map("\t".join, steps)) + "\n")

    def _steps(self, kind: str, records: list[tuple[str, ...]]) -> Iterator[Step]:
        # INSERT ... ON CONFLICT inserts speculatively, and then confirms or "super-deletes" the row. Only the
        # confirmation counts, because the position of a super-deleted row can be reused at once.
        if kind == "INSERT":
            for length, _, lsn, offset, flags, file, block in records:
                if file.endswith(f"/{PG_CLASS}"):
                    self._note_relation(self._content(lsn, length), int(offset))
                if not int(flags, 16) & INSERT_IS_SPECULATIVE:
                    yield lsn, file, NULL, f"({block},{offset})", "f"
        elif kind == "HEAP_CONFIRM":
            for _, _, lsn, offset, file, block in records:
                yield lsn, file, NULL, f"({block},{offset})", "f"
        elif kind == "DELETE":
            for _, _, lsn, offset, flags, file, block in records:
                if not (bits := int(flags, 16)) & DELETE_IS_SUPER:
                    yield lsn, file, f"({block},{offset})", NULL, "t" if bits & DELETE_IS_MOVE else "f"
        elif kind == "UPDATE":
            for _, _, lsn, old, new, file, block, old_block in records:
                yield lsn, file, f"({old_block or block},{old})", f"({block},{new})", "f"
        else:
            for length, _, lsn, is_new_page, count, file, block in records:
                offsets = range(1, int(count) + 1) if is_new_page else self._offsets(lsn, length, int(count))
                # Each row takes several bytes of the record, so these positions are unique too.
                for position, number in enumerate(offsets, parse_lsn(lsn)):
                    yield format_lsn(position), file, NULL, f"({block},{number})", "f"

    def _offsets(self, lsn: str, length: str, count: int) -> tuple[int, ...]:
        """Return the offsets with which a MULTI_INSERT record ends. pg_waldump does not always print them."""
        return struct.unpack(f"={count}H", self._content(lsn, length)[-2 * count :])

    def _note_relation(self, record: bytes, offset: int) -> None:
        if row := written_row(record, offset, self._major, in_place=False):
            self.is_own |= re.fullmatch(TABLE_NAME, oid_and_name(row)[1], re.DOTALL) is not None

    def _content(self, lsn: str, length: str) -> bytes:
        return self._segments.read(parse_lsn(lsn), int(length))
