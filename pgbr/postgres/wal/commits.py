"""Counting the rows of the transactions that concern some files, from the records of a `Walker`."""

from __future__ import annotations

from collections.abc import Container, Set

from pgbr.postgres.wal import control_records as control
from pgbr.postgres.wal import heap
from pgbr.postgres.wal.indexer import RangeIndex
from pgbr.postgres.wal.records import oid_and_name, split_record
from pgbr.postgres.wal.row_counts import RowCounter
from pgbr.postgres.wal.transactions import PG_CLASS, NewRelation, SchemaChange, relation_in
from pgbr.postgres.wal.walker import Batch, parsing, split_file_key

VERBS = {
    heap.INSERT: "inserted",
    heap.MULTI_INSERT: "inserted",
    heap.UPDATE: "updated",
    heap.HOT_UPDATE: "updated",
    heap.DELETE: "deleted",
}
KINDS = heap.WRITE_KINDS | control.ENDINGS | {control.RUNNING, control.LOCK}

# The LSN and OID of a relation that a transaction locked, or created with this definition.
Step = tuple[int, int, NewRelation | None]


class CommitReader:
    """Reports the commits that wrote to `files`, or all if that is None, and that of the transaction `xid`.

    It may report others too, and always those that changed definitions. Unless it is after `xid`, that also
    goes for those that were not read from their start.
    """

    def __init__(self, files: Container[int] | None, timeline: int, major: int, xid: int = 0) -> None:
        self._files, self._timeline, self._major = files, timeline, major
        self._xid = xid
        self._counter = RowCounter(min_rows=0)
        self._relations: dict[int, list[Step]] = {}

    def read(self, batch: Batch, ignoring: Set[int] = frozenset()) -> RangeIndex:
        """Return the `transactions` and `events` of a batch with records. Raise `UnreadableWal`.

        `ignoring` has transactions without savepoints that end in the batch, and need not be reported.
        """
        last_lsn = batch.records[-1][0]
        index = RangeIndex(self._timeline, batch.records[0][0], last_lsn, last_lsn)
        skipped = self._unconcerned(batch) | (ignoring - self._begun())
        with parsing(batch):
            for lsn, start, length, xid, kind, file in batch.records:
                if xid in skipped or kind not in KINDS:
                    continue
                record, action = batch.data[start : start + length], kind & ~heap.NEW_PAGE
                if action in VERBS:
                    self._count(lsn, xid, action, file, record)
                elif kind in control.ENDINGS:
                    self._end(lsn, kind, control.read_ending(record, xid, kind, self._major), index)
                elif kind == control.RUNNING:
                    self._counter.follow_running(*control.read_running(record, self._major))
                elif kind == control.LOCK and xid:
                    self._relations.setdefault(xid, []).append(
                        (lsn, control.read_lock(record, self._major), None)
                    )
        return index

    def _unconcerned(self, batch: Batch) -> set[int]:
        """Return the plain transactions that begin and end in a batch, and write to none of the files."""
        files = self._files
        if files is None:
            return set()
        ended = set()
        concerned = {self._xid}
        endings = control.ENDINGS
        for _, start, _, xid, kind, file in batch.records:
            if file in files:
                concerned.add(xid)
            elif kind in endings and control.is_plain(batch.data, start, kind):
                ended.add(xid)
        ended -= concerned | self._begun()
        return ended if self._xid else set(filter(self._counter.is_exact, ended))

    def _begun(self) -> set[int]:
        return self._relations.keys() | set(map(int, self._counter.open))

    def _count(self, lsn: int, xid: int, action: int, file: int, record: bytes) -> None:
        database_oid, filenode = split_file_key(file)
        if not database_oid:  # a catalog of the whole server
            return
        verb, rows = VERBS[action], 1
        if action == heap.MULTI_INSERT:
            (rows,) = heap.INSERTED_COUNT.unpack_from(self._main_data(record))
        elif action == heap.DELETE:
            _, flags = heap.DELETED.unpack_from(self._main_data(record))
            if flags & heap.IS_SUPER_DELETE:
                verb, rows = "inserted", -1
        elif filenode == PG_CLASS and (row := heap.inserted_row(action, record, self._major)):
            oid, _ = oid_and_name(row)
            self._relations.setdefault(xid, []).append((lsn, oid, relation_in(row, self._major)))
        self._counter.add(str(xid), verb, f"{database_oid}/{filenode}", rows)

    def _main_data(self, record: bytes) -> bytes:
        return split_record(record, self._major)[1]

    def _end(self, lsn: int, kind: int, ending: control.Ending, index: RangeIndex) -> None:
        relations: list[Step] = []
        for xid in ending.xids:
            relations += self._relations.pop(xid, ())
        time = ending.time if kind in control.COMMITS else None
        changes = self._counter.end(ending.xids, lsn, time, ending.invalidated)
        if changes is None:
            return
        index.transactions.append(changes)
        if relations:
            change = SchemaChange(changes.database_oid, lsn, ending.time)
            for _, oid, relation in sorted(relations):
                if relation:
                    change.new_relations[oid] = relation
                else:
                    change.locked.append(oid)
            index.events.append(change)
