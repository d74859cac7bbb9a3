"""Following a table's files through the WAL, and noticing the transactions that change it as a whole."""

from __future__ import annotations

import re
import struct
from collections import defaultdict
from collections.abc import Callable
from itertools import chain, zip_longest
from typing import NamedTuple

from jobs.repair.decoding.catalog import Table
from jobs.repair.decoding.decoder import Decoder
from jobs.row_history.layouts import Layout, layout_of
from jobs.row_history.query import HistoryQuery
from jobs.target.names import is_temporary_name
from pgbr.postgres.client.undo_names import TABLE_NAME
from pgbr.postgres.wal import catalog_pages
from pgbr.postgres.wal.control_records import Ending
from pgbr.postgres.wal.records import oid_and_name
from pgbr.postgres.wal.row_counts import precedes
from pgbr.postgres.wal.rows import data_of
from pgbr.postgres.wal.tables import KnownTables
from pgbr.postgres.wal.transactions import relation_in
from pgbr.postgres.wal.walker import file_key, split_file_key


class Event(NamedTuple):
    """Why a commit makes the history incomplete: at its own time, or also before or after it.

    With `only_values`, it hides no transaction that the query could match.
    """

    reason: str
    before: bool = False
    after: bool = False
    only_values: bool = False


NAME, TABLESPACE = slice(4, 72), slice(92, 96)  # in a row of pg_class. The name includes the schema.
ATTRIBUTE = struct.Struct("=I64s")  # the table and the name in a row of pg_attribute
TRUNCATED = Event("The table or a partition was truncated. The rows that it lost are not listed.")
REWRITTEN = Event(
    "The table or a partition was rewritten, as by ALTER TABLE or VACUUM FULL. Any values that this changed "
    "are not listed."
)
REMOVED = Event("The table or a partition was truncated, rewritten or dropped. Its rows are not listed.")
DETACHED = Event("A partition was dropped or detached. Its rows are not listed as deleted.")
ATTACHED = Event("A table was attached as a partition. Its rows are not listed as inserted.")
COLUMN_DROPPED = Event("A column was dropped. Its values are not listed.")
UNKNOWN_FILE = Event("The table was unlogged or in a file that pgbr had not recorded.", before=True)
RENAMED = Event(
    "The table had another name. Changes to any table that it replaced are not listed.", before=True
)
NAME_REUSED = Event(
    "A name in the search meant another column. If that still exists, search for its present name.",
    before=True,
)
UNLOGGED = Event("The table or a partition was made unlogged.", after=True)
UNKNOWN_PARTITION = "The table had a partition that neither the base backup nor the live table has."
OUTDATED = Event("The database has not yet replayed a rewrite of the table. Try again.", after=True)


class Follower:
    """Tracks which files hold a table's rows at the current position in the WAL.

    It adds itself to `files`, which the followers of a scan share, for each file to read. Such a file has one
    of the `layouts` or `catalogs`, or else is a TOAST table.

    `copies` are the files that another table is filling, before it swaps them with this one's. While the
    database `is_private`, a restore or a refresh prepares it under a temporary name. `unconfirmed` are the
    relations that may have been unlogged or in an unknown file all along.
    """

    def __init__(
        self,
        live: Table,
        base: Table,
        recorded: KnownTables,
        decoder: Decoder,
        major: int,
        *,
        is_private: bool,
        query: HistoryQuery,
        files: dict[int, Follower],
    ) -> None:
        self._live, self._base, self._decoder, self._major = live, base, decoder, major
        self._relations = base.relations | live.relations
        self.is_private = is_private
        self.is_partition = live.relations[live.oid].is_partition
        self.name = ".".join(live.name)
        self.database_oid = live.catalog.database_oid
        self.is_search = bool(query.search)
        self.files = files
        self.empty: set[int] = set()  # the relations that were created in the scan, and have had no row
        self._query = query
        self._searched = query.named_columns
        self._swaps = recorded.swaps
        self.layouts: dict[int, Layout] = {}
        self.catalogs: dict[int, Callable[[int, bytes, bytes], None]] = {}
        self.copies: set[int] = set()
        self.unconfirmed: set[int] = set()
        self.doubtful_files: set[int] = set()  # those for which `is_attached` depends on the transaction
        self.own_xids: set[int] = set()
        self._owners: dict[int, int] = {}
        self._toast_oids: set[int] = set()
        self._creators: dict[int, int] = {}
        self._detached: set[int] = set()
        self._renames: dict[int, str] = {}
        self._events: dict[int, list[Event]] = defaultdict(list)
        self._uncommitted = _defining_xids(live) - _defining_xids(base)
        for catalog in (base.catalog, live.catalog):
            self.catalogs[self._key(catalog.class_file)] = self._read_class
            self.catalogs[self._key(catalog.inherits_file)] = self._read_inheritance
            self.catalogs[file_key(0, catalog.database_file)] = self._read_database
            if self._searched:
                self.catalogs[self._key(catalog.attribute_file)] = self._read_attribute
        self.files.update(dict.fromkeys(self.catalogs, self))
        self._add_known_files(recorded)
        for column in live.relations[live.oid].columns:
            if not column.type.oid and column.defined_by in self._uncommitted:
                self._events[column.defined_by].append(self._column_drop(column.defined_by))

    def _column_drop(self, xid: int) -> Event:
        """A transaction that also added a column may have replaced values that the query is about."""
        altered = {name for name, column in self._live.columns.items() if column.defined_by == xid}
        if self._query.columns:
            altered &= set(self._query.columns)
        is_unrelated = bool(self._searched) and not altered
        hides_nothing = is_unrelated or not self._query.can_match("updated")
        return COLUMN_DROPPED._replace(only_values=hides_nothing and not self._query.search)

    def start_at(self, lsn: int) -> None:
        """Note the copies of a pg_repack that is already running where the scan starts."""
        self.copies.update(self._key(file) for file, swap_lsn in self._swaps.items() if swap_lsn > lsn)

    def saw_write(self, file: int) -> None:
        self.unconfirmed.discard(self._owners[file])
        self.empty.discard(self._owners[file])

    def is_attached(self, file: int, xid: int) -> bool:
        """Return whether a file certainly belongs to the table when a transaction writes to it."""
        relation = self._live.relations.get(self._owners[file])
        if relation is None:
            return False
        return relation.attached_by not in self._uncommitted or relation.attached_by == xid

    def may_lack_partition(self) -> bool:
        """Return whether a table that is not followed may be detached after the WAL that was read."""
        others = self._live.similar.keys() - self._relations.keys()
        return any(self._uncommitted.intersection(self._live.similar[oid]) for oid in others)

    def replaced_columns(self) -> set[str]:
        """Return the columns that may take the name of another after the WAL that was read."""
        base = self._base.relations.get(self._live.oid)
        earlier = [column.name for column in base.columns] if base else []
        renamed = []
        for column, name in zip_longest(self._live.relations[self._live.oid].columns, earlier):
            if column.name != name and column.defined_by in self._uncommitted:
                renamed.append(column.name)
        return set(renamed) if len(renamed) > 1 else set()

    def read_catalog_row(self, file: int, xid: int, old: bytes, new: bytes) -> None:
        self.catalogs[file](xid, old and data_of(old), new and data_of(new))

    def commit(self, ending: Ending) -> list[Event]:
        events: list[Event] = []
        for xid in ending.xids:
            events += self._events.pop(xid, ())
            if xid in self._renames:
                self.is_private = is_temporary_name(self._renames.pop(xid))
        # The rows of a catalog that was itself rewritten may not have been read.
        removed = {self._owners[file] for file in ending.removed_files if file in self._owners}
        if not events and removed - self._detached:
            events.append(REMOVED)
        if DETACHED in events and ATTACHED not in events and not self._query.can_match("deleted"):
            events = [event for event in events if event != DETACHED]
        self._mark_committed(self._uncommitted.intersection(ending.xids))
        return events

    def advance(self, oldest_running: int) -> None:
        self._mark_committed({xid for xid in self._uncommitted if precedes(xid, oldest_running)})

    def _mark_committed(self, xids: set[int]) -> None:
        if not xids:
            return
        self._uncommitted -= xids
        for key, oid in list(self._owners.items()):
            relation, (_, file) = self._relations[oid], split_file_key(key)
            if relation.defined_by in xids:  # It has had its live file since then.
                self.unconfirmed.discard(oid)
            self._add_file(oid, file)

    def _add_known_files(self, recorded: KnownTables) -> None:
        for table in (self._base, self._live):
            for oid, relation in table.relations.items():
                self._add_file(oid, relation.file)
                self._add_toast(relation.toast_oid, relation.toast_file)
        for oid, relation in self._live.relations.items():
            files = recorded.tables[oid].files if oid in recorded.tables else []
            then = self._base.relations.get(oid)
            first = then.file if then else oid  # A table's first file has its OID as its number.
            if relation.file in (0, first):
                continue
            for file in (first, *files):
                self._add_file(oid, file)
            if files[-2:] != [first, relation.file] or (then and not then.is_logged):
                self.unconfirmed.add(oid)

    def _add_file(self, oid: int, file: int) -> None:
        if file:
            key = self._key(file)
            self.files[key] = self
            self._owners[key] = oid
            self.layouts[key] = layout_of(oid, file, self._live, self._base, self._uncommitted, self._decoder)
            if self.is_attached(key, xid=0):
                self.doubtful_files.discard(key)
            else:
                self.doubtful_files.add(key)

    def _add_toast(self, oid: int, file: int) -> None:
        if oid:
            self._toast_oids.add(oid)
            self.files[self._key(file)] = self

    def _key(self, file: int) -> int:
        return file_key(self._live.catalog.database_oid, file)

    def _read_class(self, xid: int, old: bytes, new: bytes) -> None:
        if not new:
            return
        columns = catalog_pages.relations(self._major).columns
        oid, _, _, file, toast_oid, _ = columns.unpack_from(new)
        if oid in self._toast_oids:
            self._add_toast(oid, file)
        elif oid in self._relations and old:
            _, _, _, old_file, _, _ = columns.unpack_from(old)
            self._add_toast(toast_oid, toast_oid)
            if oid == self._live.oid and not self._base.relations and old[NAME] != new[NAME]:
                self._events[xid].append(RENAMED)
            if old[TABLESPACE] != new[TABLESPACE]:
                self.copies.add(self._key(file))
            if file != old_file:
                was_logged = relation_in(old, self._major).persistence == "p"
                self._replace_file(xid, oid, old_file if was_logged else 0, file)
                if relation_in(new, self._major).persistence != "p":
                    self._events[xid].append(UNLOGGED)
        elif oid in self._relations:
            self._creators[oid] = xid
            self.empty.add(oid)
        elif not old and relation_in(new, self._major).persistence != "t":
            self.copies.add(self._key(file))
            if re.fullmatch(TABLE_NAME, oid_and_name(new)[1], re.DOTALL):
                self.own_xids.add(xid)

    def _replace_file(self, xid: int, oid: int, old_file: int, file: int) -> None:
        events, key = self._events[xid], self._key(file)
        events.append(REWRITTEN if key in self.copies else TRUNCATED)
        self.copies.discard(key)
        if self._key(old_file) not in self.layouts:
            events.append(UNKNOWN_FILE)
        if oid in self._live.relations and old_file == self._live.relations[oid].file:
            events.append(OUTDATED)
        else:
            self._add_file(oid, file)

    def _read_attribute(self, xid: int, old: bytes, new: bytes) -> None:
        """Notice a column that gives up a searched name, which another column must have taken since."""
        if not (old and new) or ATTRIBUTE.unpack_from(old) == ATTRIBUTE.unpack_from(new):
            return
        oid, name = oid_and_name(old)
        is_searched = name in self._searched
        if "\\x" in name:  # It is not UTF-8, so it may be any name that is not ASCII.
            is_searched |= not "".join(self._searched).isascii()
        if oid == self._live.oid and is_searched:
            self._events[xid].append(NAME_REUSED)

    def _read_inheritance(self, xid: int, old: bytes, new: bytes) -> None:
        child, parent = catalog_pages.INHERITANCE.columns.unpack_from(old or new)
        if parent not in self._relations:
            return
        if child not in self._relations:
            self._events[xid].append(Event(UNKNOWN_PARTITION, before=bool(old), after=not old))
        elif old:
            self._events[xid].append(DETACHED)
            if child not in self._live.relations:
                self._detached.add(child)
        elif self._creators.get(child) != xid and (
            child not in self.empty or self._relations[child].is_parent
        ):
            self._events[xid].append(ATTACHED)

    def _read_database(self, xid: int, _old: bytes, new: bytes) -> None:
        if new:
            oid, name = oid_and_name(new)
            if oid == self._live.catalog.database_oid:
                self._renames[xid] = name


def _defining_xids(table: Table) -> set[int]:
    xids = set(chain(*table.similar.values()))
    for relation in table.relations.values():
        xids.update((relation.defined_by, relation.attached_by))
        xids.update(column.defined_by for column in relation.columns)
    return xids - {0}  # The table itself is not attached to anything.
