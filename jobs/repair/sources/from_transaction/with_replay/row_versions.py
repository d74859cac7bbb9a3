"""Reading a transaction's rows from a server that was recovered to just before or just after its commit."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from psycopg import sql

from jobs.catalog.artifact import BackupFile
from jobs.pitr.recovery.reading import APPLICATION_NAME, roll_back_prepared
from jobs.pitr.recovery.temporary_server import TemporaryServer
from jobs.repair.engine.model.changes import (
    OWN_PARTS,
    TEXT_SETTINGS,
    ChangedColumn,
    Changes,
    Side,
    TableChanges,
)
from jobs.repair.sources.from_transaction import (
    copying,
    followed_rows,
    own_changes,
    positions,
    refusals,
    versions,
)
from jobs.repair.sources.from_transaction.found_rows import (
    KEY_SEQUENCES,
    FoundRows,
    tree_files,
    unlogged_tables,
    with_parents,
)
from jobs.repair.sources.from_transaction.logged_rows import LoggedRows
from jobs.repair.sources.from_transaction.refusals import LARGE_OBJECTS, PARTITIONS, REWRITTEN, Irreversible
from jobs.repair.sources.from_transaction.selected import Selected
from jobs.repair.sources.from_transaction.with_replay import catalogs, whole_tables
from jobs.repair.sources.from_transaction.with_replay.drops import Drops
from jobs.repair.sources.from_transaction.with_replay.whole_tables import WholeTable
from jobs.risks.found import FoundRisk
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.target.tables.queries import ExistingObjects
from pgbr.postgres.client.connection.session import Session, name_bytes
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import format_names, join_names, pluralize

MAX_DEFINITIONS_SHOWN = 30
# Text is neither converted nor checked, and arrives as bytes. The source's event triggers must not run.
SETUP = f"""
{TEXT_SETTINGS}; SET client_encoding = SQL_ASCII; SET work_mem = '64MB'; SET constraint_exclusion = off;
SET session_replication_role = replica;
UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtenabled IN ('A', 'R');
CREATE SCHEMA {{schema}}; SET search_path = {{schema}};
CREATE UNLOGGED TABLE xids AS SELECT unnest({{xids}}::xid[]) AS xid;
CREATE UNLOGGED TABLE files AS
SELECT file COLLATE "C", relation::oid, coalesce(pg_partition_root(relation), relation)::oid AS root
FROM unnest({{files}}::text[]) AS file LEFT JOIN LATERAL (
    SELECT relation FROM pg_tablespace t,
        pg_filenode_relation(t.oid, split_part(file, '/', 2)::oid) AS relation
    WHERE (t.spcname = 'pg_global') = starts_with(file, '0/') AND relation IS NOT NULL) AS found ON true;
ANALYZE xids, files
"""  # noqa: S608
# OIDs below 16384 belong to PostgreSQL itself. TOAST values are read through the rows that point to them.
RELATIONS = f"""
SELECT {name_bytes("file")}, relation::bigint, root::bigint, {name_bytes("c.relkind")}, relation < 16384,
    NOT ({is_not_undo("r.relname")}), {name_bytes("n.nspname")}, {name_bytes("r.relname")},
    {name_bytes("concat(relation::regclass, ' (in ' || nullif(root, relation)::regclass || ')')")}
FROM files LEFT JOIN pg_class c ON c.oid = relation LEFT JOIN pg_class r ON r.oid = root
    LEFT JOIN pg_namespace n ON n.oid = r.relnamespace
WHERE c.relkind IS DISTINCT FROM 't' ORDER BY root, relation
"""  # noqa: S608
TABLE_OIDS = "SELECT oid::bigint FROM pg_class WHERE relkind IN ('r', 'p')"
NUMBERS = "SELECT (lsn - '0/0')::bigint FROM positions WHERE file = %s"
# A sequence that is unused since RESTART or setval(..., false) has no last value. The last column is a query
# for the number before its next one.
LAST_VALUES = f"""SELECT {name_bytes("n.nspname")}, {name_bytes("s.relname")}, pg_sequence_last_value(s.oid),
    COALESCE(pg_partition_root(a.attrelid), a.attrelid)::oid::bigint,
    format('SELECT last_value - %%1$s FROM %%2$s WHERE %%1$s > 0 AND last_value > %%1$s',
        q.seqincrement, s.oid::regclass)
{KEY_SEQUENCES}
"""  # noqa: S608


class Relation(NamedTuple):
    """A file that the transaction wrote to. `schema` and `name` are those of `root`.

    `label` names the relation itself in messages.
    """

    file: str
    oid: int | None
    root: int
    kind: str
    is_catalog: bool
    is_undo: bool
    schema: str
    name: str
    label: str


class RowReader(FoundRows):
    """Reads each side's rows from a server whose directory has the files of `selected`."""

    def __init__(self, selected: Selected, logged_rows: LoggedRows | None = None) -> None:
        """Only several transactions have `logged_rows`, and their steps are paired by `followed_rows`."""
        super().__init__(selected.folder / "changes")
        self.selected = selected
        self.touches_files = selected.touches_files
        self.is_several = selected.is_several
        self.logged_rows = logged_rows
        self.restarted: set[RelationKey] = set()  # the sequences that the transaction altered
        self._digests: dict[Side, Counter[str]] = {"old": Counter(), "new": Counter()}
        self._whole: dict[int, WholeTable] = {}
        self._earlier_tables: set[int] | None = None
        self._earlier_files: dict[str, Relation] = {}
        self._columns: dict[int, list[ChangedColumn]] = {}  # of the side that is being read
        self._roots: dict[int | None, int] = {}
        self._renumbered: set[int] = set()
        self._views: set[str] = set()
        # If the transaction `may_have_drops`, the caller adds the old side's dump, or why there is none.
        self.may_have_drops = False
        self.definitions: BackupFile | str = ""
        self._drops: Drops | None = None

    def read(self, server: TemporaryServer, database: str, side: Side) -> None:
        """Read one side, and leave the server as it was. After an error, the call can be repeated.

        Raise `Irreversible`, `JobFailed`, `PgToolsError`, `psycopg.Error` or `OSError`.
        """
        for path in self.folder.glob(f"*.{side}"):
            path.unlink()
        with server.login.replace_database(database).connect(server.folder, APPLICATION_NAME) as session:
            roll_back_prepared(session)
            self.encoding = session.info.parameter_status("server_encoding") or ""
            self.unlogged = unlogged_tables(session)
            with (
                session.transaction(force_rollback=True),
                scratch.guard_free_space(self.folder, session.cancel),
            ):
                self._read(session, server, side)

    def finish(self, control: JobControl) -> None:
        """Complete the files once the sides are read."""
        for oid, table in self._whole.items():
            differs = whole_tables.keep_differences(self.path(oid, "old"), self.path(oid, "new"), control)
            if differs or table.is_dropped or table.dropped_columns:
                self.tables[oid] = table.changes

    def to_changes(self, warnings: list[str]) -> Changes:
        changes = super().to_changes(warnings)
        changes.restarted.extend(sorted(self.restarted))
        changes.emptied.extend(self._renumbered_tables())
        if self._views:
            message = f"These materialized views show the mistake: {format_names(self._views)}."
            changes.risks.append(FoundRisk("stale-views", message, sorted(self._views)))
        old, new = self._digests["old"], self._digests["new"]
        changed = {label for label in old.keys() | new.keys() if old[label] != new[label]}
        if self._drops:
            changes.warnings.extend(self._drops.warnings)
            changed = {label for label in changed if label in new or not self._drops.brings_back(label)}
        if changed:
            names = join_names(sorted(changed - {""}), MAX_DEFINITIONS_SHOWN) or "comments or other settings"
            reverted = "rows and drops" if self._drops else "rows"
            changes.warnings.append(
                f"Only {reverted} are reverted. These changed definitions stay as they are: {names}."
            )
        return replace(changes, has_ddl=bool(changed))

    def _renumbered_tables(self) -> Iterator[RelationKey]:
        """Yield the tables whose sequence the transaction restarted or created again."""
        for oid, table in self.tables.items():
            # Widening an id alters its sequence and rewrites its table, but every row keeps its key.
            is_rewritten = oid in self._whole and table.oid == oid
            if oid in self._renumbered and not is_rewritten:
                yield table.key

    def _read(self, session: Session, server: TemporaryServer, side: Side) -> None:
        values = {"xids": list(map(str, self.selected.commits[0].xids)), "files": list(self.selected.files)}
        session.execute(sql.SQL(SETUP).format(schema=sql.Identifier(server.role), **values))
        relations = self._find_relations(session, side)
        files = [each.file for each in relations]
        if self.is_several:
            counts = followed_rows.find_positions(session, server.folder, files, side)
        else:
            counts = positions.find_positions(session, server.folder / "steps", files, side)
        self._digests[side] = Counter()
        for each in relations:
            if each.is_catalog:
                self._digests[side].update(
                    catalogs.definition_digests(session, each.schema, each.name, each.file)
                )
        if side == "old":
            self._earlier_files = {each.file: each for each in relations}
            self._find_whole_tables(session, relations)
        elif self.is_several:
            self._require_new_tables(session, relations)
        self._read_sequences(session, {each.root for each in relations} | self._whole.keys())
        spool, compared_whole = server.folder / "rows", set()
        for oid, table in self._whole.items():
            if side == "new":
                table.find_new_form(session, self._earlier_tables or set())
            table.copy(session, spool, self.path(oid, side))
            compared_whole |= {oid, table.changes.oid}
        self._find_drops(session)
        session.execute(copying.HIDE_EXPRESSIONS)
        tables = [
            each for each in relations if self._has_reverted_rows(each) and each.root not in compared_whole
        ]
        self._columns = copying.stored_columns_by_table(session, [each.root for each in tables])
        if self.logged_rows and side == "new":
            self._read_own_changes(session, self.logged_rows, tables, spool)
        for relation in tables:
            if relation.file in counts:
                self._describe(relation)
                self._copy_positions(session, relation, side, counts[relation.file], spool)
        if self.is_several:
            self._note_interleaved(session, {each.file: each for each in tables}, side)
        if self.is_several and side == "new":
            self.tree_files = tree_files(session, list(self.tables))

    def _find_drops(self, session: Session) -> None:
        tables = [table for table in self._whole.values() if table.is_dropped or table.dropped_columns]
        if not tables:
            return
        if isinstance(self.definitions, str):
            raise JobFailed(f"The definitions of the dropped objects could not be read. {self.definitions}")
        self._drops = Drops(self.definitions, ExistingObjects(session), tables, self.last_values)

    def _read_own_changes(
        self, session: Session, logged_rows: LoggedRows, relations: list[Relation], spool: Path
    ) -> None:
        """Write the files that split the changes of a set by transaction."""
        oids = {each.file: each.oid or 0 for each in relations}
        versions.create_tables(session)
        interleaved = set().union(*self.interleaved.values())
        roots = own_changes.find_parts(session, oids, interleaved, oids.keys() - self._earlier_files.keys())
        own_changes.load_versions(session, logged_rows, oids, spool)
        for root in roots:
            for part in ("commits", *OWN_PARTS.values()):
                self.path(root, part).unlink(missing_ok=True)  # It is left from a call that failed.
            own_changes.copy_commits(session, root, spool)
            copying.append(spool, self.path(root, "commits"))
        # An older partition comes first, because only that has the values that ADD COLUMN gave the old rows.
        for relation in sorted(relations, key=lambda each: each.file not in self._earlier_files):
            if relation.root not in roots:
                continue
            self._describe(relation)
            table = self.tables[relation.root]
            oid = oids[relation.file]
            old = self.path(relation.root, "old")
            own_changes.add_later_columns(session, table, self._columns[relation.root], oid, old, spool)
            for side, part in OWN_PARTS.items():
                own_changes.copy_versions(session, table, oid, side, spool)
                copying.append(spool, self.path(relation.root, part))

    def _find_relations(self, session: Session, side: Side) -> list[Relation]:
        """Return the changed relations that exist on this side, or raise `Irreversible`."""
        relations = []
        missing = []
        for row in session.execute(RELATIONS).fetchall():
            relation = Relation._make(map(copying.decoded, row))
            if relation.oid is None:  # The file was created later, or has been removed.
                missing.append(relation.file)
                continue
            _require_reversible(relation)
            if self._roots.setdefault(relation.oid, relation.root) != relation.root:
                raise Irreversible(f"{PARTITIONS}, {relation.label}")
            if relation.kind == "m":
                self._views.add(f"{relation.schema}.{relation.name}")
            elif not (relation.is_catalog and relation.name in catalogs.IGNORED):
                relations.append(relation)
        if missing and self.is_several and side == "new":
            raise Irreversible(REWRITTEN.format(self._name_removed(missing)))
        return relations

    def _name_removed(self, files: list[str]) -> str:
        """Return the name of one table that had one of these files."""
        for file in files:
            if file in self._earlier_files:
                return self._earlier_files[file].label
        return refusals.recorded_name(self.selected.routes["new"].target.server, files)

    def _require_new_tables(self, session: Session, relations: list[Relation]) -> None:
        """Raise `Irreversible` unless each file that the old side lacked belongs to a new table."""
        later = {each.oid or 0: each for each in relations if each.file not in self._earlier_files}
        created = self.selected.new_tables(session, {oid: each.file for oid, each in later.items()})
        earlier_roots = {(each.schema, each.name): each.root for each in self._earlier_files.values()}
        for oid, each in later.items():
            # A copy that took a table's name has the earlier changes too, and would keep them.
            is_replacement = earlier_roots.get((each.schema, each.name), each.root) != each.root
            if oid not in created or is_replacement:
                raise Irreversible(REWRITTEN.format(each.label))

    def _has_reverted_rows(self, relation: Relation) -> bool:
        """Return whether a relation is a user's table that no selected transaction created."""
        existed = self._earlier_tables is None or relation.root in self._earlier_tables
        return (existed or self.is_several) and not relation.is_catalog

    def _find_whole_tables(self, session: Session, relations: list[Relation]) -> None:
        self._earlier_tables = {oid for (oid,) in session.execute(TABLE_OIDS)}
        catalog_files = {each.name: each.file for each in relations if each.is_catalog}
        for one in whole_tables.find_altered(session, catalog_files, touches_files=self.touches_files):
            if one.kind == "m":
                self._views.add(str(one))
            elif one.position is not None:  # It was restarted, and must pass the rows that come back.
                self.last_values[one.schema, one.name] = one.position
                self.restarted.add((one.schema, one.name))
            elif one.kind in ("r", "p") and self.is_several:
                raise Irreversible(REWRITTEN.format(one))
            elif one.kind in ("r", "p"):
                self._whole[one.oid] = WholeTable(session, one)
                self.may_have_drops = "pg_attribute" in catalog_files

    def _read_sequences(self, session: Session, tables: set[int]) -> None:
        for *row, before_next in session.execute(LAST_VALUES, [with_parents(session, list(tables))]):
            schema, name, value, table = map(copying.decoded, row)
            if (schema, name) in self.restarted:
                self._renumbered.add(table)
            if value is None:
                (value,) = session.execute(before_next).fetchone() or (None,)
            if value is not None:
                self.last_values.setdefault((schema, name), value)

    def _describe(self, relation: Relation) -> None:
        columns = list(self._columns[relation.root])
        key = relation.schema, relation.name
        table = self.add_table(TableChanges(key, columns, oid=relation.root), relation.oid or relation.root)
        if not set(table.columns) <= set(columns):
            raise Irreversible(REWRITTEN.format(relation.label))

    def _copy_positions(
        self, session: Session, relation: Relation, side: Side, expected: int, spool: Path
    ) -> None:
        """Append a relation's rows to its root's file. New rows must have one of the transaction's IDs."""
        checks_xmin = side == "new" and not self.is_several
        table = self.tables[relation.root]
        found = copying.copy_rows(
            session,
            copying.COPY_POSITIONS,
            table,
            relation.oid,
            spool,
            relation.file,
            checks_xmin=checks_xmin,
        )
        if found != expected and self.is_several and side == "old":
            # Another transaction wrote those versions before the WAL that was read, and committed later.
            with spool.open("rb") as rows:
                present = {int(line.split(b"\t", 1)[0]) for line in rows}
            numbers = {number for (number,) in session.execute(NUMBERS, [relation.file])}
            self.interleaved[relation.root] |= numbers - present
        elif found != expected:
            raise JobFailed(
                f"The WAL has {pluralize(expected, f'{side} row')} of the transaction in "
                f"{relation.schema}.{relation.name}, but the recovered server has {found:,}. The base backup "
                "or the source's files may be corrupt."
            )
        copying.append(spool, self.path(relation.root, side))

    def _note_interleaved(self, session: Session, by_file: dict[str, Relation], side: Side) -> None:
        for file, number in followed_rows.interleaved_rows(session):
            if relation := by_file.get(file):
                if relation.root not in self.tables:
                    self._describe(relation)
                if side == "new":  # The old side cannot follow a row into a partition that it lacks.
                    self.interleaved[relation.root].add(number)


def _require_reversible(relation: Relation) -> None:
    if relation.is_catalog and relation.name in catalogs.LARGE_OBJECTS:
        raise Irreversible(LARGE_OBJECTS)
    if relation.is_undo:
        raise Irreversible("changed the rows that pgbr keeps for Undo")
