"""Reading all of some transactions' records from the stored WAL.

Only the positions of their commits are known. The WAL is therefore read backwards from the first, a few
segments at a time, until a record proves that the oldest transaction's ID had not been assigned yet.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from jobs.pitr.recovery.route_records import read_route
from jobs.pitr.recovery.target import Route
from jobs.pitr.transactions.summary import TransactionId
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.invocation import command
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.records import Segments
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.target import Stop
from pgbr.postgres.wal.walker import Batch, parsing

# Both records are written while no transaction ID can be assigned.
WITH_NEXT_XID = (records.RUNNING, records.SHUTDOWN_CHECKPOINT)
MAX_PART_SEGMENTS = 4


@dataclass(frozen=True)
class Commit:
    """A commit record. `xids` are the transaction's own ID and those of the subtransactions that it kept."""

    transaction: TransactionId
    stop: Stop
    time: datetime
    xids: frozenset[int]
    removes_files: bool


class StartNotStored(Exception):
    """The stored WAL does not reach back to the transaction's first record."""


@dataclass(frozen=True)
class TransactionWal:
    """The WAL that leads to the commit at the end of `route`. `folder` is for temporary files."""

    route: Route
    folder: Path
    control: JobControl

    @property
    def major(self) -> int:
        return self.route.target.server.major or 0

    def read_commit(self, transaction: TransactionId) -> Commit:
        """Return the transaction's commit record, or raise `JobFailed` if the WAL has none there."""
        with self._batches(transaction.commit_lsn, self.route.plan.records_end_lsn) as batches:
            batch = next(batches, None)
        if batch:
            lsn, start, length, xid, kind, _ = batch.records[0]
            if lsn == transaction.commit_lsn and kind in records.COMMITS:
                with parsing(batch):
                    ending = records.read_ending(batch.data[start : start + length], xid, kind, self.major)
                if ending.xids[0] == transaction.xid:
                    return self.as_commit(transaction, ending, length)
        raise JobFailed(
            f"The WAL of {self.route.target.server.name!r} has no commit of the transaction {transaction}. "
            f"`{command('pitr transactions')}` lists the IDs."
        )

    def as_commit(self, transaction: TransactionId, ending: records.Ending, length: int) -> Commit:
        """`length` is that of the commit record."""
        end_lsn = Segments(self.folder, self.route.segment_bytes).record_end(transaction.commit_lsn, length)
        stop = Stop(transaction.commit_lsn, end_lsn, ending.time)
        return Commit(transaction, stop, ending.time, frozenset(ending.xids), bool(ending.removed_files))

    def read(
        self, ids: Sequence[TransactionId], on_batch: Callable[[Batch], None], since: datetime | None = None
    ) -> None:
        """Pass each record from the start of the transactions until their last commit to `on_batch`, once.

        The WAL is in order from the segment with the first commit on, or from the one before `since`.
        Earlier parts follow, the latest first. Raise `StartNotStored`, `PgToolsError` or the errors of
        `Route.fetch`.
        """
        oldest = ids[0].xid
        for transaction in ids:
            if precedes(transaction.xid, oldest):
                oldest = transaction.xid
        ordered_lsn = ids[0].commit_lsn
        for file in self.route.plan.files:
            if since and file.last_commit_at and file.last_commit_at >= since:
                ordered_lsn = min(ordered_lsn, file.start_lsn - self.route.segment_bytes)
        starts = list(self.route.segments(0, max(ordered_lsn, min(self.route.segments(0)))))
        end_lsn = ids[-1].commit_lsn
        for start in _parts_backwards(starts):
            has_start = False
            with self._batches(start, end_lsn) as batches:
                for batch in batches:
                    on_batch(batch)
                    has_start = has_start or self._precedes_start(batch, oldest)
                    end_lsn = min(end_lsn, batch.records[0][0])
            if has_start:
                return
        raise StartNotStored

    def _batches(self, start_lsn: int, end_lsn: int) -> closing[Generator[Batch]]:
        return closing(read_route(self.route, start_lsn, end_lsn, self.folder, self.control))

    def _precedes_start(self, batch: Batch, xid: int) -> bool:
        """Return whether a batch has a record from before the ID `xid` was assigned."""
        with parsing(batch):
            for _, start, length, _, kind, _ in batch.records:
                if kind in WITH_NEXT_XID:
                    read = records.read_running if kind == records.RUNNING else records.read_checkpoint
                    if not precedes(xid, read(batch.data[start : start + length], self.major).next_xid):
                        return True
        return False


def _parts_backwards(starts: Sequence[int]) -> Iterator[int]:
    """Yield the starts of ever longer parts, the latest first.

    Each part also downloads the segment after it, in which its last record ends. Longer parts do that less
    often, but most transactions began in the last segment or the one before.
    """
    position = len(starts)
    while position:
        length = min(max(len(starts) - position, 1), MAX_PART_SEGMENTS)
        position = max(position - length, 0)
        yield starts[position]
