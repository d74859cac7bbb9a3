"""Counting what other transactions did to a set's tables at that time, in case the user has missed some.

The rows between the first and the last commit are counted while the steps are read. Only a margin before and
after them takes more WAL.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import filterfalse, pairwise

from jobs.pitr.recovery.target import RecoveryTarget
from jobs.pitr.transactions.scan import read_commits, scan_starts, span_of
from jobs.pitr.windows import chains_of
from jobs.repair.engine.model.changes import OtherChanges
from jobs.repair.sources.from_transaction.wal import Commit
from jobs.runtime.control import JobControl
from pgbr.postgres.wal.control_records import time_of
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.walker import file_key

MIN_MARGIN, MAX_MARGIN = timedelta(seconds=5), timedelta(minutes=5)
MICROSECOND = timedelta(microseconds=1)

FileAndKind = tuple[int, str]


@dataclass(slots=True)
class _Total:
    """A number of rows, and the times of the first and the last commit that changed any."""

    rows: int
    first: datetime
    last: datetime


class UnselectedRows:
    """Sums the rows of transactions by file and kind of change, because a set's tables are not known yet."""

    def __init__(self) -> None:
        self._open: dict[int, dict[FileAndKind, int]] = defaultdict(dict)
        self._totals: dict[FileAndKind, _Total] = {}

    def add_rows(self, key: FileAndKind, xids: list[int], commits: Mapping[int, int]) -> None:
        """Add a row for each ID. Those in `commits`, as from `plain_endings`, need no call of `end`."""
        times = list(filter(None, map(commits.get, xids)))
        if times:
            self._count(key, len(times), time_of(min(times)))
            self._count(key, 0, time_of(max(times)))
        if len(times) < len(xids):
            for xid, rows in Counter(filterfalse(commits.__contains__, xids)).items():
                counts = self._open[xid]
                counts[key] = counts.get(key, 0) + rows

    def end_plain(self, commits: Mapping[int, int]) -> None:
        """Count the rows that these transactions had before their commits were known."""
        for xid in self._open.keys() & commits.keys():
            self.end([xid], time_of(commits[xid]))

    def files_of(self, xids: Iterable[int]) -> set[int]:
        """Return the files that a transaction has written to, unless it was ended."""
        files: set[int] = set()
        for xid in xids:
            files.update(file for file, _ in self._open.get(xid, ()))
        return files

    def end(self, xids: Iterable[int], time: datetime | None) -> None:
        """End a transaction. Without the `time` of a commit, its rows do not count."""
        for xid in xids:
            counts = self._open.pop(xid, None)
            if counts and time:
                for key, rows in counts.items():
                    self._count(key, rows, time)

    def add_commit(self, commit: RowChanges) -> None:
        for filenode, counts in commit.files.items():
            for kind, rows in counts.items():
                self._count((file_key(commit.database_oid, filenode), kind), rows, commit.time)

    def by_table(self, roots: Mapping[int, int]) -> list[OtherChanges]:
        """`roots` has the table's OID for each file of interest."""
        found: dict[tuple[int, str], OtherChanges] = {}
        for (file, kind), total in self._totals.items():
            if file in roots:
                since = _sortable(total.first - MICROSECOND)
                until = _sortable(total.last)
                root = roots[file]
                changes = found.setdefault((root, kind), OtherChanges(root, kind, 0, since, until))
                changes.rows += total.rows
                changes.since = min(changes.since, since)
                changes.until = max(changes.until, until)
        return list(found.values())

    def _count(self, key: FileAndKind, rows: int, time: datetime) -> None:
        total = self._totals.get(key)
        if total is None:
            total = self._totals[key] = _Total(0, time, time)
        total.rows += rows
        if time > total.last:
            total.last = time
        elif time < total.first:
            total.first = time


def count_unselected(
    between: UnselectedRows,
    target: RecoveryTarget,
    selected: Sequence[Commit],
    roots: Mapping[int, int],
    control: JobControl,
) -> list[OtherChanges]:
    """Add the margins to the rows `between` the commits, and count by table. Raises like `read_commits`."""
    for commit in _commits_in_margins(target, selected, roots, control):
        if not commit.creates_undo_table:
            between.add_commit(commit)
    return between.by_table(roots)


def _commits_in_margins(
    target: RecoveryTarget, selected: Sequence[Commit], roots: Mapping[int, int], control: JobControl
) -> Iterator[RowChanges]:
    # A script's first or last transaction lies outside the selected ones, by about one of its pauses.
    times = sorted(commit.time for commit in selected)
    longest_pause = max(later - earlier for earlier, later in pairwise(times))
    margin = min(max(2 * longest_pause, MIN_MARGIN), MAX_MARGIN)
    first = selected[0]
    last = selected[-1]
    for commit in _commits_of(target, first.time - margin, first.time + MIN_MARGIN, roots, control):
        if commit.lsn < first.stop.lsn:
            yield commit
    # Concurrent commits are not in the order of their times, so each period reaches into the set's.
    for commit in _commits_of(target, last.time - MIN_MARGIN, last.time + margin, roots, control):
        if commit.lsn > last.stop.lsn:
            yield commit


def _commits_of(
    target: RecoveryTarget, since: datetime, until: datetime, roots: Mapping[int, int], control: JobControl
) -> Iterator[RowChanges]:
    server = target.server
    for chain in chains_of(server):
        run, window = chain.run, chain.window
        if window is None:
            continue
        own_since = max(since, window.start)
        span = span_of(server, run, own_since, until)
        if span is None:
            continue
        first, end = span
        start = scan_starts(server, run, first)[0]
        commits = read_commits(server, run.timeline, start, end, target.keys, control, roots, since=own_since)
        for commit in commits:
            if own_since < commit.time <= until:
                yield commit


def _sortable(time: datetime) -> str:
    return time.isoformat(timespec="microseconds")
