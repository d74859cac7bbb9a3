"""Follow the rows that the reverted transactions inserted through the later WAL."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Generator, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path

from django.db import DatabaseError

from jobs.errors import ServiceError
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.recovery.route_records import find_start
from jobs.pitr.transactions.scan import read_batches
from jobs.pitr.windows import chains_of
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.later_writes import LaterWrites, TextKey, key_digest
from jobs.repair.orders.source import Transactions
from jobs.repair.sources.from_transaction.selected import plan_routes
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.heap import LoggedChange, changes_in
from pgbr.postgres.wal.lsn import segment_start
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.rows import WrongLayout, content_of, data_of, split_row
from pgbr.postgres.wal.walker import Batch, file_key, parsing
from pgbr.storage.base import StoreError

MAX_WAL_BYTES = 4 * 2**30
MAX_ROWS = 200_000  # They take about 80 MB of the worker's memory.
FINDINGS_FILE = "later.json"
READ_ERRORS = (ServiceError, JobFailed, PgToolsError, StoreError, CannotDecrypt, DatabaseError)

RowId = tuple[int, int]  # a file, and the hash of a row's data


class LaterWal:
    """The findings are kept with the changes, because a preview can be applied without the WAL's key."""

    def __init__(
        self, source: Transactions, keys: Sequence[str], changes: Changes, folder: Path, control: JobControl
    ) -> None:
        self.source = source
        self.changes = changes
        self._keys = keys
        self._folder = folder
        self.control = control
        self._own = set(changes.xids)
        self._path = changes.folder / FINDINGS_FILE
        self._uncommitted: set[int] = set()
        self._found = LaterWrites()
        if self._path.exists():
            self._found = LaterWrites(*map(set, json.loads(self._path.read_bytes())))
        self.has_findings = False

    def read(self, filenodes: Collection[int], keys: Sequence[TextKey]) -> LaterWrites:
        """Return what is known after reading the WAL, if that is possible. This is a `LaterReader`."""
        files = {file_key(self.source.database_oid, filenode) for filenode in filenodes}
        watched = {file_key(self.source.database_oid, key.filenode): key for key in keys}
        major = self.source.server.major or 0
        try:
            with closing(self.batches()) as batches:
                self._follow(changes_in(batches, files.union(watched), self._folder, major), watched)
        except READ_ERRORS:
            self.control.check()
        findings = [sorted(numbers) for numbers in vars(self._found).values()]
        self._path.write_text(json.dumps(findings), encoding="ascii")
        self.has_findings = any(findings)
        return self._found

    def batches(self) -> Generator[Batch]:
        """Yield the WAL from a checkpoint before the transactions began, so that old rows can be read."""
        server = self.source.server
        first = self.source.ids[0]
        wait_until_stored(server, is_running=False)
        route = plan_routes(server, [first], self._keys, self.control)["old"]
        redo = find_start(route, first.commit_lsn, self._folder, self.control, first.xid)
        size = route.segment_bytes
        start = segment_start(redo, size)
        end = first.commit_lsn
        for run in (chain.run for chain in chains_of(server)):
            if run.timeline == first.timeline and run.start_lsn <= first.commit_lsn < run.end_lsn:
                start = max(start, segment_start(run.start_lsn + size - 1, size))
                end = min(run.end_lsn, first.commit_lsn + MAX_WAL_BYTES)
        with closing(read_batches(server, first.timeline, start, end, self._keys, self.control)) as batches:
            for batch in batches:
                yield batch
                self._note_commits(batch)

    def _note_commits(self, batch: Batch) -> None:
        first = self.source.ids[0]
        major = self.source.server.major or 0
        with parsing(batch):
            for lsn, start, length, xid, kind, _ in batch.records:
                if kind in records.COMMITS and lsn > first.commit_lsn:
                    xids = records.read_ending(batch.data[start : start + length], xid, kind, major).xids
                    self._uncommitted.difference_update(xids)
                    self._found.open_xids.update(one for one in xids if precedes(one, first.xid))

    def _follow(self, changes: Iterable[LoggedChange], keys: Mapping[int, TextKey]) -> None:
        """Recognize each version of an inserted row by its data, which includes its key."""
        numbers: dict[RowId, list[int]] = defaultdict(list)
        events: list[tuple[int, list[int], set[int]]] = []
        for change in changes:
            known = numbers.get((change.file, hash(data_of(change.old))), []) if change.old else []
            if change.xid in self._own:
                # A change has the LSN of its first step as its number.
                if change.new and (known or change.old == b"") and len(numbers) < MAX_ROWS:
                    numbers[change.file, hash(data_of(change.new))] += [*known[:1], change.lsn]
            elif change.file in keys:
                digest = _given_up(change, keys[change.file])
                if digest and change.lsn > self.source.ids[0].commit_lsn:
                    events.append((change.xid, [digest], self._found.given_up_keys))
                    self._uncommitted.add(change.xid)
            elif known:
                outcome = self._found.deleted if change.new == b"" else self._found.updated
                events.append((change.xid, known, outcome))
                self._uncommitted.add(change.xid)
                if change.new:
                    numbers[change.file, hash(data_of(change.new))] = known
        for xid, known, outcome in events:
            if xid not in self._uncommitted:
                outcome.update(known)


def _given_up(change: LoggedChange, key: TextKey) -> int | None:
    """Return the digest of a row's old key, if the change is an update that gave it another."""
    with suppress(WrongLayout, IndexError):
        if change.old and change.new:
            old, new = (split_row(row, key.shapes)[key.place] for row in (change.old, change.new))
            if old and old != new:
                return key_digest(key.filenode, content_of(old))
    return None
