"""Reading the commits around the selected ones, and putting them into lines for a preview."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

from django.db import DatabaseError

from jobs.errors import ServiceError
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.recovery.route_records import find_start
from jobs.pitr.transactions.naming import Namer, user_changes
from jobs.pitr.transactions.runs import TransactionRun
from jobs.pitr.transactions.scan import read_batches, scan_starts, span_of
from jobs.pitr.transactions.summary import Transaction
from jobs.pitr.windows import Run, chains_of
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.nearby import MARGIN_SECONDS, Nearby, NearbyLine, Relation
from jobs.repair.engine.repeats import reverted_transactions
from jobs.repair.engine.tables.links import read_links
from jobs.repair.orders.source import Transactions
from jobs.repair.sources.from_transaction.nearby.related_rows import (
    KeyReader,
    Write,
    find_relations,
    key_readers,
    linked_filenodes,
)
from jobs.repair.sources.from_transaction.nearby.sieve import Sieve
from jobs.repair.sources.from_transaction.selected import plan_routes
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.wal import control_records as records
from pgbr.postgres.wal.commits import CommitReader
from pgbr.postgres.wal.heap import changes_in
from pgbr.postgres.wal.lsn import segment_start
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.rows import data_of
from pgbr.postgres.wal.walker import Batch, file_key
from pgbr.storage.base import StoreError

MARGIN = timedelta(seconds=MARGIN_SECONDS)
MAX_COMMITS = 50_000
MAX_ROWS = 200_000
MAX_ROWS_EACH = 20_000  # of one transaction
MAX_RELATED = 5000
MAX_SINGLE_LINES = 5  # More related transactions share a line if they did the same.
MAX_OTHERS = 20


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

    def add_to(self, changes: Changes) -> Changes:
        """Return the saved changes with the list. The revert does not need that, so a failure only warns."""
        try:
            changes = replace(
                changes, nearby=self._read(self._sieve([table.oid for table in changes.tables]))
            )
        except (ServiceError, JobFailed, PgToolsError, StoreError, CannotDecrypt, DatabaseError) as error:
            self._control.check()
            changes.warnings.append(f"pgbr could not look for other transactions of this action. {error}")
        changes.save()
        return changes

    @contextmanager
    def _live_session(self) -> Iterator[Session]:
        with self._live.connect(self._folder, "pgbr repair") as session, read_only_transaction(session):
            yield session

    def _sieve(self, tables: list[int]) -> Sieve:
        with self._live_session() as session:
            filenodes = linked_filenodes(session, read_links(session), tables)
        linked = {file_key(self._database_oid, filenode) for filenode in filenodes}
        return Sieve(self._database_oid, linked, self._distance, MARGIN, MAX_OTHERS, self._major)

    def _read(self, sieve: Sieve) -> Nearby:
        until = self._times[-1] + MARGIN
        if not self._server.caught_up_at or self._server.caught_up_at < until:
            wait_until_stored(self._server, is_running=False)
        last = self._ids[-1]
        for chain in chains_of(self._server):
            run = chain.run
            span = span_of(self._server, run, self._times[0] - MARGIN, until)
            if span and chain.window and run.timeline == last.timeline and last.commit_lsn in range(*span):
                if self._times[-1] - self._times[0] > 2 * MARGIN:
                    self._read_times(run, *span)
                commits = [one for one in self._commits(sieve, run, *span) if one.time > chain.window.start]
                return self._lines(run, commits, self._relations(run, commits, span[1]), sieve.left_out)
        return Nearby(complete=False)

    def _read_times(self, run: Run, start: int, end: int) -> None:
        """Add the times of the selected commits between the first and the last."""
        with self._batches(run, scan_starts(self._server, run, start)[0], end) as batches:
            for batch in batches:
                for lsn, at, length, xid, kind, _ in batch.records:
                    if lsn in self._own:
                        ending = records.read_ending(batch.data[at : at + length], xid, kind, self._major)
                        insort(self._times, ending.time)

    def _distance(self, time: datetime) -> timedelta:
        """Return the time to the nearest selected commit."""
        place = bisect_left(self._times, time, 1, len(self._times) - 1)
        return min(abs(time - self._times[place - 1]), abs(time - self._times[place]))

    def _batches(self, run: Run, start: int, end: int) -> closing[Generator[Batch, None, None]]:
        return closing(read_batches(self._server, run.timeline, start, end, self._keys, self._control))

    def _commits(self, sieve: Sieve, run: Run, start: int, end: int) -> list[RowChanges]:
        """Return the commits within the margin, including the selected ones."""
        reader = CommitReader(None, run.timeline, self._major)
        found = []
        with self._batches(run, scan_starts(self._server, run, start)[0], end) as batches:
            for batch in batches:
                kept = sieve.apply(batch)
                for commit in user_changes(reader.read(kept)) if kept.records else ():
                    if commit.database_oid == self._database_oid and self._distance(commit.time) <= MARGIN:
                        found.append(commit)
                if len(found) > MAX_COMMITS:
                    self._is_complete = False
                    break
        return found

    def _relations(self, run: Run, commits: list[RowChanges], end: int) -> dict[int, Relation]:
        own_files: set[int] = set()
        other_files: set[int] = set()
        for commit in commits:
            if commit.lsn in self._own:
                own_files.update(commit.files)
            else:
                other_files.update(file for file, rows in commit.files.items() if rows.keys() != {"inserted"})
        if not other_files:
            return {}
        with self._live_session() as session:
            readers = key_readers(session, read_links(session), own_files, other_files)
        if not readers:
            return {}
        return find_relations(list(self._writes(run, commits, end, readers)), self._own)

    def _writes(
        self, run: Run, commits: list[RowChanges], end: int, readers: dict[int, KeyReader]
    ) -> Iterator[Write]:
        """Yield the updates and deletes, and the inserts of the selected transactions."""
        route = plan_routes(self._server, self._ids[:1], self._keys, self._control)["old"]
        folder = self._folder
        first_lsn = max(commits[0].lsn, route.plan.base.end_lsn)
        redo = find_start(route, first_lsn, folder, self._control, commits[0].xids[0])
        start = segment_start(max(redo, run.start_lsn + route.segment_bytes - 1), route.segment_bytes)
        by_file = {file_key(self._database_oid, filenode): reader for filenode, reader in readers.items()}
        by_xid = {}
        for commit in commits:
            by_xid.update(dict.fromkeys(commit.xids, commit.lsn))
        counts = Counter[int]()
        total = 0
        with self._batches(run, start, end) as batches:
            for change in changes_in(batches, by_file, folder, self._major):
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
                    yield write

    def _lines(
        self, run: Run, commits: list[RowChanges], relations: dict[int, Relation], unlisted: int
    ) -> Nearby:
        namer = Namer(self._server, self._database_oid)
        reverted = reverted_transactions(self._server)
        related: list[tuple[Relation, Transaction]] = []
        others: list[NearbyLine] = []
        for commit in sorted(commits, key=lambda one: self._distance(one.time)):
            if commit.lsn in self._own or not commit.files:
                continue
            relation = relations.get(commit.lsn) if len(related) < MAX_RELATED else None
            if relation is None and len(others) >= MAX_OTHERS:
                unlisted += 1
                continue
            transaction = namer.describe(run.timeline, commit)
            if transaction.by_pgbr or not transaction.tables or str(transaction.id) in reverted:
                continue
            if relation:
                related.append((relation, transaction))
            else:
                others.append(_line([transaction], None))
        is_complete = self._is_complete and len(related) < MAX_RELATED
        return Nearby(_related_lines(related), others, unlisted, is_complete)


def _related_lines(related: list[tuple[Relation, Transaction]]) -> list[NearbyLine]:
    """Return the lines with the closest relations first."""
    lines = []
    for relation in Relation:
        transactions = [transaction for its_relation, transaction in related if its_relation is relation]
        groups: dict[object, list[Transaction]] = defaultdict(list)
        for one in sorted(transactions, key=lambda one: one.id.commit_lsn):
            shape = frozenset((table.name, bool(table.deleted), bool(table.updated)) for table in one.tables)
            groups[shape if len(transactions) > MAX_SINGLE_LINES else one.id].append(one)
        lines += [_line(group, relation) for group in groups.values()]
    return lines


def _line(transactions: list[Transaction], relation: Relation | None) -> NearbyLine:
    total = TransactionRun(transactions).total()
    ids = [str(one.id) for one in transactions]
    return NearbyLine(ids, total.time.isoformat(), total.summary, total.as_dict()["tables"], relation)
