"""The selected tables of a dump, and the reasons why a repair cannot use them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any

from jobs.catalog.artifact import BackupFile
from jobs.repair.engine.model.changes import Identifiers
from jobs.repair.selections.table_patterns import match_tables
from jobs.runtime.interface import JobFailed
from jobs.target.tables.journal import SequencePosition
from jobs.target.tables.sequences import positions_in
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey, Relations
from pgbr.postgres.dumpfiles.archive.sql_tokens import tokenize
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names

RESTORE_INSTEAD = "Restore it into a new database, and copy the rows that you need."


def refuse_without_rows(tables: Collection[str]) -> None:
    if tables:
        raise JobFailed(
            f"The source does not include the rows of {format_names(tables)}, so it cannot show what is "
            "missing. Choose a backup that includes them. The WAL and the backups of a standby have no rows "
            "of unlogged tables."
        )


class DumpedTables:
    """The tables that match `patterns`, with their partitions and child tables.

    `selected` lists them in the dump's order. Raises `JobFailed` or `InvalidFlags`.
    """

    def __init__(self, contents: Contents, stored: BackupFile, patterns: Sequence[str]) -> None:
        if contents.toc is None:
            raise JobFailed(f"A repair cannot read a backup in plain format. {RESTORE_INSTEAD}")
        if contents.toc.data_only:
            raise JobFailed("The backup has no table definitions. Choose one without `--data-only`.")
        self.toc, self.relations = contents.toc, Relations(contents.toc)
        self.definitions, self.rows = self._entries("TABLE"), self._entries("TABLE DATA")
        keys = self.relations.with_children(match_tables(patterns, self.definitions, "the source"))
        self.selected = [key for key in self.definitions if key in keys]
        self._partitioned = {key for key in self.selected if _is_partitioned(self.definitions[key])}
        # Before version 14, pg_dump lists partitions like child tables.
        children = self.relations.children
        attached = {child: key for key in self._partitioned for child in children.get(key, ())}
        self._parent = self.relations.parent | attached
        self.missing = MissingRows.from_manifest(stored.manifest)
        self.dumped_with: Mapping[str, Any] = stored.copy.backup.flags if stored.copy is not None else {}
        self._table_bytes = stored.database.get("table_bytes")
        self._is_backup = stored.copy is not None
        self.identifiers = Identifiers(
            stored.database.get("system_identifier", ""),
            stored.database.get("oid", 0),
            {qualified_name(key): entry.table_oid for key, entry in self.definitions.items()},
        )
        self._require_rows(self.missing)

    def lacks(self, key: RelationKey) -> bool:
        """Return whether the source is known to lack a table. The dump of a time has only selected ones."""
        return self._is_backup and key not in self.definitions

    @property
    def may_lack_partitions(self) -> bool:
        is_cut = any(self.dumped_with.get(name) for name in ("exclude_tables", "exclude_schemas"))
        return bool(self._partitioned) and (is_cut or bool(self.missing.children))

    def lineage(self, key: RelationKey) -> list[RelationKey]:
        """Return a table, followed by the tables that it is a partition of."""
        found = [key]
        while (parent := self._parent.get(found[-1])) and parent not in found:
            found.append(parent)
        return found

    def data(self, keys: Iterable[RelationKey]) -> list[tuple[Entry, Entry]]:
        return [(self.definitions[key], self.rows[key]) for key in keys if key in self.rows]

    def size(self, keys: Iterable[RelationKey]) -> int:
        """Return the bytes that the tables had on the server, as far as the backup has recorded them."""
        if not isinstance(self._table_bytes, dict):
            return 0
        return sum(self._table_bytes.get(f"{schema}.{name}", 0) for schema, name in set(keys))

    def sequences(self, others: Iterable[RelationKey] = ()) -> list[SequencePosition]:
        """Return the positions of the sequences that the tables, `others` and their parents own or use."""
        used = self._used_relations([*self.selected, *others])
        while more := self._used_relations(used.intersection(self.definitions)) - used:
            used |= more
        entries: list[Entry] = []
        for key, dump_ids in self.relations.states.items():
            if key in used:
                entries += [self.toc.by_id[dump_id] for dump_id in dump_ids]
        return positions_in(entries)

    def _used_relations(self, keys: Iterable[RelationKey]) -> set[RelationKey]:
        """Return the tables with their ancestors and parts, and the relations that any of them depend on."""
        tables: set[RelationKey] = set()
        for key in keys:
            tables.update(self.lineage(key))
        parts = self.relations.with_parts(tables)
        relation_of = self.relations.of
        used = set(parts)
        for entry in self.toc.entries:
            if relation_of.get(entry.dump_id) in parts:
                used.update(relation_of[dump_id] for dump_id in entry.depends_on if dump_id in relation_of)
        return used

    def _entries(self, kind: str) -> dict[RelationKey, Entry]:
        return {(entry.schema, entry.name): entry for entry in self.toc.entries if entry.kind == kind}

    def _require_rows(self, missing: MissingRows) -> None:
        # Compressed rows are in neither the dumped nor the live chunk.
        chunks = {key for found in self.relations.chunks.values() for key in found}
        if hypertables := [key for key in self.selected if key in self.relations.chunks or key in chunks]:
            raise JobFailed(
                f"{qualified_name(hypertables[0])} is part of a TimescaleDB hypertable, which a repair does "
                f"not support. {RESTORE_INSTEAD}"
            )
        parents = self._partitioned & set(self._parent.values())
        empty = {*missing.unlogged, *missing.parents}
        refuse_without_rows(
            [
                qualified_name(key)
                for key in self.selected
                if qualified_name(key) in empty or not (key in self.rows or key in parents)
            ]
        )


def copied_columns(rows: Entry) -> tuple[str, ...]:
    """Return the column names in the statement "COPY table (a, b) FROM stdin"."""
    names = []
    is_inside = False
    for token in tokenize(rows.copy):
        if token.kind == "sign" and token.value in "()":
            is_inside = token.value == "("
        elif is_inside and token.kind != "sign":
            names.append(token.value)
    return tuple(names)


def _is_partitioned(table: Entry) -> bool:
    return ("PARTITION", "BY") in pairwise(token.keyword for token in tokenize(table.definition))
