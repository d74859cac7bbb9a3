"""Following transactions through the WAL to find those that created, replaced or removed relations."""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, auto
from typing import NamedTuple

from pgbr.postgres.wal.records import Segments, oid_and_name, written_row
from pgbr.postgres.wal.waldump import Record

PG_CLASS, PG_INHERITS = 1259, 2611
LOCK = re.compile(r"xid \d+ db (\d+) rel (\d+)")
FILE = re.compile(r"(?:base|pg_tblspc/\d+/\w+)/(\d+)/(\d+)")
ROW = re.compile(r"(INSERT|INPLACE|DELETE)\b.*?\boff:? (\d+).* rel \d+/(\d+)/(\d+) blk (\d+)")
END = re.compile(r"(?:COMMIT|ABORT)(?:_PREPARED (\d+):)? ")
SUBTRANSACTIONS = re.compile(r"; subxacts:([ \d]+)")
REMOVED_FILES = re.compile(r"; rels:([^;]+)")
INVALIDATED = re.compile(r" relcache (\d+)")
OLDEST_RUNNING = re.compile(r"RUNNING_XACTS .*oldestRunningXid (\d+)")
DROPPED_DIRECTORY = re.compile(r"DROP dir \d+/(\d+)")
INVALID_DATABASE = struct.pack("=i", -2)  # the datconnlimit of a database that is being dropped
XIDS = 2**32


class NewRelation(NamedTuple):
    """A row that was inserted into pg_class. `kind` and `persistence` have that catalog's codes."""

    name: str
    schema_oid: int
    kind: str
    persistence: str


@dataclass
class SchemaChange:
    """A committed transaction that locked relations of one database exclusively, or removed their files.

    Files are relfilenode numbers. The lists are in the order of events. `invalidated` has the relations whose
    definition changed, and is complete even if the start of the transaction was not read. `new_parents` maps
    partitions and inheriting tables to their parents.
    """

    database_oid: int
    lsn: int
    time: datetime
    locked: list[int] = field(default_factory=list)
    invalidated: set[int] = field(default_factory=set)
    created_files: list[int] = field(default_factory=list)
    removed_files: list[int] = field(default_factory=list)
    new_relations: dict[int, NewRelation] = field(default_factory=dict)
    new_schemas: dict[int, str] = field(default_factory=dict)
    new_parents: dict[int, int] = field(default_factory=dict)

    def locks_in_order(self, first: int, second: int) -> bool:
        """Return whether both relations were locked, and `first` before `second`."""
        locked = self.locked
        return first in locked and second in locked and locked.index(first) < locked.index(second)


@dataclass(frozen=True)
class DatabaseDrop:
    """A committed DROP DATABASE, which took effect at `lsn`. `name` is empty if the WAL did not reveal it."""

    database_oid: int
    name: str
    lsn: int
    time: datetime


@dataclass(frozen=True)
class DatabaseCreation:
    """A committed CREATE DATABASE. The tables that it copied from its template leave no other trace."""

    lsn: int


class BarrierCause(Enum):
    TABLESPACE = auto()  # A CREATE TABLESPACE, committed or not, names a path on the source.
    MINIMAL_WAL = auto()  # The server started with wal_level=minimal, which does not log every change.


@dataclass(frozen=True)
class Barrier:
    """The record from `lsn` to `end_lsn`, which replay cannot pass."""

    cause: BarrierCause
    lsn: int
    end_lsn: int


Event = SchemaChange | DatabaseDrop | DatabaseCreation | Barrier


class _Step(NamedTuple):
    """Something that an open transaction did. `oid` is a file number if `action` is "create"."""

    lsn: int
    action: str
    database_oid: int
    oid: int = 0
    name: str = ""
    relation: NewRelation | None = None
    parent_oid: int = 0


class TransactionTracker:
    """Collects the steps of open transactions, and turns them into events when they commit."""

    def __init__(self, segments: Segments, major: int) -> None:
        self._segments = segments
        self._major = major
        self._steps: dict[int, list[_Step]] = {}
        self._invalidated_databases: dict[tuple[int, int, int], _Step] = {}  # by file, page and offset

    def copy(self) -> TransactionTracker:
        other = TransactionTracker(self._segments, self._major)
        other._steps = {xid: list(steps) for xid, steps in self._steps.items()}
        other._invalidated_databases = dict(self._invalidated_databases)
        return other

    def add(self, record: Record) -> None:
        """Take note of a record that is not a commit."""
        text = record.description
        if record.manager == "Heap":
            self._add_row(record)
        elif record.manager == "Standby" and (found := OLDEST_RUNNING.match(text)):
            # Transactions that a crash ended have no ABORT record.
            oldest = int(found[1])
            self._steps = {x: steps for x, steps in self._steps.items() if (x - oldest) % XIDS < XIDS // 2}
        elif record.manager == "Standby" and (found := LOCK.search(text)):
            self._note(record, _Step(record.lsn, "lock", int(found[1]), int(found[2])))
        elif record.manager == "Storage" and text.startswith("CREATE") and (found := FILE.search(text)):
            self._note(record, _Step(record.lsn, "create", int(found[1]), int(found[2])))
        elif record.manager == "Database" and (found := DROPPED_DIRECTORY.match(text)):
            self._note(record, _Step(record.lsn, "drop database", int(found[1])))
        elif record.manager == "Database" and text.startswith("CREATE"):
            self._note(record, _Step(record.lsn, "create database", 0))
        else:
            self._end(record)

    def commit(self, record: Record, time: datetime) -> list[Event]:
        """Return the events of the transaction that this record commits."""
        text = record.description
        if ";" not in text and record.xid and record.xid not in self._steps:
            return []
        steps = self._end(record)
        if drop := _database_drop(steps, time):
            return [drop]
        if any(step.action == "create database" for step in steps):
            return [DatabaseCreation(record.lsn)]
        change = _schema_change(record, time, steps)
        return [change] if change else []

    def _note(self, record: Record, step: _Step) -> None:
        if record.xid:  # Checkpoints repeat the held locks outside any transaction.
            self._steps.setdefault(record.xid, []).append(step)

    def _end(self, record: Record) -> list[_Step]:
        """Forget the transaction that a record ends, if any, and return its steps."""
        xids = ended_xids(record)
        return sorted((step for each in xids for step in self._steps.pop(each, ())), key=lambda s: s.lsn)

    def _add_row(self, record: Record) -> None:
        found = ROW.match(record.description)
        if not found:
            return
        action = found[1]
        offset, database, file, page = map(int, found.groups()[1:])
        if not database and action == "DELETE":
            if step := self._invalidated_databases.pop((file, page, offset), None):
                self._note(record, step)
        elif not database and action == "INPLACE":
            row = self._row(record, offset, in_place=True)
            connection_limit_at = 208 if self._major == 14 else 80
            if row is None or row.startswith(INVALID_DATABASE, connection_limit_at):
                name = ""
                if row:
                    _, name = oid_and_name(row)
                self._invalidated_databases[file, page, offset] = _Step(record.lsn, "invalidate", 0, 0, name)
        elif database and action == "INSERT":
            self._add_inserted_row(record, database, file, offset)

    def _add_inserted_row(self, record: Record, database: int, file: int, offset: int) -> None:
        """Take note of the parent, relation or schema that a new catalog row defines."""
        if file == PG_INHERITS:
            row = self._row(record, offset, in_place=False, min_bytes=8)
            if row:
                oid, parent_oid = struct.unpack_from("=II", row)
                self._note(record, _Step(record.lsn, "parent", database, oid, parent_oid=parent_oid))
            return
        row = self._row(record, offset, in_place=False)
        if not row:
            return
        oid, name = oid_and_name(row)
        if file == PG_CLASS:
            relation = relation_in(row, self._major)
            self._note(record, _Step(record.lsn, "relation", database, oid, name, relation))
        else:
            self._note(record, _Step(record.lsn, "schema", database, oid, name))

    def _row(self, record: Record, offset: int, *, in_place: bool, min_bytes: int = 72) -> bytes | None:
        row = written_row(
            self._segments.read(record.lsn, record.length), offset, self._major, in_place=in_place
        )
        return row if row and len(row) >= min_bytes else None


def relation_in(row: bytes, major: int) -> NewRelation:
    """Return the relation that the column data of a row of pg_class defines."""
    name, (schema_oid,) = oid_and_name(row)[1], struct.unpack_from("=I", row, 68)
    # relpersistence and relkind follow relallfrozen, which version 18 added.
    codes = row[118 if major >= 18 else 114 :].decode("latin-1")
    return NewRelation(name, schema_oid, kind=codes[1:2], persistence=codes[:1])


def ended_xids(record: Record) -> list[int]:
    """Return the ID of the transaction that a record commits or aborts, then those of its savepoints.

    A savepoint that was rolled back has its own ABORT record. Other records end nothing.
    """
    if record.manager != "Transaction" or not (found := END.match(record.description)):
        return []
    children = SUBTRANSACTIONS.search(record.description)
    return [int(found[1] or record.xid), *map(int, children[1].split() if children else ())]


def _schema_change(commit: Record, time: datetime, steps: list[_Step]) -> SchemaChange | None:
    """Return the change that a commit and its steps make up, or None if they change no database."""
    databases = {step.database_oid for step in steps}
    removed_files: list[int] = []
    removed = REMOVED_FILES.search(commit.description)
    if removed:
        for database, file in reversed(FILE.findall(removed[1])):
            databases.add(int(database))
            removed_files.append(int(file))
    database_oid = max(databases, default=0)  # Shared catalogs have 0.
    if not database_oid:
        return None
    change = SchemaChange(database_oid, commit.lsn, time, removed_files=removed_files)
    change.invalidated = set(map(int, INVALIDATED.findall(commit.description)))
    for step in steps:
        if step.action == "lock":
            change.locked.append(step.oid)
        elif step.action == "create":
            change.created_files.append(step.oid)
        elif step.action == "schema":
            change.new_schemas[step.oid] = step.name
        elif step.action == "parent":
            change.new_parents[step.oid] = step.parent_oid
        elif step.relation:
            change.new_relations[step.oid] = step.relation
    return change


def _database_drop(steps: list[_Step], time: datetime) -> DatabaseDrop | None:
    """Return the drop that these steps make up, if any.

    DROP DATABASE marks the database as invalid and deletes its files before it commits, and neither can be
    rolled back. Releases before August 2023 do not mark it.
    """
    drop = next((step for step in steps if step.action == "drop database"), None)
    if drop is None:
        return None
    first = next((step for step in steps if step.action == "invalidate"), drop)
    return DatabaseDrop(drop.database_oid, first.name, first.lsn, time)
