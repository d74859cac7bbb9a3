"""Reading the WAL of a route, from early enough that it has the old rows of some transactions."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from functools import partial
from pathlib import Path

from jobs.pitr.recovery.target import Route
from jobs.pitr.wal.stored_records import read_records
from jobs.runtime.control import JobControl
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.walker import Batch, parsing

LOOKBACK_BYTES = 2**30  # before the last checkpoint, for a transaction that was running then
MARKS = frozenset({*records.CHECKPOINTS, records.RUNNING})

Mark = records.Checkpoint | records.Running


def read_route(
    route: Route, start_lsn: int, end_lsn: int, folder: Path, control: JobControl
) -> Generator[Batch]:
    fetch, span = partial(route.fetch, control=control), range(start_lsn, end_lsn)
    return read_records(route.target.server, route.plan.files, span, fetch, folder, control)


def find_start(
    route: Route, lsn: int, folder: Path, control: JobControl, oldest_xid: int | None = None
) -> int:
    """Return a redo point before `oldest_xid` began, by default the oldest that was running at `lsn`.

    If that is too long ago, return a later one. `lsn` must not precede the route's base backup.
    """
    lsn -= lsn % 8  # That of a row can be inside its record, whose length must not be cut.
    first_lsn = min(route.segments(0))
    checkpoints: list[records.Checkpoint] = []
    for mark in _marks_before(route, lsn, folder, control):
        if isinstance(mark, records.Running):
            oldest_xid = oldest_xid or mark.oldest_xid
        elif mark.redo >= first_lsn:
            checkpoints.append(mark)
        if not checkpoints:
            continue
        is_early_enough = oldest_xid and not precedes(oldest_xid, checkpoints[-1].next_xid)
        if is_early_enough or checkpoints[0].redo - checkpoints[-1].redo > LOOKBACK_BYTES:
            break
    return checkpoints[-1].redo if checkpoints else route.plan.base.start_lsn


def _marks_before(route: Route, lsn: int, folder: Path, control: JobControl) -> Iterator[Mark]:
    """Yield the checkpoints and the lists of running transactions, latest first."""
    major = route.target.server.major or 0
    for first in reversed(route.segments(0, lsn)):
        marks: list[Mark] = []
        for batch in read_route(route, first, min(first + route.segment_bytes, lsn), folder, control):
            with parsing(batch):
                for _, start, length, _, kind, _ in batch.records:
                    if kind in MARKS:
                        read = records.read_running if kind == records.RUNNING else records.read_checkpoint
                        marks.append(read(batch.data[start : start + length], major))
        yield from reversed(marks)
