"""What the stored WAL shows of the target's sequences since a repair's source.

A dump has a sequence's exact position. The WAL has one that is up to `SequenceColumn.margin` ahead, or too
low if an open transaction has called setval().
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from jobs.errors import ServiceError
from jobs.models import PitrServer
from jobs.models.pitr import WalGap
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.transactions.scan import files_of, read_batches
from jobs.pitr.wal.wal_files import segment_bytes_of
from jobs.pitr.windows import chains_of
from jobs.repair.engine.tables.key_columns import SequenceColumn
from jobs.repair.keys.deletes import Deletes
from jobs.repair.keys.verdict import Range
from jobs.runtime.control import JobControl
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.wal.control_records import COMMITS, ENDINGS, is_plain, read_ending
from pgbr.postgres.wal.heap import DELETE, INSERT, MULTI_INSERT, NEW_PAGE, UPDATES
from pgbr.postgres.wal.lsn import segment_start
from pgbr.postgres.wal.sequences import Start, starts_since
from pgbr.postgres.wal.walker import Batch, parsing, split_file_key
from pgbr.storage.base import StoreError

INSERTS = frozenset({INSERT, MULTI_INSERT, INSERT | NEW_PAGE, MULTI_INSERT | NEW_PAGE})
MAX_WAL_BYTES = 4 * 2**30  # This much WAL is searched for sequences that went back.
EARLIER_WAL_BYTES = 32 * 2**20  # It starts before the source's time, as setval() acts before its commit.
SEQUENCE_FILES = """
SELECT unnest(ARRAY[oid, relfilenode])::bigint, oid::bigint FROM pg_class WHERE relkind = 'S'
"""


class SetBack(NamedTuple):
    """A position to which a sequence may have been set, at about a `time`.

    If it may only have dropped the numbers that were logged ahead, `used_lsn` is where it went on, if at all.
    """

    position: int
    time: datetime | None
    used_lsn: int | None

    def endangers(self, key: int, seen_at: int) -> bool:
        """Return whether the sequence may then have issued a key again, which a row had at an LSN."""
        return self.position < key and (self.used_lsn is None or seen_at < self.used_lsn)


@dataclass
class SequenceLog:
    """The `starts` of the sequences by filenode. `error` says why the reading failed, if it did.

    It `is_complete` if it covers the time from the source until now. That is not known if the source
    `is_backup`, which can be older than the WAL. It `reaches_back` if a recovery window began before the
    source. `deleters` has by filenode the last transaction that deleted a row since then.
    `first_deletes` and `last_inserts` have by filenode the positions of those records.
    """

    is_backup: bool
    starts: dict[int, list[Start]] = field(default_factory=dict)
    is_complete: bool = False
    error: str = ""
    reaches_back: bool = False
    deleters: dict[int, int] = field(default_factory=dict)
    first_deletes: dict[int, int] = field(default_factory=dict)
    last_inserts: dict[int, int] = field(default_factory=dict)
    _owners: dict[int, int] = field(default_factory=dict)  # the OID of each known file's sequence

    def read(
        self, server: PitrServer, since: datetime, database_oid: int, keys: Sequence[str], control: JobControl
    ) -> None:
        is_stored = wait_until_stored(server, is_running=False)  # It may have a set-back from seconds ago.
        if is_stored and not self.is_backup:
            self.is_complete = not WalGap.objects.filter(server=server, detected_at__gt=since).exists()
        self.reaches_back = any(chain.window and chain.window.start <= since for chain in chains_of(server))
        batches = self._noting_deletes(
            self._batches(server, since, keys, control), since, server.major or 0, database_oid
        )
        for file, starts in starts_since(batches, since, server.major or 0).items():
            database, filenode = split_file_key(file)
            if database == database_oid:
                self.starts[filenode] = starts

    def _noting_deletes(
        self, batches: Iterator[Batch], since: datetime, major: int, database_oid: int
    ) -> Iterator[Batch]:
        deletes = Deletes()
        first_deletes: dict[int, int] = {}
        last_inserts: dict[int, int] = {}
        is_reached = False
        for batch in batches:
            with parsing(batch):
                for lsn, start, length, xid, kind, file in batch.records:
                    if kind == DELETE:
                        deletes.add(xid, file, lsn)
                        first_deletes.setdefault(file, lsn)
                    elif kind in INSERTS:
                        last_inserts[file] = lsn
                    elif kind in ENDINGS:
                        if is_reached and not deletes.is_open(xid) and is_plain(batch.data, start, kind):
                            continue
                        ending = read_ending(batch.data[start : start + length], xid, kind, major)
                        is_reached = is_reached or (kind in COMMITS and ending.time > since)
                        if is_reached and kind in COMMITS:
                            deletes.keep(ending.xids)
                        else:
                            deletes.discard(ending.xids)
            yield batch
        self.deleters = _by_filenode(deletes.deleters(), database_oid)
        self.first_deletes = _by_filenode(first_deletes, database_oid)
        self.last_inserts = _by_filenode(last_inserts, database_oid)

    def has_insert_after_delete(self, filenodes: Sequence[int]) -> bool:
        """Return whether a new row can have taken the key of a deleted one, given a table's files."""
        deletes = [self.first_deletes[file] for file in filenodes if file in self.first_deletes]
        inserts = [self.last_inserts[file] for file in filenodes if file in self.last_inserts]
        return bool(deletes and inserts) and min(deletes) < max(inserts)

    def _batches(
        self, server: PitrServer, since: datetime, keys: Sequence[str], control: JobControl
    ) -> Iterator[Batch]:
        remaining = MAX_WAL_BYTES
        size = segment_bytes_of(server)
        for run in sorted((chain.run for chain in chains_of(server)), key=lambda run: run.start_lsn):
            first = files_of(server, run).filter(last_commit_at__gte=since).order_by("start_lsn").first()
            if first is None:
                continue
            # A segment is read from its start, which a run may lack.
            start = segment_start(max(first.start_lsn - EARLIER_WAL_BYTES, run.start_lsn + size - 1), size)
            try:
                for batch in read_batches(server, run.timeline, start, run.end_lsn, keys, control, UPDATES):
                    yield batch
                    remaining -= len(batch.data)
                    if remaining < 0:
                        self.is_complete = False
                        return
            except (ServiceError, PgToolsError, StoreError, CannotDecrypt) as error:
                control.check()
                self.is_complete = False
                self.error = str(error)

    def lowest_position(self, key: SequenceColumn, source: int) -> int:
        """Return how far the sequence had certainly come before the source, which has this position."""
        if self.is_backup:
            return source
        lowest = source - key.margin
        for start in self.starts.get(key.filenode, []):
            if start.was_open and start.is_called and not start.was_set:
                lowest = min(lowest, start.value)  # The inserts of an open transaction may have begun there.
        return lowest

    def shows_creation(self, key: SequenceColumn) -> bool:
        """Return whether the log begins with the sequence's creation. Its OID names its first file."""
        return key.oid in self.starts and not self.starts[key.oid][0].is_called

    def set_backs(self, session: Session, key: SequenceColumn, *, is_restored: bool = False) -> set[SetBack]:
        """Return the set-backs in the sequence's file, and in the files that it may have left.

        Most forms of ALTER SEQUENCE give it a file with a higher number, and nothing records which one it
        left. So each file in between counts as its own, unless it belongs to another sequence. If it is new,
        as after a change from serial to identity, each older file may be that of its predecessor.
        """
        may_be_new = any(one.next_commit_at and not one.is_called for one in self.starts.get(key.oid, []))
        oldest = 0 if may_be_new and not is_restored else key.oid
        left = set()
        if oldest < key.filenode:
            left = {file for file in self.starts if oldest < file < key.filenode}
        if left:
            self._owners = self._owners or dict(session.execute(SEQUENCE_FILES))
            left = {file for file in left if self._owners.get(file, key.oid) == key.oid}
        if key.oid != key.filenode:
            left.add(key.oid)
        found = set(_set_backs_in(self.starts.get(key.filenode, []), key))
        for file in left:
            # The first nextval() after a start is logged, so a file's last start was never used.
            used = [start for start in self.starts.get(file, []) if start.following is not None]
            found.update(_set_backs_in(used, key))
        return found

    def ever_passed(self, key: SequenceColumn, source: int | None) -> int | None:
        """Return the highest number that the sequence is known to have passed, or None if it may be any."""
        starts = [] if self.is_backup else self.starts.get(key.filenode, [])
        was_altered = key.filenode != key.oid
        # An unused sequence may have been restarted. In the WAL, a renamed one looks unused too.
        if not source and (was_altered or any(start.next_commit_at for start in starts)):
            return None
        positions = [source or 0]
        for start in starts:
            may_be_restart = (
                was_altered and not start.is_called
            )  # Unlike setval(), that waits for its commit.
            if start.highest_before is not None:
                positions.append(start.highest_before)
            elif start.was_open and not may_be_restart:
                return None
        return max(positions)

    def narrow(self, key: SequenceColumn, then: Range, now: int, *, is_known: bool) -> Range:
        """Return a closer range for the position in the source. Unless that `is_known`, `then` is a guess."""
        if key.filenode not in self.starts or (self.is_backup and is_known):
            return then
        lowest, highest = then
        first = self.starts[key.filenode][0]
        if first.was_set:  # Its next use would have been logged.
            return Range(first.last_issued, first.last_issued)
        # The first nextval() that is logged after the source shows from where the sequence went on.
        if first.next_commit_at is None or first.was_open:
            if first.following is not None and first.following > first.value:
                highest = min(highest, first.following - key.margin)
        elif first.is_called:
            lowest = min(lowest, first.value - key.margin)
            if not _may_be_setval(first, key, now):
                highest = min(highest, first.value - key.margin)
            elif not is_known:
                highest = min(highest, first.value)
        return Range(min(lowest, highest), highest)

    def was_set_ahead(self, key: SequenceColumn) -> bool:
        """Return whether the sequence skipped numbers, as people make it do once it runs into imports."""
        if key.filenode not in self.starts:
            return False
        first = self.starts[key.filenode][0]
        if not first.is_called or first.following is None:  # An unused sequence has run into nothing.
            return False
        return first.following > first.value + key.margin


def _by_filenode(by_file: dict[int, int], database_oid: int) -> dict[int, int]:
    found = {}
    for file, value in by_file.items():
        database, filenode = split_file_key(file)
        if database == database_oid:
            found[filenode] = value
    return found


def _set_backs_in(starts: Sequence[Start], key: SequenceColumn) -> Iterator[SetBack]:
    """A restore creates a sequence and then sets it, so a restart that issued no number does not count."""
    restarts = [start for start in starts if not start.is_called]
    first_uses = {start.value + key.margin - key.increment for start in restarts}
    for start in starts:
        is_before_source = start is starts[0] and start.next_commit_at is None
        if is_before_source or not start.may_be_set:
            continue
        if start.is_called and start.value in first_uses:
            continue
        if not start.is_called and start.following not in (None, *first_uses):
            continue
        is_far = start.highest_before is not None and start.last_issued < start.highest_before - key.margin
        yield SetBack(start.last_issued, start.next_commit_at, None if is_far else start.following_lsn)


def _may_be_setval(start: Start, key: SequenceColumn, now: int) -> bool:
    """Return whether the sequence went on from exactly this value, as after setval() or ALTER SEQUENCE."""
    if start.following is None:
        return now == start.value
    return start.following in (start.value, start.value + key.margin)
