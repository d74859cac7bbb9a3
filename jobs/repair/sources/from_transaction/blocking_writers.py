"""Find the transactions that wrote the live rows which are in a repair's way.

A live row knows only the ID of its last writer. The WAL has that transaction's commit, and the earlier ones.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import closing
from dataclasses import replace
from itertools import chain

from jobs.pitr.transactions.summary import TransactionId
from jobs.repair.engine.model.samples import Blocker, RowVersion
from jobs.repair.sources.from_transaction.later_wal import READ_ERRORS, LaterWal
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.heap import WRITE_KINDS, positions_in
from pgbr.postgres.wal.walker import Batch, file_key, parsing

FINDINGS_FILE = "writers.json"
MAX_WRITERS = 10  # of one row. A row with more is in normal use.
MAX_POSITIONS = 500_000  # They take about 100 MB of the worker's memory.


def with_writers(blockers: list[Blocker], wal: LaterWal) -> list[Blocker]:
    """Return the blockers with their transactions. The findings are kept with the changes."""
    path = wal.changes.folder / FINDINGS_FILE
    known: dict[str, list[str]] = json.loads(path.read_bytes()) if path.exists() else {}
    versions = chain.from_iterable(blocker.versions for blocker in blockers)
    unknown = [version for version in versions if _name(version) not in known]
    if unknown:
        reader = _WriterReader(wal, unknown)
        try:
            with closing(wal.batches()) as batches:
                reader.read(batches)
        except READ_ERRORS:
            wal.control.check()
        else:
            known |= reader.transactions()
            path.write_text(json.dumps(known), encoding="ascii")
            wal.has_findings = True
    return [replace(blocker, transactions=_transactions(blocker, known)) for blocker in blockers]


def _transactions(blocker: Blocker, known: dict[str, list[str]]) -> list[str]:
    """Return none unless those of each row are known, because reverting only some would resolve nothing."""
    each = [known.get(_name(version), []) for version in blocker.versions]
    return list(dict.fromkeys(chain(*each))) if all(each) else []


def _name(version: RowVersion) -> str:
    return " ".join(map(str, version))


class _WriterReader:
    """Follows each row of some files from position to position, until it has seen the wanted versions."""

    def __init__(self, wal: LaterWal, wanted: Collection[RowVersion]) -> None:
        source = wal.source
        self._first = source.ids[0]
        self._major = source.server.major or 0
        self._own = set(wal.changes.xids)
        self._filenodes = {file_key(source.database_oid, one.filenode): one.filenode for one in wanted}
        self._wanted = wanted
        self._writes = Counter[int]()
        self._awaited = {version.xmin for version in wanted}
        self._writers: dict[tuple[int, str], tuple[int, ...]] = {}
        self._commits: dict[int, TransactionId | None] = {}

    def read(self, batches: Iterable[Batch]) -> None:
        for batch in batches:
            with parsing(batch):
                for lsn, start, length, xid, kind, file in batch.records:
                    if kind in records.COMMITS:
                        self._add_commit(lsn, kind, xid, batch.data[start : start + length])
                    elif kind in WRITE_KINDS and file in self._filenodes:
                        self._add_write(lsn, kind, xid, file, batch.data[start : start + length])
            if not self._awaited or len(self._writers) > MAX_POSITIONS:
                return

    def _add_write(self, lsn: int, kind: int, xid: int, file: int, record: bytes) -> None:
        filenode = self._filenodes[file]
        self._commits.setdefault(xid, None)
        for old, new, _ in positions_in(lsn, kind, record, self._major):
            self._writes[xid] += 1
            if new:
                earlier = self._writers.get((filenode, old), ())
                self._writers[filenode, new] = (*earlier[-MAX_WRITERS:], xid)

    def _add_commit(self, lsn: int, kind: int, xid: int, record: bytes) -> None:
        xids = records.read_ending(record, xid, kind, self._major).xids
        self._awaited.difference_update(xids)
        if lsn > self._first.commit_lsn and self._own.isdisjoint(xids):
            for written in self._commits.keys() & xids:
                self._commits[written] = TransactionId(self._first.timeline, lsn, xids[0])

    def transactions(self) -> dict[str, list[str]]:
        """Return for each wanted row the unselected transactions that wrote it, or none if in doubt."""
        writers = {one: self._writers.get((one.filenode, one.ctid), ()) for one in self._wanted}
        blocking_writes = Counter(chain(*writers.values()))
        found: dict[str, list[str]] = {}
        for version, xids in writers.items():
            later = [xid for xid in xids if self._commits[xid]]
            is_known = later[-1:] == [version.xmin] and len(xids) <= MAX_WRITERS
            # Reverting a batch job for the sake of one of its rows would lose the others.
            is_batch = any(self._writes[xid] > 2 * blocking_writes[xid] for xid in later)
            found[_name(version)] = []
            if is_known and not is_batch:
                found[_name(version)] = [str(self._commits[xid]) for xid in later]
        return found
