"""Counting the rows that each transaction inserted, updated and deleted, from pg_waldump's output.

Most records are row changes of small transactions, so Python never handles single ones. A cheap pass counts
each transaction's records, and only the blocks of lines with one that is large or still open are parsed.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from itertools import chain
from typing import Any

from pgbr.postgres.wal.transactions import INVALIDATED, XIDS, ended_xids
from pgbr.postgres.wal.waldump import Record, commit_time

HEAP_XID = re.compile(r"\nrmgr: Heap [^,]+, tx: +(\d+)", re.ASCII)
ROW_CHANGE = re.compile(
    r"\nrmgr: Heap[^,]+, tx: +(\d+), [^,]+, [^,]+, "
    r"desc: (INSERT|MULTI_INSERT|UPDATE|HOT_UPDATE|DELETE)(?:\+INIT)? "
    r"(?:ntuples: )?(\d*).*?flags:? 0x(..).*? rel \d+/([1-9]\d*/\d+)",
    re.ASCII,
)
RUNNING = re.compile(r"RUNNING_XACTS nextXid (\d+) .*oldestRunningXid (\d+)")
VERBS = {"INSERT": "inserted", "UPDATE": "updated", "DELETE": "deleted"}
SUPER_DELETE = 0x08  # INSERT ... ON CONFLICT lost a race, and removes the row that it had inserted.
FIRST_USER_FILE = 16384
STATISTICS_FILES = (2619, 2840, 3429, 3430)  # pg_statistic, pg_statistic_ext_data and their TOAST tables
BLOCK_CHARACTERS = 8192
MAX_OPEN = 100_000  # transactions and savepoints


@dataclass
class RowChanges:
    """A committed transaction's row versions, by file number and then by one of `VERBS`' values.

    `xids` has its own ID first, then those of the savepoints that it kept. `invalidated` has the OIDs of the
    relations whose definition changed. Unless `is_exact`, it may have begun before the WAL that was read.
    `jobs.pitr.transactions.naming.user_changes` later sets `creates_undo_table`, and `rewritten`, which has
    the OIDs of the tables whose rows ALTER TABLE copied. It also sets the OIDs that it `created`.
    """

    xids: list[int]
    lsn: int
    time: datetime
    is_exact: bool
    invalidated: set[int]
    database_oid: int = 0
    files: dict[int, Counter[str]] = field(default_factory=dict)
    rewritten: set[int] = field(default_factory=set)
    creates_undo_table: bool = False
    created: set[int] = field(default_factory=set)
    changes_definitions: bool = False  # ANALYZE does not, although it invalidates its tables.


@dataclass
class RowCounter:
    """Follows open transactions, and reports those that commit at least `min_rows` changes.

    Those that changed definitions are reported too. `open` has the counts so far, by transaction ID and then
    by "VERB DATABASE/FILE". No change of a transaction with an ID from `exact_from` on has been missed.
    """

    min_rows: int
    open: dict[str, dict[str, int]] = field(default_factory=dict)
    exact_from: int | None = None

    def copy(self) -> RowCounter:
        return RowCounter(self.min_rows, {x: dict(rows) for x, rows in self.open.items()}, self.exact_from)

    def as_dict(self) -> dict[str, Any]:
        return {"open": self.open, "exact_from": self.exact_from}

    def read(self, lines: str, records: Iterable[Record]) -> list[RowChanges]:
        """Count a piece of output, and return its commits. `records` are its lines of `WANTED_RECORD`."""
        blocks = {span: HEAP_XID.findall(lines, *span) for span in _blocks(lines)}
        sizes = self._estimate_sizes(lines, blocks)
        small: set[str] = set()
        others: list[Record] = []
        for record in records:
            xid, text = str(record.xid), record.description
            is_plain = text.startswith("COMMIT ") and text.endswith("UTC")
            if is_plain and 0 < sizes.get(xid, 0) < self.min_rows and xid not in self.open:
                small.add(xid)
            else:
                others.append(record)
        wanted = [span for span, xids in blocks.items() if not small.issuperset(xids)]
        self._count(chain.from_iterable(ROW_CHANGE.findall(lines, *span) for span in wanted), small)
        commits: list[RowChanges] = []
        for record in others:
            changes = self._follow(record)
            if changes:
                commits.append(changes)
        return commits

    def _estimate_sizes(self, lines: str, blocks: dict[tuple[int, int], list[str]]) -> Counter[str]:
        """Count each transaction's records, and add the IDs of MULTI_INSERT records to their `blocks`.

        Such a record has any number of rows, so its transaction counts as large.
        """
        sizes = Counter(chain.from_iterable(blocks.values()))
        for span, xids in blocks.items():
            if lines.find("MULTI_INSERT", *span) >= 0:
                batches = [xid for xid, _, batch, _, _ in ROW_CHANGE.findall(lines, *span) if batch]
                xids += batches
                sizes.update(dict.fromkeys(batches, self.min_rows))
        return sizes

    def _count(self, found: Iterable[tuple[str, ...]], small: set[str]) -> None:
        for (xid, action, batch, flags, file), records in Counter(found).items():
            if xid in small:
                continue
            verb, rows = VERBS[action[-6:]], records * int(batch or 1)
            if action == "DELETE" and int(flags, 16) & SUPER_DELETE:
                verb, rows = "inserted", -rows
            self.add(xid, verb, file, rows)

    def _follow(self, record: Record) -> RowChanges | None:
        if record.manager == "Standby" and (found := RUNNING.match(record.description)):
            self.follow_running(int(found[1]), int(found[2]))
        xids = ended_xids(record)
        if not xids:
            return None
        invalidated = set(map(int, INVALIDATED.findall(record.description)))
        return self.end(xids, record.lsn, commit_time(record), invalidated)

    def add(self, xid: str, verb: str, file: str, rows: int) -> None:
        """Count rows of an open transaction in the file "DATABASE/FILE"."""
        if xid not in self.open and len(self.open) >= MAX_OPEN:
            self._raise_exact_from(int(xid) + 1)
            return
        counts, key = self.open.setdefault(xid, {}), f"{verb} {file}"
        counts[key] = counts.get(key, 0) + rows

    def end(
        self, xids: list[int], lsn: int, time: datetime | None, invalidated: set[int]
    ) -> RowChanges | None:
        """Forget a transaction, and return it if it is to be reported. A rollback has no `time`."""
        counts: list[tuple[str, int]] = []
        for xid in xids:
            counts += self.open.pop(str(xid), {}).items()
        if time is None:
            return None
        is_exact = self.is_exact(xids[0])
        if is_exact and not invalidated and sum(rows for _, rows in counts) < self.min_rows:
            return None
        changes = RowChanges(xids, lsn, time, is_exact, invalidated)
        for key, rows in counts:
            verb, _, place = key.partition(" ")
            changes.database_oid, file = map(int, place.split("/"))
            if file >= FIRST_USER_FILE and rows > 0:
                changes.files.setdefault(file, Counter())[verb] += rows
            elif file < FIRST_USER_FILE and file not in STATISTICS_FILES:
                changes.changes_definitions = True
        return changes

    def is_exact(self, xid: int) -> bool:
        return self.exact_from is not None and not precedes(xid, self.exact_from)

    def follow_running(self, following: int, oldest: int) -> None:
        """Update `exact_from` and forget ended transactions, given the next ID and the oldest running one."""
        if self.exact_from is None:
            self.exact_from = following
        self._raise_exact_from(oldest)  # This keeps it comparable when IDs wrap around.
        # Transactions that a crash ended have no ABORT record.
        self.open = {xid: rows for xid, rows in self.open.items() if not precedes(int(xid), oldest)}

    def _raise_exact_from(self, xid: int) -> None:
        if self.exact_from is not None and precedes(self.exact_from, xid):
            self.exact_from = xid % XIDS


def _blocks(lines: str) -> Iterator[tuple[int, int]]:
    """Yield the start and end of consecutive runs of whole lines."""
    start = 0
    while (end := lines.find("\n", start + BLOCK_CHARACTERS)) >= 0:
        yield start, end
        start = end
    yield start, len(lines)


def precedes(xid: int, other: int) -> bool:
    """Compare two transaction IDs, which wrap around."""
    return (xid - other) % XIDS >= XIDS // 2
