"""Leaving out the records of transactions that will not be listed, because counting their rows is slow."""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.walker import Batch, parsing, split_file_key


@dataclass
class RecordFilter:
    """Keeps the transactions within `margin` that wrote to a `linked` file, and a batch's `nearest` others.

    `distance` gives a time's distance from the selected commits. `left_out` counts the database's further
    commits within the margin. Transactions with savepoints, or in several batches, are always kept.
    It `is_exact` while all that ended within the margin are known to have begun in the records so far.
    `is_distant` says that the last batch was beyond the margin.
    """

    database_oid: int
    linked: Container[int]
    distance: Callable[[datetime], timedelta]
    margin: timedelta
    nearest: int
    major: int
    left_out: int = 0
    is_exact: bool = True
    is_distant: bool = False
    _whole_from: int | None = None  # Transactions from this ID on began in those records.
    _open: set[int] = field(default_factory=set)

    def restarted(self, margin: timedelta) -> RecordFilter:
        return replace(self, margin=margin, left_out=0, is_exact=True, _whole_from=None, _open=set())

    def apply(self, batch: Batch) -> Batch:
        batch = self._without_distant(batch)
        last_files = {}
        concerned = set()
        endings = []
        with parsing(batch):
            for _, start, length, xid, kind, file in batch.records:
                if kind in records.ENDINGS:
                    record = batch.data[start : start + length]
                    endings.append((kind, records.read_ending(record, xid, kind, self.major)))
                    continue
                if kind == records.RUNNING and self._whole_from is None:
                    running = records.read_running(batch.data[start : start + length], self.major)
                    self._whole_from = running.next_xid
                last_files[xid] = file
                if file in self.linked:
                    concerned.add(xid)
        skipped = self._unwanted(endings, last_files, concerned)
        self._open.update(last_files)
        for _, ending in endings:
            self._open.difference_update(ending.xids)
        return Batch(batch.data, [header for header in batch.records if header[3] not in skipped])

    def _without_distant(self, batch: Batch) -> Batch:
        """Leave out all plain transactions if none of them is within the margin, as in most batches."""
        self.is_distant = False
        with parsing(batch):
            times = records.plain_endings(batch)
            if not times:
                return batch
            first = records.time_of(min(times.values()))
            last = records.time_of(max(times.values()))
        half = (last - first) / 2
        if self.distance(first + half) <= self.margin + half:
            return batch
        self.is_distant = True
        xids = times.keys() - self._open
        return Batch(batch.data, [header for header in batch.records if header[3] not in xids])

    def _unwanted(
        self, endings: list[tuple[int, records.Ending]], last_files: dict[int, int], concerned: set[int]
    ) -> set[int]:
        unwanted = set()
        others = []
        for kind, ending in endings:
            xid = ending.xids[0]
            distance = self.distance(ending.time)
            if distance <= self.margin and (self._whole_from is None or precedes(xid, self._whole_from)):
                self.is_exact = False
            if len(ending.xids) > 1 or xid in self._open:
                continue
            if distance > self.margin or kind not in records.COMMITS:
                unwanted.add(xid)
            elif xid not in concerned and split_file_key(last_files.get(xid, 0))[0] == self.database_oid:
                others.append((distance, xid))
        further = {xid for _, xid in sorted(others)[self.nearest :]}
        self.left_out += len(further)
        return unwanted | further
