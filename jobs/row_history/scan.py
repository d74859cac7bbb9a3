"""One pass over the WAL of a stretch, from a checkpoint's redo point on."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime

from jobs.pitr.transactions.naming import user_changes
from jobs.pitr.transactions.summary import TransactionId
from jobs.row_history.following import Event, Follower
from jobs.row_history.layouts import Layout, Row
from jobs.row_history.matches import Collector, Commit
from jobs.row_history.period import Stretch
from jobs.row_history.result import Gap
from jobs.runtime.interface import JobFailed
from pgbr.invocation import command
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.commits import CommitReader
from pgbr.postgres.wal.heap import WRITE_KINDS, Change, HeapReader
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.rows import WrongLayout, split_row
from pgbr.postgres.wal.walker import Batch, parsing, split_file_key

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
UNCONFIRMED = "The table was rewritten later. It may have been unlogged, or in a file that was not recorded."


class Scan:
    """Passes the tables' changes to the collector, and finds the periods in which that misses some."""

    def __init__(
        self,
        stretch: Stretch,
        followers: list[Follower],
        heap: HeapReader,
        collector: Collector,
        major: int,
        databases: Mapping[int, int],
    ) -> None:
        """`databases` has the OID of the database of some transactions that began before the scan."""
        self.first_commit_at: datetime | None = None
        self._stretch = stretch
        self._followers = followers
        self._heap = heap
        self._collector = collector
        self._filter = collector.row_filter()
        # The files whose changes need only the filter's test. Any event that could change that clears it.
        self._settled: dict[int, Layout] = {}
        self._databases = dict(databases)
        self._counter = CommitReader(None, stretch.plan.timeline, major) if followers[0].is_search else None
        self._commits: dict[int, Commit] = {}  # those of the current batch that may have a match, by LSN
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
        settled = self._settled
        read_changes = self._heap.read
        row_filter = self._filter
        without_match = set()
        if self.first_commit_at is None:
            self._note_first_commit(batch)
        if self._has_older:
            self._note_databases(batch)
        with parsing(batch):
            for lsn, start, length, xid, kind, file in batch.records:
                if kind not in CONTROL_KINDS:
                    if file not in files:
                        continue
                    for change in read_changes(lsn, kind, file, data[start : start + length]):
                        layout = settled.get(file)
                        if not (layout and row_filter and row_filter.rules_out_bytes(change, layout)):
                            self._add(lsn, xid, file, change)
                elif kind not in records.ENDINGS:
                    self._read_state(kind, data[start : start + length])
                elif xid in writers or self._began_earlier(xid) or not records.is_plain(data, start, kind):
                    self._end(
                        lsn, kind, records.read_ending(data[start : start + length], xid, kind, self._major)
                    )
                else:
                    without_match.add(xid)
        if self._counter:
            self._count_rows(self._counter, batch, without_match)
        self._commits.clear()

    def finish(self) -> list[Gap]:
        self._collector.flush()
        faults = self._collector.listing.faults
        if NO_IMAGES in faults:
            raise JobFailed(f"{NO_IMAGES} `{command('pitr transactions')}` still lists the transactions.")
        for reason, (first, last) in faults.items():
            self._gaps.append(Gap(first, last, reason))
        period = self._stretch.since, self._stretch.until
        for follower in self._followers:
            if follower.is_private:
                self._add_gap(Gap(*period, PRIVATE), follower)
            elif follower.unconfirmed:
                self._add_gap(Gap(*period, UNCONFIRMED), follower)
            if follower.may_lack_partition():
                self._add_gap(Gap(*period, DETACHED_LATER), follower)
        return self._gaps

    def _note_first_commit(self, batch: Batch) -> None:
        with parsing(batch):
            for _, start, length, xid, kind, _ in batch.records:
                if kind in records.COMMITS:
                    record = batch.data[start : start + length]
                    self.first_commit_at = records.read_ending(record, xid, kind, self._major).time
                    return

    def _note_databases(self, batch: Batch) -> None:
        """A transaction writes to only one database, so one record shows which an older one is in."""
        for _, _, _, xid, kind, file in batch.records:
            if kind in WRITE_KINDS and self._began_earlier(xid):
                database_oid, _ = split_file_key(file)
                if database_oid:  # Otherwise it is a catalog of the whole server.
                    self._databases[xid] = database_oid

    def _count_rows(self, counter: CommitReader, batch: Batch, without_match: set[int]) -> None:
        """Count all rows of the transactions that may have a match, or may still get one."""
        for rows in user_changes(counter.read(batch, ignoring=without_match)):
            if commit := self._commits.get(rows.lsn):
                commit.rows = rows

    def _add(self, lsn: int, xid: int, file: int, change: Change) -> None:
        old, new, moves = change
        follower = self._files[file]
        if self._is_newly_promoted and (old is None or new is None):
            self._add_fault(xid, AFTER_FAILOVER)
            return
        layout = follower.layouts.get(file)
        if layout is None:
            if old is not None and new is not None:
                self._add_other(xid, file, old, new)
            return
        if follower.is_private or file in follower.copies:
            return
        if follower.unconfirmed or follower.empty:
            follower.saw_write(file)
        if file in follower.doubtful_files and not follower.is_attached(file, xid):
            self._add_fault(xid, NOT_ATTACHED)
        if old is None or new is None:
            self._add_fault(xid, NO_IMAGES if file in self._first_files else UNREADABLE)
            return
        row_filter = None if moves or self._moving else self._filter  # Either half of a move can match.
        if row_filter and file not in self._settled:
            if file not in follower.doubtful_files:
                self._settled[file] = layout
            if row_filter.rules_out_bytes(change, layout):
                return
        try:
            before = Row(layout, split_row(old, layout.shapes)) if old else None
            after = Row(layout, split_row(new, layout.shapes)) if new else None
        except WrongLayout:
            self._add_fault(xid, UNREADABLE)
            return
        if row_filter and row_filter.rules_out_values(before, after, layout):
            return
        self._writers.add(xid)
        # A move to another partition is a delete and then an insert, unless a trigger skips the insert.
        if self._moving and (xid, follower) in self._moving:
            if before:
                self._end_move(xid, follower)
            else:
                _, before = self._moving.pop((xid, follower))
        if moves and before and not follower.is_partition:  # Otherwise it may leave the table.
            self._moving[xid, follower] = lsn, before
            self._settled.clear()
        else:
            self._collector.add(lsn, xid, before, after, len(old) + len(new))

    def _add_fault(self, xid: int, reason: str) -> None:
        self._writers.add(xid)
        self._collector.add_fault(xid, reason)

    def _add_other(self, xid: int, file: int, old: bytes, new: bytes) -> None:
        if file in self._files[file].catalogs:
            self._settled.clear()
            self._definers.add(xid)
            self._writers.add(xid)
            for follower in self._followers:
                follower.read_catalog_row(file, xid, old, new)
        else:
            self._collector.add_chunk(old or new)

    def _end_move(self, xid: int, follower: Follower) -> None:
        lsn, row = self._moving.pop((xid, follower))
        self._collector.add(lsn, xid, row, None, 0)

    def _read_state(self, kind: int, record: bytes) -> None:
        self._settled.clear()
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

    def _is_elsewhere(self, ending: records.Ending) -> bool:
        """Return whether a transaction is known to have run in another database."""
        known = {ending.database_oid, *(self._databases.get(xid, 0) for xid in ending.xids)} - {0}
        return bool(known) and self._followers[0].database_oid not in known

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
                self._commits[lsn] = commit
                if self._began_earlier(xids[0]) and not self._is_elsewhere(ending):
                    self._collector.add_fault(xids[0], BEGAN_EARLIER)
        self._definers.difference_update(xids)
        self._collector.end(xids, commit)

    def _follow(self, follower: Follower, ending: records.Ending, transaction: TransactionId) -> None:
        self._settled.clear()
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
