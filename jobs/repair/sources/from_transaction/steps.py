"""Turning a transaction's WAL records into steps, each of which ends a row version, creates one, or both.

A step is a line for COPY: the record's LSN, the file as "DATABASE/FILENODE", the old and the new ctid,
whether the row moves to another partition, and the transaction's ID. NULL is empty.
"""

from __future__ import annotations

import re
from collections.abc import Container
from typing import IO

from pgbr.postgres.client.undo_names import TABLE_NAME
from pgbr.postgres.wal import heap
from pgbr.postgres.wal.records import oid_and_name
from pgbr.postgres.wal.transactions import PG_CLASS
from pgbr.postgres.wal.walker import Batch, parsing, split_file_key

STEP = "%X/%X\t%s\t%s\t%s\t%s\t%d\n"
MOVES = {True: "t", False: ""}
CREATE_FILE = 0x0210  # a kind of `pgbr.postgres.wal.records.Header`
KINDS = heap.WRITE_KINDS | heap.UNKNOWN_KINDS | {CREATE_FILE}
VERBS = dict.fromkeys(heap.WRITE_KINDS, "inserted")
VERBS |= dict.fromkeys(heap.UPDATE_KINDS, "updated")
VERBS[heap.DELETE] = "deleted"


def file_name(file: int) -> str:
    database_oid, filenode = split_file_key(file)
    return f"{database_oid}/{filenode}"


def is_pg_class(file: int) -> bool:
    return split_file_key(file)[1] == PG_CLASS


class Steps:
    """Writes the steps of the transaction with the IDs `xids`, or of all, to `output`, and sums them up.

    `creators` are the IDs that created a file, and `own` those that created one of the tables in which pgbr
    keeps rows for Undo.
    """

    def __init__(self, output: IO[str], xids: Container[int] | None, major: int) -> None:
        self.creators: set[int] = set()
        self.own: set[int] = set()
        self.count = 0
        self._output = output
        self._xids = xids
        self._major = major
        self._file_names: dict[int, str] = {}
        self._class_files: set[int] = set()
        self._kinds: set[int] = set()

    @property
    def files(self) -> set[str]:
        return set(self._file_names.values())

    @property
    def has_old(self) -> bool:
        return any(VERBS[kind] != "inserted" for kind in self._kinds)

    @property
    def has_new(self) -> bool:
        return any(VERBS[kind] != "deleted" for kind in self._kinds)

    def read(self, batch: Batch) -> None:
        """Add the transaction's records in a batch, or raise `UnreadableWal`."""
        xids = self._xids
        names = self._file_names
        major = self._major
        lines = []
        with parsing(batch):
            for lsn, start, length, xid, kind, file in batch.records:
                if kind not in KINDS or (xids is not None and xid not in xids):
                    continue
                if kind == CREATE_FILE:
                    self.creators.add(xid)
                    continue
                record = batch.data[start : start + length]
                name = names.get(file) or self._add_file(file)
                if file in self._class_files and self._is_undo_table(kind, record):
                    self.own.add(xid)
                position = lsn
                for old, new, moves in heap.positions_in(lsn, kind, record, major):
                    lines.append(
                        STEP % (position >> 32, position & 0xFFFFFFFF, name, old, new, MOVES[moves], xid)
                    )
                    position += 1  # Each row takes several bytes of its record, so these are unique too.
                    self._kinds.add(kind)
        self.count += len(lines)
        self._output.write("".join(lines))

    def _add_file(self, file: int) -> str:
        self._file_names[file] = file_name(file)
        if is_pg_class(file):
            self._class_files.add(file)
        return self._file_names[file]

    def _is_undo_table(self, kind: int, record: bytes) -> bool:
        row = heap.inserted_row(kind, record, self._major)
        return bool(row and re.fullmatch(TABLE_NAME, oid_and_name(row)[1], re.DOTALL))
