"""Indexing WAL range by range as it arrives: its commits, last whole record, and changes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from pgbr.postgres.servers.server_tools import ServerTools
from pgbr.postgres.wal.lsn import format_lsn, parse_segment_name, segment_start
from pgbr.postgres.wal.records import PAGE_BYTES, Segments
from pgbr.postgres.wal.row_counts import RowChanges, RowCounter
from pgbr.postgres.wal.transactions import Barrier, BarrierCause, Event, TransactionTracker
from pgbr.postgres.wal.waldump import Record, Scan, UnreadableWal, commit_time

MIN_ROWS = 10  # Smaller transactions are not reported, even if they empty a table.
COPY_BYTES = 1 << 20
MINIMAL_WAL = re.compile(r"PARAMETER_CHANGE .* wal_level=minimal\b")


@dataclass
class RangeIndex:
    """The records that end inside a range of WAL.

    `records_end_lsn` is before `start_lsn` if the range is in the middle of a long record. Commit times are
    not quite in LSN order, so `first_commit_at` is the earliest and `last_commit_at` the latest.
    `commit_minutes` counts the commits by `minute_of` their time. `counter` is the state at the range's end.
    """

    timeline: int
    start_lsn: int
    end_lsn: int
    records_end_lsn: int
    commits: int = 0
    first_commit_at: datetime | None = None
    last_commit_at: datetime | None = None
    commit_minutes: dict[str, int] = field(default_factory=dict)
    events: list[Event] = field(default_factory=list)
    transactions: list[RowChanges] = field(default_factory=list)
    counter: RowCounter | None = None

    @property
    def barriers(self) -> list[Barrier]:
        return [event for event in self.events if isinstance(event, Barrier)]


def minute_of(time: datetime) -> str:
    """Return the number of whole minutes since the Unix epoch, as a JSON key."""
    return str(int(time.timestamp()) // 60)


class WalIndexer:
    """Indexes consecutive ranges, and remembers the records and transactions that span them.

    `folder` is a private directory, in which it keeps a copy of the segments that it still needs.
    """

    def __init__(self, tools: ServerTools, folder: Path, segment_bytes: int) -> None:
        folder.mkdir(mode=0o700, exist_ok=True)
        self._tools = tools
        self._major = tools.version[0] if tools.version else 0
        self._segments = Segments(folder, segment_bytes)
        # The next record and the open transactions, by the timeline and LSN at which a range may start.
        self._states: dict[tuple[int, int], tuple[int, TransactionTracker, RowCounter]] = {}
        self._resumed: dict[tuple[int, int], RowCounter] = {}

    def resume(self, timeline: int, lsn: int, counter: RowCounter) -> None:
        """Continue counting rows from the `counter` of another indexer's range that ended at `lsn`."""
        self._resumed = {(timeline, lsn): counter}

    def index(self, segment: Path, timeline: int, start_lsn: int, end_lsn: int | None = None) -> RangeIndex:
        """Index a range of the file `segment`, which may have any name and may still be written to.

        Without `end_lsn`, the range ends after the last whole record that has arrived, and is empty if there
        is no new one. With it, all bytes up to it must have arrived, or `UnreadableWal` is raised.

        A range normally starts where the previous one ended, or where it started in order to repeat it.
        Otherwise reading starts afresh at the start of the segment, and misses a record that began before it.
        To avoid that, index the previous segment first.
        """
        first_lsn = segment_start(start_lsn, self._segments.segment_bytes)
        state = self._states.get((timeline, start_lsn))
        self._discard_segments(before=state[0] if state else None)
        copied_lsn = self._copy(segment, first_lsn, start_lsn if state else first_lsn, end_lsn)
        state = state or (
            first_lsn,
            TransactionTracker(self._segments, self._major),
            RowCounter(MIN_ROWS),
        )
        self._states = {(timeline, start_lsn): state}

        scan, tracker = Scan(self._tools, self._segments, state[0], copied_lsn), state[1].copy()
        counter = self._resumed.get((timeline, start_lsn), state[2]).copy()
        index = RangeIndex(timeline, start_lsn, copied_lsn, start_lsn, counter=counter)
        self._read(scan, tracker, counter, index)
        if scan.damage and end_lsn is not None:
            raise UnreadableWal(f"The WAL after {format_lsn(scan.next_lsn)} is damaged: {scan.damage}")
        index.records_end_lsn = min(scan.next_lsn, copied_lsn)
        if end_lsn is None:
            index.end_lsn = max(index.records_end_lsn, start_lsn)
        self._states[timeline, index.end_lsn] = (scan.next_lsn, tracker, counter)
        return index

    def split_at_barriers(
        self, segment: Path, timeline: int, start_lsn: int, end_lsn: int | None = None
    ) -> Iterator[RangeIndex]:
        """Index like `index`, but yield consecutive ranges, in which each barrier has one to itself.

        No range is empty. If the caller gives up on one, its next call can start where that one started.
        """
        whole = self.index(segment, timeline, start_lsn, end_lsn)
        cuts = [lsn for barrier in whole.barriers for lsn in (barrier.lsn, barrier.end_lsn)]
        cuts += [lsn for _, lsn in self._resumed if start_lsn < lsn < whole.end_lsn]
        for cut in (*sorted(cuts), whole.end_lsn):
            if cut > start_lsn:
                yield self.index(segment, timeline, start_lsn, cut) if cuts else whole
                start_lsn = cut

    def _read(self, scan: Scan, tracker: TransactionTracker, counter: RowCounter, index: RangeIndex) -> None:
        records: list[Record] = []
        first_lsn = 0  # of the commits that end inside the range

        def count_rows(lines: str) -> None:
            found = counter.read(lines, records)
            index.transactions += [each for each in found if 0 < first_lsn <= each.lsn]
            records.clear()

        for record in scan.records(on_lines=count_rows):
            records.append(record)
            if cause := _barrier_cause(record):
                end_lsn = self._segments.record_end(record.lsn, record.length)
                index.events.append(Barrier(cause, record.lsn, end_lsn))
            if (time := commit_time(record)) is None:
                tracker.add(record)
                continue
            events = tracker.commit(record, time)
            if (
                record.lsn >= index.start_lsn
                or self._segments.record_end(record.lsn, record.length) > index.start_lsn
            ):
                first_lsn = first_lsn or record.lsn
                index.commits += 1
                minute = minute_of(time)
                index.commit_minutes[minute] = index.commit_minutes.get(minute, 0) + 1
                index.first_commit_at = min(index.first_commit_at or time, time)
                index.last_commit_at = max(index.last_commit_at or time, time)
                index.events += events

    def _copy(self, segment: Path, first_lsn: int, start_lsn: int, end_lsn: int | None) -> int:
        """Copy a range, by default up to the first unwritten page, and return where the copy ends."""
        size = self._segments.segment_bytes
        position = (start_lsn - first_lsn) // PAGE_BYTES * PAGE_BYTES
        end = size if end_lsn is None else end_lsn - first_lsn
        path = self._segments.path(first_lsn)
        path.touch(mode=0o600)
        with segment.open("rb") as source, path.open("r+b") as copy:
            copy.truncate(size)
            source.seek(position)
            copy.seek(position)
            step = PAGE_BYTES if end_lsn is None else COPY_BYTES
            while position < end and (piece := source.read(min(step, end - position))):
                if end_lsn is None and piece.startswith(b"\0\0"):  # A page starts with a magic number.
                    break
                position += copy.write(piece)
        if end_lsn is not None and position < end:
            raise UnreadableWal(f"The WAL segment {segment.name} ends before {format_lsn(end_lsn)}.")
        if (
            not position
        ):  # pg_waldump reads the segment size from an arbitrary file, and rejects an empty one.
            path.unlink()
        return max(first_lsn + position, start_lsn)

    def _discard_segments(self, before: int | None) -> None:
        """Delete the copies that end by `before`, or all of them."""
        size = self._segments.segment_bytes
        for path in self._segments.folder.iterdir():
            if before is None or parse_segment_name(path.name, size)[1] + size <= before:
                path.unlink()


def _barrier_cause(record: Record) -> BarrierCause | None:
    if record.manager == "Tablespace" and record.description.startswith("CREATE"):
        return BarrierCause.TABLESPACE
    if record.manager == "XLOG" and MINIMAL_WAL.match(record.description):
        return BarrierCause.MINIMAL_WAL
    return None
