"""One pass over the WAL of a stretch, from a checkpoint's redo point on."""

from __future__ import annotations

from dataclasses import replace

from jobs.pitr.transactions.summary import TransactionId
from jobs.row_history.following import Event, Follower
from jobs.row_history.layouts import Layout, Row
from jobs.row_history.matches import Collector, Commit
from jobs.row_history.period import Stretch
from jobs.row_history.result import Gap
from jobs.runtime.interface import JobFailed
from pgbr.invocation import command
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.heap import Change, HeapReader
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.rows import FLAGS_AT, HAS_VARIABLE_LENGTHS, WrongLayout, split_row
from pgbr.postgres.wal.walker import Batch, parsing

CONTROL_KINDS = records.ENDINGS | {*records.CHECKPOINTS, records.RUNNING, records.PROMOTION}
BEGAN_EARLIER = "A transaction began before the WAL that was read, so its first changes may be missing."
UNREADABLE = (
    "Some changed rows cannot be read, because the table was rewritten or its partition is gone, and their "
    "columns or pages are no longer known."
)
NO_IMAGES = (
    "The WAL lacks old rows of this table, as it does if the server ran with full_page_writes=off. A "
    "history needs that setting, which is on by default."
)
AFTER_FAILOVER = "Until the first checkpoint after a failover, the WAL lacks some old rows and values."
PRIVATE = (
    "The database did not exist yet, or a restore or a refresh was preparing it. Neither those changes nor "
    "those of an earlier database with its name are listed."
)
NOT_ATTACHED = "Some changes were made to a partition that may not have been attached at that time."
DETACHED_LATER = "A table with the same columns may have been a partition or a child until after this period."
UNPROVEN = "The table was rewritten later. It may have been unlogged, or in a file that was not recorded."


class Scan:
    """Passes the tables' changes to the collector, and finds the periods in which that misses some."""

    def __init__(
        self, stretch: Stretch, followers: list[Follower], heap: HeapReader, collector: Collector, major: int
    ) -> None:
        self._stretch = stretch
        self._followers = followers
        self._heap = heap
        self._collector = collector
        self._files = followers[0].files
        self._definers: set[int] = set()  # the open transactions that have written to a catalog
        self._major = major
        self._gaps: list[Gap] = []
        self._writers: set[int] = set()  # the open transactions that the collector knows
        self._moving: dict[tuple[int, Follower], tuple[int, Row]] = {}
        self._whole_from: int | None = None  # Transactions from this ID on began within the scan.
        self._has_older = True  # Others may still be running.
        self._first_files = set(self._files)  # The pages of others may have passed unnoticed.
        # A promoted standby logs images only for pages that are older than its last restartpoint, which can
        # precede the checkpoints that were read. Its own first checkpoint ends that.
        self._is_newly_promoted = False

    def read(self, batch: Batch) -> None:
        data = batch.data
        files = self._files
        writers = self._writers
        with parsing(batch):
            for lsn, start, length, xid, kind, file in batch.records:
                if kind not in CONTROL_KINDS:
                    if file in files:
                        for change in self._heap.read(lsn, kind, file, data[start : start + length]):
                            self._add(lsn, xid, file, change)
                elif kind not in records.ENDINGS:
                    self._read_state(kind, data[start : start + length])
                elif xid in writers or self._began_earlier(xid) or not records.is_plain(data, start, kind):
                    self._end(
                        lsn, kind, records.read_ending(data[start : start + length], xid, kind, self._major)
                    )

    def finish(self) -> list[Gap]:
        self._collector.flush()
        if NO_IMAGES in self._collector.faults:
            raise JobFailed(f"{NO_IMAGES} `{command('pitr transactions')}` still lists the transactions.")
        for reason, (first, last) in self._collector.faults.items():
            self._gaps.append(Gap(first, last, reason))
        period = self._stretch.since, self._stretch.until
        for follower in self._followers:
            if follower.is_private:
                self._add_gap(Gap(*period, PRIVATE), follower)
            elif follower.unproven:
                self._add_gap(Gap(*period, UNPROVEN), follower)
            if follower.may_lack_partition():
                self._add_gap(Gap(*period, DETACHED_LATER), follower)
        return self._gaps

    def _add(self, lsn: int, xid: int, file: int, change: Change) -> None:
        old, new, moves = change
        follower = self._files[file]
        if self._is_newly_promoted and (old is None or new is None):
            self._writers.add(xid)
            self._collector.add_fault(xid, AFTER_FAILOVER)
            return
        layout = follower.layouts.get(file)
        if layout is None:
            if old is not None and new is not None:
                self._add_other(xid, file, old, new)
            return
        if follower.is_private or file in follower.copies:
            return
        self._writers.add(xid)
        if follower.unproven or follower.empty:
            follower.saw_write(file)
        if not follower.is_attached(file, xid):
            self._collector.add_fault(xid, NOT_ATTACHED)
        if old is None or new is None:
            self._collector.add_fault(xid, NO_IMAGES if file in self._first_files else UNREADABLE)
            return
        if self._collector.text and not (moves or self._moving or _may_have_text(old, new, layout)):
            return
        try:
            before = Row(layout, split_row(old, layout.shapes)) if old else None
            after = Row(layout, split_row(new, layout.shapes)) if new else None
        except WrongLayout:
            self._collector.add_fault(xid, UNREADABLE)
            return
        # A move to another partition is a delete and then an insert, unless a trigger skips the insert.
        if self._moving and (xid, follower) in self._moving:
            if before:
                self._end_move(xid, follower)
            else:
                _, before = self._moving.pop((xid, follower))
        if moves and before and not follower.is_partition:  # Otherwise it may leave the table.
            self._moving[xid, follower] = lsn, before
        else:
            self._collector.add(lsn, xid, before, after, len(old) + len(new))

    def _add_other(self, xid: int, file: int, old: bytes, new: bytes) -> None:
        if file in self._files[file].catalogs:
            self._definers.add(xid)
            for follower in self._followers:
                follower.read_catalog_row(file, xid, old, new)
        else:
            self._collector.add_chunk(old or new)

    def _end_move(self, xid: int, follower: Follower) -> None:
        lsn, row = self._moving.pop((xid, follower))
        self._collector.add(lsn, xid, row, None, 0)

    def _read_state(self, kind: int, record: bytes) -> None:
        if kind == records.PROMOTION:
            self._is_newly_promoted = True
        elif kind == records.RUNNING:
            running = records.read_running(record, self._major)
            self._whole_from = self._whole_from or running.next_xid
            self._has_older = self._began_earlier(running.oldest_xid)
            for follower in self._followers:
                follower.advance(running.oldest_xid)
        else:
            checkpoint = records.read_checkpoint(record, self._major)
            self._is_newly_promoted = False
            self._heap.checkpoint(checkpoint.redo)
            if self._began_earlier(checkpoint.next_xid):
                self._whole_from = checkpoint.next_xid

    def _began_earlier(self, xid: int) -> bool:
        return self._has_older and (self._whole_from is None or precedes(xid, self._whole_from))

    def _end(self, lsn: int, kind: int, ending: records.Ending) -> None:
        xids, stretch, commit = ending.xids, self._stretch, None
        self._writers.difference_update(xids)
        if self._moving:
            for xid, follower in list(self._moving):
                if xid in xids:
                    self._end_move(xid, follower)
        if kind in records.COMMITS:
            transaction = stretch.timeline_at(lsn), lsn, xids[0]
            if ending.invalidated or ending.removed_files or not self._definers.isdisjoint(xids):
                for follower in self._followers:
                    self._follow(follower, ending, TransactionId(*transaction))
            if stretch.since <= ending.time <= stretch.until:
                commit = Commit(transaction, ending.time, not self._followers[0].own_xids.isdisjoint(xids))
                if self._began_earlier(xids[0]):
                    self._collector.add_fault(xids[0], BEGAN_EARLIER)
        self._definers.difference_update(xids)
        self._collector.end(xids, commit)

    def _follow(self, follower: Follower, ending: records.Ending, transaction: TransactionId) -> None:
        was_private = follower.is_private
        events = follower.commit(ending)
        if was_private:
            events = [] if follower.is_private else [Event(PRIVATE, before=True)]
        for event in dict.fromkeys(events):
            if event.before:
                gap = Gap(self._stretch.since, ending.time, event.reason)
            elif event.after:
                gap = Gap(ending.time, self._stretch.until, event.reason)
            else:
                gap = Gap(ending.time, ending.time, event.reason, str(transaction), event.only_values)
            self._add_gap(gap, follower)

    def _add_gap(self, gap: Gap, follower: Follower) -> None:
        start = max(gap.start, self._stretch.since)
        end = min(gap.end, self._stretch.until)
        if start <= end:
            self._gaps.append(replace(gap, start=start, end=end, tables=(follower.name,)))


def _may_have_text(old: bytes, new: bytes, layout: Layout) -> bool:
    """Return False for rows that have only numbers, times and NULLs, without splitting them."""
    for row in (old, new):
        if row and row[FLAGS_AT] & HAS_VARIABLE_LENGTHS:
            return True
    return layout.has_missing_values
