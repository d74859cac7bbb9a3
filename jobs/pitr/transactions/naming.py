"""Turning the file numbers of a transaction's changes into the tables and columns that users know."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import cached_property

from django.db import connection

from jobs.metadata.sql import fetch_rows
from jobs.models.pitr import PitrServer
from jobs.pitr.points.catalog_names import DatabaseNames
from jobs.pitr.points.recovery_points import restore_periods
from jobs.pitr.points.scrubs import refreshes_of
from jobs.pitr.transactions.summary import DroppedColumn, TableCounts, Transaction, TransactionId
from jobs.target.names import is_temporary_name
from pgbr.postgres.client.undo_names import TABLE_NAME, is_undo_table
from pgbr.postgres.wal.indexer import RangeIndex
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.tables import ORDINARY, PARTITIONED, REWRITE_NAME, UNKNOWN, UNLOGGED
from pgbr.postgres.wal.transactions import SchemaChange

IS_METADATA_DATABASE = "SELECT oid FROM pg_database WHERE datname = current_database() AND oid = %(oid)s"


class Namer:
    """The user's tables in one database, as far as they were known when it was created.

    A partition counts as its root table. TOAST tables, catalogs, and the tables of pgbr and pg_repack are
    left out.
    """

    def __init__(self, server: PitrServer, database_oid: int) -> None:
        names = DatabaseNames(server, database_oid)
        self.database_oid, self.database_name, self.known = database_oid, names.name, names.known
        self._restores = restore_periods(database_oid, names.name)
        self._scrubs = list(refreshes_of(database_oid, names.name).values_list("created_at", "private_until"))
        self._tables: dict[int, int] = {}
        for oid, table in self.known.tables.items():
            if not self.known.repacked_oid(oid):  # After the swap, a copy shares its files with the table.
                self._tables.update(dict.fromkeys(table.files, oid))

    def root_of(self, oid: int) -> int:
        seen = set()  # Tables are read at different times, so their parents may form a cycle.
        while oid not in seen and (parent := self.known.tables[oid].parent_oid) in self.known.tables:
            seen.add(oid)
            oid = parent
        return oid

    def name_of(self, oid: int) -> tuple[str, str]:
        table = self.known.tables[oid]
        return self.known.schemas.get(table.schema_oid, ""), table.name

    def counts(self, changes: RowChanges) -> dict[int, Counter[str]]:
        """Return the changes by root table. A file whose table is unknown has its negative number."""
        found: dict[int, Counter[str]] = defaultdict(Counter)
        if self._is_loading(changes):
            return found
        for file, rows in changes.files.items():
            if self.known.is_repack_write(file, changes.lsn):
                continue
            oid = self._tables.get(file, 0)
            table = self.known.tables.get(oid)
            if table is None:
                if not self.known.is_complete:
                    found[-file] += rows
            elif table.kind in (ORDINARY, UNLOGGED):
                root = self.root_of(oid)
                if not self._is_own(root):
                    found[root] += rows
            elif table.kind == UNKNOWN and not table.gone_lsn:
                found[-file] += rows
        return found

    def dropped_columns(self, changes: RowChanges) -> list[DroppedColumn]:
        if self._is_scrub(changes):
            return []
        return [
            DroppedColumn(*self.name_of(oid), column.name)
            for oid in sorted(changes.invalidated & self.known.columns.keys())
            for column in self.known.columns[oid]
            if column.dropped_by and column.dropped_by in changes.xids and not self._is_own(oid)
        ]

    def rewritten_tables(self, changes: RowChanges) -> list[TableCounts]:
        if not changes.rewritten or self._is_loading(changes):
            return []
        roots = {self.root_of(oid) for oid in changes.rewritten & self.known.tables.keys()}
        tables = [oid for oid in sorted(roots) if self.known.tables[oid].kind in (ORDINARY, PARTITIONED)]
        return [TableCounts(*self.name_of(oid)) for oid in tables if not self._is_own(oid)]

    def describe(
        self,
        timeline: int,
        changes: RowChanges,
        is_most: Callable[[int, Counter[str]], bool] = lambda _oid, _rows: False,
    ) -> Transaction:
        """Return a transaction with its tables in the order of their first change, so cascades come last."""
        by_pgbr = self._is_by_pgbr(changes)
        tables = []
        for oid, rows in self.counts(changes).items():
            schema, table = self.name_of(oid) if oid > 0 else ("", f"unknown table in file {-oid}")
            counts = rows["inserted"], rows["updated"], rows["deleted"]
            tables.append(TableCounts(schema, table, *counts, not by_pgbr and is_most(oid, rows)))
        return Transaction(
            TransactionId(timeline, changes.lsn, changes.xids[0]),
            changes.time,
            self.database_oid,
            self.database_name,
            tuple(tables),
            tuple(self.dropped_columns(changes)),
            changes.is_exact,
            by_pgbr,
            tuple(self.rewritten_tables(changes)),
        )

    def _is_by_pgbr(self, changes: RowChanges) -> bool:
        """Return whether a transaction created or wrote to an undo table, or altered one and only inserted.

        The restore of a dropped table has no rows to keep for Undo, but it rewrites its journal.
        Under a publication, undo tables are unlogged, so the WAL has only their creation.
        """
        if changes.creates_undo_table:
            return True
        tables = {self._tables[file] for file in changes.files if file in self._tables}
        if not any(rows["updated"] or rows["deleted"] for rows in self.counts(changes).values()):
            tables |= changes.invalidated & self.known.tables.keys()
        return any(map(self._is_undo, tables))

    def _is_loading(self, changes: RowChanges) -> bool:
        """Return whether a restore made these changes. It may have renamed its database since."""
        if is_temporary_name(self.database_name) or self._is_scrub(changes):
            return True
        is_restoring = any(start <= changes.time <= end for start, end in self._restores)
        return is_restoring and all(rows.keys() == {"inserted"} for rows in changes.files.values())

    def _is_scrub(self, changes: RowChanges) -> bool:
        return any(start <= changes.time <= end for start, end in self._scrubs)

    def _is_own(self, oid: int) -> bool:
        if self.known.repacked_oid(oid):
            return True
        return self._is_undo(oid) or self.known.tables[oid].name in self._metadata_tables

    def _is_undo(self, oid: int) -> bool:
        return is_undo_table(*self.name_of(oid))

    @cached_property
    def _metadata_tables(self) -> set[str]:
        """The names of pgbr's tables, if this database has the name and the OID of the metadata database."""
        is_same = self.database_name == connection.settings_dict["NAME"]
        if is_same and fetch_rows(IS_METADATA_DATABASE, {"oid": self.database_oid}):
            return set(connection.introspection.django_table_names())
        return set()


def user_changes(index: RangeIndex) -> list[RowChanges]:
    """Return a range's transactions, with the rows that ALTER TABLE copied as a rewrite and not as inserts.

    VACUUM FULL, CLUSTER and REPACK change no values, so they do not count as rewrites. Transactions that
    created an undo table are marked.
    """
    schema_changes = {each.lsn: each for each in index.events if isinstance(each, SchemaChange)}
    for changes in index.transactions:
        change = schema_changes.get(changes.lsn)
        if change is None:
            continue
        changes.created.update(change.new_relations)
        for oid, relation in change.new_relations.items():
            if re.fullmatch(TABLE_NAME, relation.name, re.DOTALL):
                changes.creates_undo_table = True
            if copy := REWRITE_NAME.fullmatch(relation.name):
                _remove_copied_rows(changes, change, table_oid=int(copy[1]), copy_oid=oid)
    return index.transactions


def _remove_copied_rows(changes: RowChanges, change: SchemaChange, *, table_oid: int, copy_oid: int) -> None:
    """Leave out the rows with which a table's copy was filled. The copy's OID is also its file number.

    Most repacks log whole pages instead of rows. REPACK (CONCURRENTLY) inserts them, and then repeats the
    writes that other transactions made meanwhile. It alone locks the table only after it has made the copy.
    """
    if change.locks_in_order(copy_oid, table_oid):
        changes.files.pop(copy_oid, None)
        return
    if changes.files.get(copy_oid, Counter()).pop("inserted", 0):
        changes.rewritten.add(table_oid)
    if not changes.files.get(copy_oid):
        changes.files.pop(copy_oid, None)
