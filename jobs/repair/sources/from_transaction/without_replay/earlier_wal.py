"""Evidence about definitions and sequences, from the WAL around the first selected commit."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from jobs.repair.sources.from_transaction.without_replay import NeedsReplay
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.sequences import ROW, SEQUENCE, Start
from pgbr.postgres.wal.walker import Batch, parsing
from pgbr.util.text import format_names

KINDS = records.COMMITS | {records.RUNNING, SEQUENCE}


def rule_out_newer(definers: Mapping[int, str], xid: int) -> None:
    """Spare the user the wait for a proof, if a definition is from a transaction that began after `xid`."""
    _require_none([name for definer, name in definers.items() if precedes(xid, definer)])


def _require_none(names: Collection[str]) -> None:
    if names:
        raise NeedsReplay(f"{format_names(set(names))} may have been altered since the mistake")


class EarlierWal:
    """Must be given the batches from a checkpoint on.

    By a sequence's file, `positions` has its last one before the commit.

    Comparing IDs would not prove that the `definers` committed first, because a transaction with an older ID
    can commit later. Either its commit must be seen, or a record of when it was no longer running.
    """

    def __init__(self, definers: Mapping[int, str], commit_lsn: int, major: int) -> None:
        self.positions: dict[int, Start] = {}
        self._unconfirmed = dict(definers)
        self._commit_lsn = commit_lsn
        self._major = major

    def read(self, batch: Batch) -> None:
        with parsing(batch):
            for lsn, start, length, xid, kind, file in batch.records:
                if kind not in KINDS or lsn >= self._commit_lsn:
                    continue
                record = batch.data[start : start + length]
                if kind == SEQUENCE:
                    self.positions[file] = Start(*ROW.unpack_from(record, -ROW.size))
                elif self._unconfirmed:
                    for ended in self._ended(record, xid, kind):
                        self._unconfirmed.pop(ended, None)

    def require_older_definitions(self) -> None:
        _require_none(self._unconfirmed.values())

    def _ended(self, record: bytes, xid: int, kind: int) -> list[int]:
        if kind in records.COMMITS:
            return records.read_ending(record, xid, kind, self._major).xids
        oldest = records.read_running(record, self._major).oldest_xid
        return [one for one in self._unconfirmed if precedes(one, oldest)]
