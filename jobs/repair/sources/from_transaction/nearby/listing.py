"""Reading the commits around the selected ones, and the rows that they changed."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Container, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from django.db import DatabaseError

from jobs.errors import ServiceError
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.recovery.route_records import find_start
from jobs.pitr.transactions.naming import Namer, user_changes
from jobs.pitr.transactions.scan import read_batches, scan_starts, span_of
from jobs.pitr.transactions.summary import Transaction
from jobs.pitr.wal.wal_files import segment_bytes_of
from jobs.pitr.windows import Run, chains_of
from jobs.repair.decoding.catalog import read_labels
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.nearby import MARGIN_SECONDS, Nearby, NearbyValues
from jobs.repair.engine.repeats import reverted_transactions
from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.links import read_links
from jobs.repair.orders.source import Transactions
from jobs.repair.sources.from_transaction.nearby.effects import Effect, Printer
from jobs.repair.sources.from_transaction.nearby.lines import MAX_OTHERS, Findings, Lines
from jobs.repair.sources.from_transaction.nearby.record_filter import RecordFilter
from jobs.repair.sources.from_transaction.nearby.related_rows import (
    KeyReader,
    Write,
    count_deleted_soon,
    find_relations,
    key_readers,
    linked_filenodes,
)
from jobs.repair.sources.from_transaction.nearby.scripts import Script
from jobs.repair.sources.from_transaction.selected import plan_routes
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.wal.commits import CommitReader
from pgbr.postgres.wal.heap import LoggedChange, changes_in
from pgbr.postgres.wal.lsn import segment_start
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.rows import data_of
from pgbr.postgres.wal.walker import Batch, file_key
from pgbr.storage.base import StoreError

MARGIN = timedelta(seconds=MARGIN_SECONDS)
REACHES = (1, 8, 64)  # A script is followed for this many margins, as far as needed.
MAX_QUIET_COMMITS = 100  # Among more, only one that is in order is followed, because that costs time.
MAX_COMMITS = 50_000
MAX_ROWS = 200_000
MAX_ROWS_EACH = 20_000  # of one transaction


class _Part(NamedTuple):
    """The nearby commits in a part of the WAL, which ends at `end_lsn`."""

    commits: list[RowChanges]
    end_lsn: int


class _Commits(NamedTuple):
    """The nearby commits in a span, and how many were not read. Unless `is_exact`, some may begin earlier."""

    commits: list[RowChanges]
    unlisted: int
    is_exact: bool


class _Reading(NamedTuple):
    """The commits within some reach of the selected ones. `unlisted` counts those that were not read."""

    commits: list[RowChanges]
    findings: Findings
    script: Script
    unlisted: int


class NearbyReader:
    """`live` is the database in which the transactions ran."""

    def __init__(
        self, source: Transactions, keys: Sequence[str], live: Conninfo, folder: Path, control: JobControl
    ) -> None:
        self._ids = source.ids
        self._keys = keys
        self._live = live
        self._folder = folder
        self._control = control
        self._server = source.server
        self._major = self._server.major or 0
        self._times = sorted([source.first_commit_at, source.last_commit_at])
        self._own = {one.commit_lsn for one in source.ids}
        self._database_oid = source.database_oid
        self._is_complete = True
        self._commit_count = 0
        self._values: list[NearbyValues] = []
        self._deleted_soon: dict[int, int] = {}

    def add_to(self, changes: Changes) -> Changes:
        """Return the saved changes with the list. The revert does not need that, so a failure only warns."""
        self._times = sorted([*self._times, *map(datetime.fromisoformat, changes.commit_times)])
        try:
            nearby = self._read(self._record_filter([table.oid for table in changes.tables]))
            changes = replace(
                changes, nearby=nearby, nearby_values=self._values, deleted_soon=self._deleted_soon
            )
        except (ServiceError, JobFailed, PgToolsError, StoreError, CannotDecrypt, DatabaseError) as error:
            self._control.check()
            changes.unchecked.append(f"pgbr could not look for other transactions of this action. {error}")
        changes.save()
        return changes

    @contextmanager
    def _live_session(self) -> Iterator[Session]:
        with self._live.connect(self._folder, "pgbr repair") as session, read_only_transaction(session):
            yield session

    def _record_filter(self, tables: list[int]) -> RecordFilter:
        with self._live_session() as session:
            filenodes = linked_filenodes(session, read_links(session), tables)
        linked = {file_key(self._database_oid, filenode) for filenode in filenodes}
        return RecordFilter(self._database_oid, linked, self._distance, MARGIN, MAX_OTHERS, self._major)

    def _read(self, record_filter: RecordFilter) -> Nearby:
        until = self._times[-1] + MARGIN
        if not self._server.caught_up_at or self._server.caught_up_at < until:
            wait_until_stored(self._server, is_running=False)
        last = self._ids[-1]
        for chain in chains_of(self._server):
            run = chain.run
            span = span_of(self._server, run, self._times[0] - MARGIN, until)
            if span and chain.window and run.timeline == last.timeline and last.commit_lsn in range(*span):
                return self._read_run(record_filter, run, chain.window.start)
        return Nearby(complete=False)

    def _read_run(self, record_filter: RecordFilter, run: Run, window_start: datetime) -> Nearby:
        reading = near = self._read_within(record_filter, run, window_start)
        self._deleted_soon = dict(count_deleted_soon(near.findings.writes, self._own))
        is_quiet = len(near.commits) + near.unlisted - len(self._own) <= MAX_QUIET_COMMITS
        for reached, reach in pairwise(MARGIN * factor for factor in REACHES):
            if not (self._reaches_edge(reading, reached) and (is_quiet or reading.script.is_in_order)):
                break
            wider = self._read_within(record_filter.restarted(reach), run, window_start)
            if self._is_complete:  # Otherwise it may have ended before the nearest commits.
                reading = wider
        reading.script.mark(reading.findings)
        listed = reading.script.members.union(one.lsn for one in near.commits)
        commits = [one for one in reading.commits if one.lsn in listed]
        namer = Namer(self._server, self._database_oid)
        describe = partial(_offered, namer, run.timeline, reverted_transactions(self._server))
        lines = Lines(self._own, reading.findings, describe)
        self._values = lines.values
        commits.sort(key=lambda one: self._distance(one.time))
        return lines.arrange(commits, near.unlisted, is_complete=self._is_complete)

    def _read_within(self, record_filter: RecordFilter, run: Run, window_start: datetime) -> _Reading:
        parts = []
        everything = []
        self._commit_count = unlisted = 0
        for span in self._spans(run, record_filter.margin):
            found = self._commits(record_filter, run, span)
            if not found.is_exact:
                earlier = scan_starts(self._server, run, span.start)[0]
                found = self._commits(record_filter, run, range(earlier, span.stop))
            self._commit_count += len(found.commits)
            unlisted += found.unlisted
            commits = [one for one in found.commits if one.time > window_start]
            if commits:
                parts.append(_Part(commits, span.stop))
                everything += commits
        findings = self._read_rows(run, parts, everything)
        findings.add_keys(everything)
        script = Script(everything, self._own, findings, MARGIN)
        return _Reading(everything, findings, script, unlisted)

    def _reaches_edge(self, reading: _Reading, reach: timedelta) -> bool:
        """Return whether the script may go on beyond the commits that were read."""
        members = reading.script.members
        distances = [self._distance(one.time) for one in reading.commits if one.lsn in members]
        return self._is_complete and len(distances) > 1 and max(distances) > max(reach - MARGIN, MARGIN / 2)

    def _spans(self, run: Run, margin: timedelta) -> list[range]:
        """Return the WAL with the commits near the selected ones. The hours between those need no reading."""
        periods: list[list[datetime]] = []
        for time in self._times:
            if periods and time - margin <= periods[-1][1]:
                periods[-1][1] = time + margin
            else:
                periods.append([time - margin, time + margin])
        size = segment_bytes_of(self._server)
        first = segment_start(run.start_lsn + size - 1, size)  # A segment is read from its start.
        spans = []
        for since, until in periods:
            if found := span_of(self._server, run, since, until):
                spans.append(range(max(first, segment_start(found[0], size)), found[1]))
        return _merged(spans)

    def _distance(self, time: datetime) -> timedelta:
        """Return the time to the nearest selected commit."""
        place = bisect_left(self._times, time, 1, len(self._times) - 1)
        return min(abs(time - self._times[place - 1]), abs(time - self._times[place]))

    def _batches(self, run: Run, start: int, end: int) -> closing[Generator[Batch]]:
        return closing(read_batches(self._server, run.timeline, start, end, self._keys, self._control))

    def _commits(self, record_filter: RecordFilter, run: Run, span: range) -> _Commits:
        """Return the commits within the margin, including the selected ones."""
        record_filter = record_filter.restarted(record_filter.margin)
        reader = CommitReader(None, run.timeline, self._major)
        last_own = max((lsn for lsn in self._own if lsn in span), default=span.stop)
        found: list[RowChanges] = []
        with self._batches(run, span.start, span.stop) as batches:
            for batch in batches:
                if self._commit_count + len(found) > MAX_COMMITS:
                    self._is_complete = False
                    break
                kept = record_filter.apply(batch)
                for commit in user_changes(reader.read(kept)) if kept.records else ():
                    is_near = self._distance(commit.time) <= record_filter.margin
                    if commit.database_oid == self._database_oid and is_near:
                        found.append(commit)
                if record_filter.is_distant and batch.records[0][0] > last_own:
                    break
        return _Commits(found, record_filter.left_out, record_filter.is_exact)

    def _read_rows(self, run: Run, parts: list[_Part], commits: list[RowChanges]) -> Findings:
        findings = Findings()
        own_files: set[int] = set()
        other_files: set[int] = set()
        for commit in commits:
            if commit.lsn in self._own:
                own_files.update(commit.files)
            else:
                other_files.update(file for file, rows in commit.files.items() if rows.keys() != {"inserted"})
        if not other_files:
            return findings
        with self._live_session() as session:
            readers = key_readers(session, read_links(session), own_files, other_files)
            if not readers:
                return findings
            encoding = PYTHON_CODECS.get(live_table.encoding(session).replace("SQL_ASCII", "UTF8"))
            labels = {(enum, oid): label for oid, enum, _, label in read_labels(session)}
            findings.printer = Printer(encoding, labels)
        changes = self._changes(run, parts, {file_key(self._database_oid, file) for file in readers})
        with closing(changes):
            findings.writes = list(self._writes(commits, changes, readers, findings.effects))
        findings.relations = find_relations(findings.writes, self._own)
        return findings

    def _changes(self, run: Run, parts: list[_Part], files: set[int]) -> Generator[LoggedChange]:
        """Yield the changes of some files, from early enough before each part to have its old rows."""
        route = plan_routes(self._server, self._ids, self._keys, self._control)["new"]
        size = route.segment_bytes
        spans = []
        for part in parts:
            first = part.commits[0]
            lsn = min(first.lsn, self._ids[-1].commit_lsn)  # The route ends there.
            redo = find_start(route, lsn, self._folder, self._control, first.xids[0])
            if redo > lsn:  # No earlier checkpoint is stored, so this is the start of a later base backup.
                redo = 0
            spans.append(range(segment_start(max(redo, run.start_lsn + size - 1), size), part.end_lsn))
        for span in _merged(spans):
            with self._batches(run, span.start, span.stop) as batches:
                yield from changes_in(batches, files, self._folder, self._major)

    def _writes(
        self,
        commits: list[RowChanges],
        changes: Iterable[LoggedChange],
        readers: dict[int, KeyReader],
        effects: dict[int, Effect],
    ) -> Iterator[Write]:
        """Yield the updates and deletes, and the inserts of the selected transactions. Fill `effects`."""
        by_file = {file_key(self._database_oid, filenode): reader for filenode, reader in readers.items()}
        by_xid = {}
        for commit in commits:
            by_xid.update(dict.fromkeys(commit.xids, commit.lsn))
        counts = Counter[int]()
        total = 0
        for change in changes:
            lsn = by_xid.get(change.xid, 0)
            row = change.old or (change.new if lsn in self._own else None)
            if not (lsn and row):
                continue
            if lsn not in self._own and change.new and data_of(row) == data_of(change.new):
                continue  # The application saved the row as it was.
            if counts[lsn] >= MAX_ROWS_EACH or total >= MAX_ROWS:
                self._is_complete = False
            elif write := by_file[change.file].read(lsn, row, is_delete=change.new == b""):
                counts[lsn] += 1
                total += 1
                if change.old and change.new is not None:
                    reader = by_file[change.file]
                    effects[lsn].add(reader.root, reader.columns, change.old, change.new)
                yield write


def _offered(namer: Namer, timeline: int, reverted: Container[str], commit: RowChanges) -> Transaction | None:
    transaction = namer.describe(timeline, commit)
    if transaction.by_pgbr or not transaction.tables or str(transaction.id) in reverted:
        return None
    return transaction


def _merged(spans: list[range]) -> list[range]:
    """Return spans in order, with one for each group that overlaps."""
    merged: list[range] = []
    for span in sorted(spans, key=lambda one: one.start):
        if merged and span.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, span.stop))
        else:
            merged.append(span)
    return merged
