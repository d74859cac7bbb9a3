"""Finding out how to create the tables and columns that a transaction dropped.

The definitions come from a dump of the old side, and the new side shows which of its objects are gone.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from jobs.catalog.artifact import BackupFile
from jobs.repair.engine.model.changes import DroppedObject
from jobs.repair.engine.tables.catalog import quoted
from jobs.repair.sources.from_backup.dropped_columns import ColumnRecreation
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.repair.sources.from_transaction.refusals import Irreversible
from jobs.repair.sources.from_transaction.with_replay.whole_tables import WholeTable
from jobs.restore.tables.missing_objects import INDEXES, NAMED_IN_FUNCTIONS, MissingObjects, describe
from jobs.target.tables.queries import RELATION, ExistingObjects
from pgbr.postgres.client.undo_names import is_undo_table
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn, columns_of
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names, quote_identifier

PREREQUISITES = NAMED_IN_FUNCTIONS | {"SCHEMA", "EXTENSION"}
# The parts of a table that decide which rows it accepts, apart from its foreign keys.
EARLY_PARTS = INDEXES | {"TABLE", "TABLE ATTACH", "INDEX ATTACH", "DEFAULT"}
# PostgreSQL describes objects with these words, which their definitions need not contain.
DESCRIBING_WORDS = {"column", "value", "for", "of", "on", "table", "index", "rule", "_return", "type"}
# A dump does not name these parts of a relation.
UNNAMED_PARTS = re.compile(r"constraint \S+_not_null\d*\b|column \S+ of (?=sequence|view|materialized view)")


class Drops:
    """The definitions of what a transaction dropped. The constructor adds them to the tables' `changes`.

    `definitions` is the old side's dump, and `existing` has the new side's objects. `positions` has the last
    values of sequences. Raises `Irreversible`.
    """

    def __init__(
        self,
        definitions: BackupFile,
        existing: ExistingObjects,
        tables: Sequence[WholeTable],
        positions: dict[RelationKey, int],
    ) -> None:
        self._dump = DumpedTables(definitions.contents(), definitions, ())
        self._relations = self._dump.relations
        self._existing = existing
        self._positions = positions
        self._places = {entry.dump_id: place for place, entry in enumerate(self._dump.toc.entries)}
        self._dropped = {table.changes.key for table in tables if table.is_dropped}
        declared = {table.changes.key: self._declared_columns(table) for table in tables}
        lost_columns = {key: columns for key, columns in declared.items() if columns}
        recreation = ColumnRecreation(self._dump, existing, lost_columns, "")
        self.warnings = recreation.warnings
        entries = [entry for entry in self._plan() if entry.dump_id not in recreation.entries]
        texts = [entry.definition for entry in entries]
        for table in tables:
            key = table.changes.key
            columns = recreation.columns(key)
            table.changes = replace(table.changes, dropped=columns, objects=self._objects_for(key, entries))
            for column in columns:
                texts += [qualified_name(key), column.name, *column.statements]
        self._words = _words(" ".join(texts)) | DESCRIBING_WORDS

    def brings_back(self, description: str) -> bool:
        """Return whether a dropped object returns, given PostgreSQL's description of it."""
        return _words(UNNAMED_PARTS.sub("", description)) <= self._words

    def _declared_columns(self, table: WholeTable) -> list[DeclaredColumn]:
        """Return the dropped columns of a table. Refuse a drop that cannot be taken back."""
        key = table.changes.key
        definition = self._dump.definitions.get(key)
        if table.is_dropped and (definition is None or is_undo_table(*key)):
            raise Irreversible(f"dropped the table {qualified_name(key)} of an extension or of pgbr")
        children = self._relations.children
        inherits = key in children or any(key in others for others in children.values())
        if definition is None or (inherits and table.dropped_columns):
            names = format_names(table.dropped_columns)
            raise Irreversible(
                f"dropped {names} of {qualified_name(key)}, which it renamed or which inherits"
            )
        return [one for one in columns_of(self._dump.toc, definition) if one.name in table.dropped_columns]

    def _plan(self) -> list[Entry]:
        """Return the entries of the dropped tables, types and sequences, and of all that went with them."""
        toc = self._dump.toc
        parts = self._relations.with_parts(self._dropped)
        lost = []
        for entry in toc.entries:
            key = entry.schema, entry.name
            is_part = entry.kind in ("TABLE", "SEQUENCE") and key in parts
            stands_alone = entry.kind in ("TYPE", "DOMAIN", "SEQUENCE") and key not in self._relations.table
            if (is_part or stands_alone) and self._existing.lacks(entry):
                lost.append(entry)
        planner = MissingObjects(toc, self._relations, self._existing, set(toc.by_id), ())
        recreation = planner.plan_recreation(lost)
        for entry, reason in recreation.skipped.items():
            if entry.kind == "TABLE":
                raise Irreversible(f"dropped the {describe(entry, self._relations)}, and {reason}")
        # A grant by another role could be repeated only by a superuser.
        omitted = [entry for entry in recreation.entries if "SET SESSION AUTHORIZATION" in entry.definition]
        if names := [describe(entry, self._relations) for entry in (*recreation.skipped, *omitted)]:
            self.warnings.append(f"These dropped objects are not restored: {format_names(names)}.")
        return [entry for entry in recreation.entries if entry not in omitted]

    def _objects_for(self, table: RelationKey, entries: list[Entry]) -> list[DroppedObject]:
        """Return the objects of one table, the sequences that it uses, and those of no dropped table."""
        relation_of = self._relations.of
        own = self._relations.with_parts([table]) if table in self._dropped else set()
        others = self._relations.with_parts(self._dropped - {table})
        needed: set[int] = set()
        for entry in entries:
            if relation_of.get(entry.dump_id) in own:
                needed.update(entry.depends_on)
        objects = []
        for entry in entries:
            relation = relation_of.get(entry.dump_id)
            if relation not in others or (entry.kind == "SEQUENCE" and entry.dump_id in needed):
                objects.append(self._object(entry, is_own=relation in own))
        return objects

    def _object(self, entry: Entry, *, is_own: bool) -> DroppedObject:
        key = entry.schema, entry.name
        statements = [entry.definition]
        if entry.owned and entry.drop.startswith("DROP "):
            target = entry.drop.strip().removeprefix("DROP ").removesuffix(";")
            statements.append(f"ALTER {target} OWNER TO {quote_identifier(entry.owner)};")
        if entry.kind == "SEQUENCE" and key in self._positions:
            name = quoted(key).replace("'", "''")
            statements.append(f"SELECT setval('{name}', {self._positions[key]});")
        if entry.kind == "MATERIALIZED VIEW":
            statements.append(f"REFRESH MATERIALIZED VIEW {quoted(key)};")
        part_of = {*entry.depends_on}
        relation = self._relations.of.get(entry.dump_id)
        if relation in self._relations.defined and not self._existing.has(RELATION, *relation):
            part_of.add(self._relations.defined[relation])
        return DroppedObject(
            self._places[entry.dump_id],
            entry.kind,
            *key,
            sql="".join(statements),
            drop=entry.drop,
            part_of=sorted(self._places[one] for one in part_of if one in self._places),
            is_early=entry.kind in PREREQUISITES or (is_own and entry.kind in EARLY_PARTS),
            is_own=is_own,
        )


def _words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.lower()))
