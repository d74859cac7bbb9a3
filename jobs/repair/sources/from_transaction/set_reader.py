"""Reading the WAL from the start of several transactions to their last commit.

That can be a day of WAL, nearly all about other tables. Their rows are only counted, and steps are written
for the files that the first transaction wrote to. If a later one wrote to others, a second pass adds those.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Sequence
from functools import partial
from typing import IO

from jobs.pitr.transactions.summary import TransactionId
from jobs.repair.sources.from_transaction.steps import (
    CREATE_FILE,
    KINDS,
    VERBS,
    Steps,
    file_name,
    is_pg_class,
)
from jobs.repair.sources.from_transaction.unselected import MIN_MARGIN, UnselectedRows
from jobs.repair.sources.from_transaction.wal import Commit, TransactionWal
from jobs.runtime.interface import JobFailed
from pgbr.invocation import command
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal import heap
from pgbr.postgres.wal.records import Header
from pgbr.postgres.wal.walker import Batch, parsing

COMMIT = "%d\t%s\t%d\n"  # a line of the file "commits"


class SetReader:
    """Writes the steps in the selected transactions' files, and the list of the commits among theirs.

    `checkpoints` has the LSN and the redo point of each one after the first commit.
    """

    def __init__(
        self, wal: TransactionWal, ids: Sequence[TransactionId], steps_file: IO[str], commits_file: IO[str]
    ) -> None:
        self.unselected = UnselectedRows()
        self.steps = Steps(steps_file, None, wal.major)
        self.checkpoints: list[tuple[int, int]] = []
        self._wal = wal
        self._ids = ids
        self._commits_file = commits_file
        self._missing = {(one.commit_lsn, one.xid): one for one in ids[:-1]}
        self._selected_lsns = {one.commit_lsn for one in ids}
        self._found: list[Commit] = []
        self._files: set[int] = set()

    def read(self, first: Commit) -> tuple[list[Commit], dict[str, int]]:
        """Return the selected commits in order, and their files with the first commit's LSN for each.

        Raise `JobFailed` if the WAL lacks a commit.
        """
        last = self._wal.read_commit(self._ids[-1])
        self._wal.read([first.transaction], partial(self._add_files, first.xids))
        # An unselected transaction may have begun before the first commit, and its rows must precede its own.
        read_all = partial(self._wal.read, self._ids, since=first.time - MIN_MARGIN)
        read_all(self._read_batch)
        if self._missing:
            raise JobFailed(
                f"The WAL that leads to {last.transaction} has no commit of the transaction "
                f"{next(iter(self._missing.values()))}. `{command('pitr transactions')}` lists the IDs."
            )
        write_commit(self._commits_file, last.xids, last.stop.lsn, is_selected=True)
        commits = [*self._found, last]
        files: dict[int, int] = {}
        for commit in reversed(commits):
            files |= dict.fromkeys(self.unselected.files_of(commit.xids), commit.stop.lsn)
        if later_files := {file for file in files if not self._has_steps(file)}:
            read_all(partial(self._add_steps, later_files))
        return commits, {file_name(file): lsn for file, lsn in files.items()}

    def _add_files(self, xids: Container[int], batch: Batch) -> None:
        for _, _, _, xid, kind, file in batch.records:
            if xid in xids and kind in heap.WRITE_KINDS:
                self._files.add(file)

    def _has_steps(self, file: int) -> bool:
        return file in self._files or is_pg_class(file)  # That shows pgbr's own transactions.

    def _add_steps(self, files: Container[int], batch: Batch) -> None:
        headers = [header for header in batch.records if header[5] in files]
        self.steps.read(Batch(batch.data, headers))

    def _read_batch(self, batch: Batch) -> None:
        writes: dict[tuple[int, int], list[Header]] = defaultdict(list)
        endings = []
        with parsing(batch):
            for header in batch.records:
                kind = header[4]
                if kind in KINDS:
                    writes[kind, header[5]].append(header)
                elif kind in records.ENDINGS:
                    endings.append(header)
                elif kind in records.CHECKPOINTS and header[0] > self._ids[0].commit_lsn:
                    lsn, start, length, *_ = header
                    checkpoint = records.read_checkpoint(batch.data[start : start + length], self._wal.major)
                    self.checkpoints.append((lsn, checkpoint.redo))
            plain = self._read_plain_commits(Batch(batch.data, endings))
            for (kind, file), headers in writes.items():
                self._read_writes(Batch(batch.data, headers), kind, file, plain)
            for lsn, start, length, xid, kind, _ in endings:
                if xid not in plain:
                    self._end(lsn, kind, xid, batch.data[start : start + length])

    def _read_plain_commits(self, endings: Batch) -> dict[int, int]:
        """List and return the unselected plain commits after the first selected one, which are nearly all."""
        first_lsn = self._ids[0].commit_lsn
        commits = []
        for header in endings.records:
            lsn, _, _, _, kind, _ = header
            if kind in records.COMMITS and lsn > first_lsn and lsn not in self._selected_lsns:
                commits.append(header)
        plain = records.plain_endings(Batch(endings.data, commits))
        lines = [COMMIT % (xid, False, lsn) for lsn, _, _, xid, _, _ in commits if xid in plain]
        self._commits_file.write("".join(lines))
        self.unselected.end_plain(plain)
        return plain

    def _read_writes(self, writes: Batch, kind: int, file: int, plain_commits: dict[int, int]) -> None:
        if kind == CREATE_FILE or self._has_steps(file):
            self.steps.read(writes)
        if kind != CREATE_FILE:
            xids = heap.row_writers(writes, kind, self._wal.major)
            self.unselected.add_rows((file, VERBS[kind]), xids, plain_commits)

    def _end(self, lsn: int, kind: int, xid: int, record: bytes) -> None:
        ending = records.read_ending(record, xid, kind, self._wal.major)
        if kind not in records.COMMITS or lsn < self._ids[0].commit_lsn:
            self.unselected.end(ending.xids, None)
            return
        selected = self._missing.pop((lsn, ending.xids[0]), None)
        write_commit(self._commits_file, ending.xids, lsn, is_selected=selected is not None)
        if selected:  # Its rows stay open in `unselected`, where they show its files.
            self._found.append(self._wal.as_commit(selected, ending, len(record)))
        else:
            self.unselected.end(ending.xids, ending.time if self.steps.own.isdisjoint(ending.xids) else None)


def write_commit(output: IO[str], xids: Iterable[int], lsn: int, *, is_selected: bool) -> None:
    for xid in xids:
        output.write(COMMIT % (xid, is_selected, lsn))
