"""Counting what other transactions did to a set's tables at that time, in case the user has missed some."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from itertools import pairwise

from jobs.pitr.recovery.target import RecoveryTarget
from jobs.pitr.transactions.scan import read_commits, scan_starts, span_of
from jobs.pitr.windows import chains_of
from jobs.repair.engine.model.changes import OtherChanges
from jobs.repair.sources.from_transaction.wal import Commit
from jobs.runtime.control import JobControl
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.walker import file_key

MIN_MARGIN, MAX_MARGIN = timedelta(seconds=5), timedelta(minutes=5)
MICROSECOND = timedelta(microseconds=1)


def count_unselected(
    target: RecoveryTarget, selected: Sequence[Commit], roots: Mapping[int, int], control: JobControl
) -> list[OtherChanges]:
    """Count by table and kind. `roots` has the table's OID for each file. Raises as `read_commits` does."""
    own = {(commit.stop.lsn, commit.transaction.xid) for commit in selected}
    found: dict[tuple[int, str], OtherChanges] = {}
    for commit in _commits_around(target, selected, roots, control):
        if (commit.lsn, commit.xids[0]) in own or commit.creates_undo_table:
            continue
        since, until = _sortable(commit.time - MICROSECOND), _sortable(commit.time)
        for filenode, counts in commit.files.items():
            root = roots.get(file_key(commit.database_oid, filenode))
            if root is None:
                continue
            for kind, rows in counts.items():
                total = found.setdefault((root, kind), OtherChanges(root, kind, 0, since, until))
                total.rows += rows
                total.since, total.until = min(total.since, since), max(total.until, until)
    return [total for total in found.values() if total.rows > 0]


def _commits_around(
    target: RecoveryTarget, selected: Sequence[Commit], roots: Mapping[int, int], control: JobControl
) -> Iterator[RowChanges]:
    # A script's first or last transaction lies outside the selected ones, by about one of its pauses.
    times = sorted(commit.time for commit in selected)
    longest_pause = max(later - earlier for earlier, later in pairwise(times))
    margin = min(max(2 * longest_pause, MIN_MARGIN), MAX_MARGIN)
    server = target.server
    for chain in chains_of(server):
        run, window = chain.run, chain.window
        if window is None:
            continue
        since, until = max(times[0] - margin, window.start), times[-1] + margin
        span = span_of(server, run, since, until)
        if span is None:
            continue
        first, end = span
        start = scan_starts(server, run, first)[0]
        for commit in read_commits(server, run.timeline, start, end, target.keys, control, roots):
            if since < commit.time <= until:
                yield commit


def _sortable(time: datetime) -> str:
    return time.isoformat(timespec="microseconds")
