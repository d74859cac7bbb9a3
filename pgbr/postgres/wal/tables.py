"""Deciding which tables a transaction dropped or truncated.

A table lost its rows if the commit removed its file, unless the rows were copied to a new file first. A lock
proves nothing: DROP INDEX locks the table, and DROP TABLE locks the tables that it references.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from pgbr.postgres.client.undo_names import TABLE_NAME
from pgbr.postgres.wal.catalog import Catalog, CatalogColumn
from pgbr.postgres.wal.transactions import NewRelation, SchemaChange

ORDINARY, PARTITIONED, UNLOGGED, UNKNOWN = "r", "p", "u", "?"
DROPPED, TRUNCATED = "drop_table", "truncate"
# VACUUM FULL, REPACK and ALTER TABLE copy a table into one with this name, whose OID is its new file.
REWRITE_NAME = re.compile(r"pg_temp_(\d+)")
# pg_repack fills a copy of the table with this OID in several transactions, and then swaps their files.
REPACK_SCHEMA, REPACK_NAME = "repack", r"(table|log)_([0-9]+)"
MAX_FILES = 8


@dataclass
class Table:
    """A relation that exists, or whose drop may not have been indexed yet.

    It has several `files` because the catalog is read at a later time than the WAL that is being indexed. It
    no longer existed at `gone_lsn`, unless that is 0.
    """

    schema_oid: int = 0
    name: str = ""
    kind: str = UNKNOWN
    files: list[int] = field(default_factory=list)
    parent_oid: int = 0
    gone_lsn: int = 0

    def add_file(self, file: int) -> None:
        if file and file not in self.files:
            self.files = [*self.files, file][-MAX_FILES:]


@dataclass
class KnownTables:
    """The tables and schemas of one database, by OID. `is_complete` once its whole catalog has been read."""

    tables: dict[int, Table] = field(default_factory=dict)
    schemas: dict[int, str] = field(default_factory=dict)
    is_complete: bool = False
    columns: dict[int, list[CatalogColumn]] = field(
        default_factory=dict
    )  # A dropped one keeps its name, if known.
    saw_unlogged: bool = False  # The WAL had an unlogged table, which may be logged by now.
    swaps: dict[int, int] = field(default_factory=dict)  # the LSN at which pg_repack swapped each file in
    # The parent and the lower bound of each partition by time. They are kept when it is detached.
    periods: dict[int, tuple[int, str]] = field(default_factory=dict)

    @property
    def is_all_logged(self) -> bool:
        """Whether it is certain that no user's table is unlogged, including any that was just dropped."""
        kinds = {table.kind for table in self.tables.values() if not _is_undo(table.name)}
        return self.is_complete and not self.saw_unlogged and kinds <= {ORDINARY, PARTITIONED}

    def learn_from_wal(self, change: SchemaChange) -> None:
        """Add the relations that a transaction created. They may be gone before the catalog can be read."""
        self.schemas = change.new_schemas | self.schemas
        removed = set(change.removed_files)
        for oid in _created(change) - change.new_relations.keys() - removed:
            self.tables.setdefault(oid, Table()).add_file(oid)
        # A table whose first file is removed at once may have been rewritten, which `apply` finds out.
        for oid, row in change.new_relations.items():
            self.saw_unlogged |= row.persistence == UNLOGGED and self._has_user_rows(row, change)
            is_wanted = row.kind in (ORDINARY, PARTITIONED) or not self.is_complete
            if is_wanted and row.persistence != "t" and not REWRITE_NAME.fullmatch(row.name):
                self.tables.setdefault(oid, Table(row.schema_oid, row.name, _kind(row))).add_file(oid)
        # Only the catalog shows whether a parent has outlived its last partition.
        if self.is_complete:
            for oid, parent_oid in change.new_parents.items():
                if oid in self.tables and self.tables.get(parent_oid, Table()).kind == PARTITIONED:
                    self.tables[oid].parent_oid = parent_oid
        # In a database that cannot be read, a table that was never rewritten has its OID as its file number.
        if not self.is_complete and change.locked and change.locked[0] in removed:
            self.tables.setdefault(change.locked[0], Table()).add_file(change.locked[0])

    def _has_user_rows(self, row: NewRelation, change: SchemaChange) -> bool:
        """Return whether a new relation is a user's table, or the copy that rewrites one."""
        name = row.name
        if rewrite := REWRITE_NAME.fullmatch(name):
            oid = int(rewrite[1])
            original = change.new_relations.get(oid) or self.tables.get(oid, Table())
            name = original.name
        return row.kind == ORDINARY and not _is_undo(name)

    def learn_from_catalog(self, catalog: Catalog, oids: Collection[int] | None, changed_lsn: int) -> None:
        """Merge the result of reading these OIDs, or all tables. `changed_lsn` is the latest indexed change.

        A standby sends WAL before it has replayed it, so its catalog may lack tables that are not gone.
        """
        self.schemas |= catalog.schemas
        for oid, row in catalog.tables.items():
            files = self.tables[oid].files if oid in self.tables else []
            self.tables[oid] = Table(row.schema_oid, row.name, row.kind, files, row.parent_oid)
            self.tables[oid].add_file(row.file)
            if row.period_start:
                self.periods[oid] = row.parent_oid, row.period_start
        for oid, columns in catalog.columns.items():
            self.columns[oid] = _with_dropped_names(columns, self.columns.get(oid, []))
        if catalog.lsn <= changed_lsn:
            return
        missing = self.tables.keys() - catalog.tables.keys()
        if oids is not None:
            missing.intersection_update(oids)
        for oid in missing:
            self.tables[oid].gone_lsn = self.tables[oid].gone_lsn or catalog.lsn
        if oids is None:
            used = catalog.schemas.keys() | {table.schema_oid for table in self.tables.values()}
            self.schemas = {oid: name for oid, name in self.schemas.items() if oid in used}
            self.is_complete = True

    def forget_gone(self, indexed_lsn: int) -> None:
        self.tables = {oid: each for oid, each in self.tables.items() if not 0 < each.gone_lsn < indexed_lsn}
        self.columns = {oid: columns for oid, columns in self.columns.items() if oid in self.tables}
        self.periods = {oid: period for oid, period in self.periods.items() if oid in self.tables}
        if self.swaps:
            files: set[int] = set()
            for table in self.tables.values():
                files.update(table.files)
            self.swaps = {file: lsn for file, lsn in self.swaps.items() if file in files}

    def repacked_oid(self, oid: int) -> int:
        """Return the OID of the table for which pg_repack created this one, or 0 if it is no work table."""
        table = self.tables.get(oid)
        if table is None or self.schemas.get(table.schema_oid) != REPACK_SCHEMA:
            return 0
        found = re.fullmatch(REPACK_NAME, table.name)
        return int(found[2]) if found else 0

    def is_repack_write(self, file: int, commit_lsn: int) -> bool:
        """Return whether a file was a work table of pg_repack at a commit. Its number is that table's OID."""
        if file in self.swaps:
            return commit_lsn <= self.swaps[file]
        return bool(self.repacked_oid(file))

    def drop_periods(self, losses: Mapping[int, str]) -> dict[int, int]:
        """Forget the dropped partitions, and return the parents of those older than all that remain."""
        dropped = {}
        for oid, kind in losses.items():
            if kind == DROPPED and oid in self.periods:
                dropped[oid] = self.periods.pop(oid)
        if not dropped:
            return {}
        earliest: dict[int, str] = {}
        for oid, (parent_oid, start) in self.periods.items():
            if self.tables[oid].parent_oid == parent_oid and parent_oid in self.tables:
                earliest[parent_oid] = min(start, earliest.get(parent_oid, start))
        return {oid: parent for oid, (parent, start) in dropped.items() if start < earliest.get(parent, "")}

    def may_concern(self, change: SchemaChange) -> bool:
        """Return whether the catalog is worth reading after this change, unlike for temporary tables."""
        return bool(change.created_files or change.removed_files or self.tables.keys() & touched(change))

    def apply(self, change: SchemaChange, files_now: Mapping[int, int]) -> dict[int, str]:
        """Follow the tables to their new files, and return `DROPPED` or `TRUNCATED` for those that lost rows.

        `files_now` has the files of the tables that were seen in the catalog after the commit.
        """
        self._follow_swaps(change)
        removed, created, involved = set(change.removed_files), _created(change), touched(change)
        copies = {row.name: oid for oid, row in change.new_relations.items() if oid not in removed}
        # Every replacement removes one file, so the numbers are equal exactly if nothing was dropped.
        replacements = [file for file in change.created_files if file not in created]
        nothing_dropped = len(replacements) == len(change.removed_files)
        successors: dict[int, int] = {}
        if nothing_dropped:
            successors = dict(zip(change.removed_files, replacements, strict=True))
        losses: dict[int, str] = {}
        for oid in sorted(involved & self.tables.keys()):
            table = self.tables[oid]
            file = _first_removed_file(table, removed)
            if file is None or self.repacked_oid(oid):
                continue
            copy = copies.get(f"pg_temp_{oid}") or _known_copy(oid, table, involved, removed)
            if copy:
                table.add_file(copy)
                if table.kind in (ORDINARY, UNLOGGED) and copy in change.new_relations:
                    table.kind = _kind(change.new_relations[copy])  # SET LOGGED and SET UNLOGGED make a copy.
                continue
            while file in successors:
                file = successors[file]
            survived = nothing_dropped or (oid in files_now and files_now[oid] not in removed)
            if survived:
                table.add_file(file)
            else:
                table.gone_lsn = table.gone_lsn or change.lsn
            is_table = table.kind == ORDINARY or (table.kind == UNKNOWN and change.locked[:1] == [oid])
            if is_table and oid not in created:
                losses[oid] = TRUNCATED if survived else DROPPED
        return losses | self._partitioned_losses(change, losses, files_now)

    def _follow_swaps(self, change: SchemaChange) -> None:
        """Give a table the file of pg_repack's copy, if this transaction swapped them.

        A swap creates and removes no file, but locks the table and updates both rows of pg_class. If it was
        missed, the copy's drop reveals it, because that leaves the copy's first file in place.
        """
        for copy in change.invalidated - _created(change) - set(change.removed_files):
            oid = self.repacked_oid(copy)
            if oid not in self.tables or not self.tables[copy].name.startswith("table"):
                continue
            if oid in change.locked or _first_removed_file(self.tables[oid], set(change.removed_files)):
                self.swaps.setdefault(copy, change.lsn)
                self.tables[oid].add_file(copy)

    def _partitioned_losses(
        self, change: SchemaChange, losses: Mapping[int, str], files_now: Mapping[int, int]
    ) -> dict[int, str]:
        """Return the partitioned tables whose partitions all lost their rows. They have no files."""
        locked = set(change.locked)
        parents = {self.tables[oid].parent_oid for oid in losses} & locked
        if not parents:
            return {}
        partitions: dict[int, list[int]] = {}
        for oid, table in self.tables.items():
            if table.parent_oid and not 0 < table.gone_lsn < change.lsn:
                partitions.setdefault(table.parent_oid, []).append(oid)
        found = dict(losses)
        while parents := parents & locked & self.tables.keys():
            for oid in parents:
                kinds = {found.get(child) for child in partitions.get(oid, ())}
                if kinds == {TRUNCATED}:
                    found[oid] = TRUNCATED
                elif kinds == {DROPPED} and oid not in files_now:
                    found[oid] = DROPPED
                    self.tables[oid].gone_lsn = change.lsn
            parents = {self.tables[oid].parent_oid for oid in parents if oid in found}
        return found


def touched(change: SchemaChange) -> set[int]:
    """Return the OIDs of the relations that a transaction may have changed."""
    return {*change.locked, *change.invalidated, *change.new_relations}


def _with_dropped_names(
    columns: Sequence[CatalogColumn], known: Sequence[CatalogColumn]
) -> list[CatalogColumn]:
    """Return `columns`, giving each dropped one the name that `known` has at its position, or ""."""
    named: list[CatalogColumn] = []
    for position, column in enumerate(columns):
        if column.dropped_by:
            name = known[position].name if position < len(known) else ""
            named.append(CatalogColumn(name, column.dropped_by))
        else:
            named.append(column)
    return named


def _first_removed_file(table: Table, removed: set[int]) -> int | None:
    for file in table.files:
        if file in removed:
            return file
    return None


def _known_copy(oid: int, table: Table, involved: set[int], removed: set[int]) -> int:
    """Return the file of the table that a transaction created as its copy, or 0.

    This needs neither the copy's name nor the start of the transaction.
    """
    for file in table.files:
        if file != oid and file in involved and file not in removed:
            return file
    return 0


def _is_undo(name: str) -> bool:
    return bool(re.fullmatch(TABLE_NAME, name, re.DOTALL))


def _kind(row: NewRelation) -> str:
    return row.kind if row.persistence == "p" else UNLOGGED


def _created(change: SchemaChange) -> set[int]:
    """Return the OIDs of the new relations. Only a relation's first file has its OID as its number."""
    return change.new_relations.keys() | (set(change.created_files) & set(change.locked))
