"""Reading all of one transaction's records from the stored WAL.

Only the position of its commit is known. The WAL is therefore read backwards from there, a segment at a time,
until a record proves that the transaction's ID had not been assigned yet.
"""

from __future__ import annotations

import re
import shutil
import struct
from collections.abc import Callable, Collection
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path

from jobs.models.pitr import WalFile
from jobs.pitr.recovery.target import Route
from jobs.pitr.transactions.summary import TransactionId
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.invocation import command
from pgbr.postgres.servers.server_tools import ServerTools
from pgbr.postgres.wal.lsn import format_lsn, segment_name
from pgbr.postgres.wal.records import Segments
from pgbr.postgres.wal.target import Stop
from pgbr.postgres.wal.transactions import REMOVED_FILES, XIDS, ended_xids
from pgbr.postgres.wal.waldump import (
    ANY_RECORD,
    FIELDS,
    WITH_USER_TEXT,
    Record,
    Scan,
    UnreadableWal,
    commit_time,
)

# Both records are written while no transaction ID can be assigned.
NEXT_XID = re.compile(r"RUNNING_XACTS nextXid (\d+)|CHECKPOINT_SHUTDOWN .*?; xid \d+:(\d+)")
DESCRIPTIONS = "|".join((*WITH_USER_TEXT, "RUNNING_XACTS", "CHECKPOINT_SHUTDOWN"))
MANAGERS = r"\nrmgr: (LogicalMessage|Transaction|XLOG|Standby)"
WANTED = re.compile(rf"{MANAGERS}(?=[^d]*desc: (?:{DESCRIPTIONS})){FIELDS}", re.ASCII)
WITH_COMMITS = re.compile(rf"{MANAGERS}(?=[^d]*desc: (?:{DESCRIPTIONS}|COMMIT)){FIELDS}", re.ASCII)
REMAINING_BYTES = struct.Struct("=16xI")  # in a page's header, of the record that continues on it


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


class TransactionWal:
    """The WAL that leads to a commit. It downloads `segments` into the new directory `folder`."""

    def __init__(self, route: Route, tools: ServerTools, folder: Path, control: JobControl) -> None:
        folder.mkdir(mode=0o700)
        self.segments = Segments(folder / "segments", route.segment_bytes)
        self.segments.folder.mkdir()
        self._route, self._tools, self._control = route, tools, control
        self._downloads = folder / "downloads"
        self._fetched: set[int] = set()

    def read_commit(self, transaction: TransactionId) -> Commit:
        """Return the transaction's commit record, or raise `JobFailed` if the WAL has none there."""
        lsn = transaction.commit_lsn
        for start, files in self._route.segments(lsn).items():
            self._fetch(start, files)
        scan = Scan(self._tools, self.segments, lsn, self._route.plan.records_end_lsn)
        with closing(scan.records(ANY_RECORD)) as records:
            record = next(records, None)
        commit = self._as_commit(record) if record else None
        if commit and (commit.stop.lsn, commit.transaction.xid) == (lsn, transaction.xid):
            return replace(commit, transaction=transaction)
        raise JobFailed(
            f"The WAL of {self._route.target.server.name!r} has no commit of the transaction {transaction}. "
            f"`{command('pitr transactions')}` lists the IDs."
        )

    def read(
        self,
        commit: Commit,
        on_lines: Callable[[str], None],
        earlier: Collection[TransactionId] = (),
        on_commit: Callable[[Commit], None] | None = None,
    ) -> None:
        """Pass pg_waldump's lines for all WAL from the transaction's start to its commit to `on_lines`.

        The WAL also covers the start of the `earlier` transactions, and `on_commit` gets its other commits.
        The pieces are in no particular order, and their records are in `segments` during the call. Raise
        `StartNotStored`, `PgToolsError` or the errors of `Route.fetch`.
        """
        xids = [one.xid for one in (commit.transaction, *earlier)]
        oldest = min(xids, key=lambda xid: (xid - commit.transaction.xid + XIDS // 2) % XIDS)
        end_lsn, has_start = commit.stop.lsn, False
        for start, files in reversed(self._route.segments(0, end_lsn).items()):
            self._control.check()
            self._fetch(start, files)
            first_lsn = self._first_record(start)
            if not self._has_record(first_lsn, end_lsn):
                continue
            scan = Scan(self._tools, self.segments, first_lsn, end_lsn)
            for record in scan.records(WITH_COMMITS if on_commit else WANTED, on_lines):
                if found := NEXT_XID.match(record.description):
                    has_start |= (oldest - int(found[1] or found[2])) % XIDS < XIDS // 2
                elif on_commit and (other := self._as_commit(record)):
                    on_commit(other)
            if self.segments.record_end(scan.next_lsn, 1) <= end_lsn:
                raise UnreadableWal(
                    f"The stored WAL cannot be read after {format_lsn(scan.next_lsn)}, so the transaction's "
                    "rows cannot be found."
                )
            if has_start:
                return
            end_lsn = first_lsn
            for later in [each for each in self._fetched if each > end_lsn]:
                self._fetched.remove(later)
                self.segments.path(later).unlink()
        raise StartNotStored

    def close(self) -> None:
        shutil.rmtree(self.segments.folder.parent)

    def _as_commit(self, record: Record) -> Commit | None:
        time, xids = commit_time(record), ended_xids(record)
        if time is None or not xids:
            return None
        stop = Stop(record.lsn, self.segments.record_end(record.lsn, record.length), time)
        transaction = TransactionId(self._route.plan.timeline, record.lsn, xids[0])
        return Commit(
            transaction, stop, time, frozenset(xids), bool(REMOVED_FILES.search(record.description))
        )

    def _fetch(self, start: int, files: list[WalFile]) -> None:
        if start in self._fetched:
            return
        self._route.fetch(files, self._downloads, self._control)
        # A timeline's first segment begins with a copy of its parent's records.
        name = segment_name(max(file.timeline for file in files), start, self.segments.segment_bytes)
        (self._downloads / name).rename(self.segments.path(start))
        self._fetched.add(start)

    def _first_record(self, start: int) -> int:
        """Return the end of the record that continues in the segment at `start`, or else `start`."""
        with self.segments.path(start).open("rb") as segment:
            (remaining,) = REMAINING_BYTES.unpack(segment.read(REMAINING_BYTES.size))
        return self.segments.record_end(start, remaining) if remaining else start

    def _has_record(self, lsn: int, end_lsn: int) -> bool:
        """Return whether a record starts at `lsn`, unlike in the padding after a switch of segments."""
        return self.segments.record_end(lsn, 1) <= end_lsn and any(self.segments.read(lsn, 4))
