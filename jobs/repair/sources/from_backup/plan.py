"""Match a dump's tables with the live ones, and decide which columns a repair compares and writes."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace

from jobs.repair.engine.model.changes import ChangedColumn, TableChanges
from jobs.repair.engine.staging.fit import TYPE_ADVICE
from jobs.repair.engine.tables import catalog, live_table
from jobs.repair.engine.tables.catalog import Description
from jobs.repair.engine.tables.column_names import find_in_table, names_in_table
from jobs.repair.engine.tables.column_types import may_hold, shorter_length
from jobs.repair.engine.tables.key_columns import named_parents
from jobs.repair.selections.compared_table import AS_TABLE_ADVICE, ComparedTable
from jobs.repair.selections.narrowing import Narrowing, plan_narrowing
from jobs.repair.selections.selection import RepairSelection
from jobs.repair.selections.unrelated_keys import refuse_unrelated_keys
from jobs.repair.sources.from_backup.dropped_columns import ColumnRecreation
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.repair.sources.from_backup.renames import OldColumns
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.target.tables.journal import SequencePosition
from jobs.target.tables.queries import ExistingObjects, Table
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names

AS_TABLE_INSTEAD = "To keep the new type, restore the table under another name (`--as-table NAME`)."
RENAMED_ADVICE = "Select a renamed column by its new name, with `--map-column OLD=NEW`."
INHERITS = """
SELECT FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid
WHERE %s::oid IN (inhrelid, inhparent) AND NOT c.relispartition
"""


@dataclass(frozen=True)
class RepairPlan:
    """`narrowings` are for the old rows, and `new_narrowings` for those that the mistake wrote.

    In both, parents come first.
    """

    dump: DumpedTables
    tables: list[ComparedTable]
    selection: RepairSelection
    narrowings: list[Narrowing]
    new_narrowings: list[Narrowing]
    warnings: list[str]

    @property
    def restores_columns(self) -> bool:
        """False if the repair inserts missing rows."""
        return bool(self.selection.columns)

    def sizes(self, session: Session) -> dict[int, int]:
        """Return the estimated bytes of each table's old rows, by OID."""
        sizes = {}
        with read_only_transaction(session):
            for table in self.tables:
                live = table.live.table
                sizes[live.oid] = self.dump.size(table.parts) or live_table.size(session, live)
        return sizes

    def sequences(self, session: Session) -> list[SequencePosition]:
        """Return the dump's positions, also for the parents that only a column's name refers to."""
        parents = named_parents(session, [table.live.table.oid for table in self.tables])
        return self.dump.sequences(table.key for table in queries.tables_by_oid(session, parents))


def plan_repair(
    session: Session,
    dump: DumpedTables,
    selection: RepairSelection,
    map_columns: Sequence[str],
    monetary: str = "",
) -> RepairPlan:
    """Plan a repair from the target's catalogs. `monetary` is the lc_monetary of the dump, if known.

    Raises `JobFailed` if it cannot be done safely, `InvalidFlags` or `QueryFailed`.
    """
    with read_only_transaction(session):
        roots = by_live_root(session, dump)
        planner = _Planner(session, dump, selection, OldColumns(dump, roots, map_columns))
        tables = [planner.compared(table, keys) for table, keys in roots.items()]
        require_known_columns(selection, tables)
        if planner.dropped:
            tables = planner.with_dropped_columns(tables, monetary)
        references = catalog.references(session, [table.live.table for table in tables])
        refuse_unrelated_keys(session, selection, [table.live for table in tables])
    columns: dict[Table, list[str]] = {}
    present: dict[Table, list[str]] = {}
    for table in tables:
        columns[table.live.table] = list(table.types)
        present[table.live.table] = [name for name, column in table.types.items() if column.number]
    narrowings = plan_narrowing(selection.where, columns, references, "--where")
    new_narrowings = plan_narrowing(selection.where_new, present, [], "--where-new")
    return RepairPlan(dump, tables, selection, narrowings, new_narrowings, planner.warnings)


def require_known_columns(selection: RepairSelection, tables: list[ComparedTable]) -> None:
    known = {}
    for table in tables:
        known[table.changes.key] = [column.name for column in table.old]
    for text in selection.columns:
        if not any(find_in_table(text, key, names) for key, names in known.items()):
            raise JobFailed(f"No selected table had the column {text!r} in the source. {RENAMED_ADVICE}")


def partition_root(session: Session, table: Table) -> Table:
    ancestors = queries.with_ancestors(session, [table])
    ((oid,),) = session.execute("SELECT pg_partition_root(%s::oid)::oid::bigint", [table.oid])
    return next((one for one in ancestors if one.oid == oid), table)


def describe_with_key(session: Session, table: Table, columns: Collection[str]) -> Description:
    """Describe a live table. Raise `JobFailed` if it has no key, or if one of `columns` is part of it."""
    live = catalog.describe(session, table)
    if not live.key:
        raise JobFailed(
            f"{live.name} has no primary key and no unique index on NOT NULL columns, so its rows cannot be "
            f"matched with the source's. A period (`--until`) needs no key. {AS_TABLE_ADVICE}"
        )
    refuse_key_columns(live, columns)
    return live


def refuse_key_columns(live: Description, columns: Collection[str]) -> None:
    for name in names_in_table(columns, live.table.key, live.key):
        raise JobFailed(
            f'The column "{name}" identifies the rows of {live.name}, so its old values cannot be restored. '
            "Omit `--column` to insert the rows whose keys are missing."
        )


def require_key_among(live: Description, names: Collection[str]) -> None:
    if absent := [name for name in live.key if name not in names]:
        raise JobFailed(
            f'The key of {live.name} has the column "{absent[0]}", which is generated or was added later, so '
            f"its rows cannot be matched with the source's. {AS_TABLE_ADVICE}"
        )


def column_type(session: Session, live: Description, old: DeclaredColumn, *, needed: bool) -> ChangedColumn:
    """Return how a column of the dump is read. One that is not `needed` falls back to text."""
    now = next((column for column in live.columns if column.name == old.name), None)
    if now is None:
        if session.execute("SELECT to_regtype(%s) IS NOT NULL", [old.type]).fetchone() == (True,):
            return ChangedColumn(old.name, old.type)
        problem = f"had the type {old.type}, which no longer exists. Create that type first."
    elif shorter_length(now.type, old.type):  # A cast would cut the values that are too long.
        return ChangedColumn(now.name, "text", now.number)
    elif may_hold(now.type, old.type):
        return ChangedColumn(now.name, now.type, now.number)
    else:
        problem = f"has changed from {old.type} to {now.type}. {TYPE_ADVICE} {AS_TABLE_INSTEAD}"
    if needed:
        raise JobFailed(f'The column "{old.name}" of {live.name} {problem}')
    return ChangedColumn(old.name, "text")


def with_old_types(columns: list[ChangedColumn], old: list[DeclaredColumn]) -> list[ChangedColumn]:
    """Return the columns for `TableChanges`, whose types show later which of them have changed."""
    types = {column.name: column.type for column in old}
    return [replace(column, type=types[column.name]) for column in columns]


def by_live_root(session: Session, dump: DumpedTables) -> dict[Table, list[RelationKey]]:
    """Group the selected tables by the live table to which their rows belong."""
    lineages = {key: dump.lineage(key) for key in dump.selected}
    all_keys: set[RelationKey] = set()
    for lineage in lineages.values():
        all_keys.update(lineage)
    named = queries.find_tables(session, all_keys)
    live = {table.key: table for table in named if table.kind in ("r", "p")}
    roots: dict[RelationKey, Table] = {}
    found: dict[Table, list[RelationKey]] = {}
    for key, lineage in lineages.items():
        nearest = _nearest_live(lineage, lineages.keys(), live.keys())
        if nearest not in roots:
            roots[nearest] = partition_root(session, live[nearest])
        found.setdefault(roots[nearest], []).append(key)
    attached = {table.key for table in queries.with_partitions(session, list(found))}
    if detached := [qualified_name(key) for key in dump.selected if key in live and key not in attached]:
        raise JobFailed(
            f"These partitions were detached, and their rows would be doubled: {format_names(detached)}. "
            "Attach them again, or select only the other partitions with `--table`."
        )
    return found


def _nearest_live(
    lineage: list[RelationKey], selected: Collection[RelationKey], live: Collection[RelationKey]
) -> RelationKey:
    """Return the first live table from a lineage's topmost selected one upwards, or raise `JobFailed`."""
    top = max(at for at, key in enumerate(lineage) if key in selected)
    for key in lineage[top:]:
        if key in live:
            return key
    raise JobFailed(
        f"The target has no table {qualified_name(lineage[top])}. If it was dropped, restore the table "
        "instead of repairing it."
    )


class _Planner:
    def __init__(
        self, session: Session, dump: DumpedTables, selection: RepairSelection, old_columns: OldColumns
    ) -> None:
        self.session, self.dump, self.selection, self.old_columns = session, dump, selection, old_columns
        self.dropped: dict[RelationKey, list[DeclaredColumn]] = {}
        self.warnings: list[str] = []

    def compared(self, table: Table, keys: list[RelationKey]) -> ComparedTable:
        live = describe_with_key(self.session, table, self.selection.columns)
        self.old_columns.refuse_likely_renames(live, self.selection.columns)
        old = self.old_columns.of(live)
        now = {column.name: column for column in live.columns}
        stored = {column.name: column for column in old if not column.generated}
        writable = [name for name in stored if name in now and not now[name].generated]
        require_key_among(live, writable)
        if self.selection.columns:
            names = [*live.key, *self._selected_columns(live, old, writable)]
        else:
            names = writable
            self.warnings += check_whole_rows(live, stored)
        types = {
            name: column_type(self.session, live, column, needed=name in names)
            for name, column in stored.items()
        }
        changes = TableChanges(
            table.key, with_old_types([types[name] for name in names], old), whole_rows=False
        )
        return ComparedTable(live, self.dump.data(keys), old, types, changes, self.old_columns.renamed(live))

    def with_dropped_columns(self, tables: list[ComparedTable], monetary: str) -> list[ComparedTable]:
        """Return the tables with the dropped columns to recreate added to their changes."""
        recreation = ColumnRecreation(self.dump, ExistingObjects(self.session), self.dropped, monetary)
        self.warnings += recreation.warnings
        found: list[ComparedTable] = []
        for table in tables:
            changes = replace(table.changes, dropped=recreation.columns(table.changes.key))
            found.append(replace(table, changes=changes))
        return found

    def _selected_columns(
        self, live: Description, old: list[DeclaredColumn], writable: list[str]
    ) -> list[str]:
        selected = self._find_selected(live, old)
        present = {column.name for column in live.columns}
        for column in selected:
            if column.name in present and column.name not in writable:
                raise JobFailed(
                    f'The column "{column.name}" of {live.name} is or was generated. Repair the columns from '
                    "which it is computed."
                )
            if column.generated:
                raise JobFailed(
                    f'The column "{column.name}" of {live.name} was generated, so the source has no values '
                    "for it. Add it again with ALTER TABLE ... ADD COLUMN ... GENERATED ALWAYS AS, which "
                    "computes them."
                )
        names = [column.name for column in selected]
        gone = [column for column in old if column.name not in present]
        self._record_dropped(live, gone, names)
        return names

    def _find_selected(self, live: Description, old: list[DeclaredColumn]) -> list[DeclaredColumn]:
        """Return the source's columns that `--column` names, or raise `JobFailed` if there are none."""
        old_names = [column.name for column in old]
        names = names_in_table(self.selection.columns, live.table.key, old_names)
        selected = [column for column in old if column.name in names]
        if not selected:
            raise JobFailed(
                f"{live.name} had no column {format_names(self.selection.columns)} in the source. Check the "
                f"name, or leave this table out. {RENAMED_ADVICE}"
            )
        return selected

    def _record_dropped(self, live: Description, gone: list[DeclaredColumn], selected: list[str]) -> None:
        """Record the selected columns that the live table lacks. If there are any, warn about the others."""
        dropped = [column for column in gone if column.name in selected]
        if not dropped:
            return
        self._require_recreatable(live, dropped[0])
        self.dropped[live.table.key] = dropped
        others = [column.name for column in gone if column.name not in selected]
        if others:
            self.warnings.append(
                f"Other columns of {live.name} were dropped or renamed too, and are not restored: "
                f"{format_names(others)}."
            )

    def _require_recreatable(self, live: Description, column: DeclaredColumn) -> None:
        key = live.table.key
        was_root = key in self.dump.definitions and self.dump.lineage(key) == [key]
        if not was_root or self.session.execute(INHERITS, [live.table.oid]).rowcount:
            raise JobFailed(
                f'The column "{column.name}" of {live.name} cannot be recreated, because the table uses '
                "inheritance or is partitioned differently in the source. Add the column with ALTER TABLE, "
                "and repeat the repair to restore its values."
            )


def check_whole_rows(live: Description, stored: Collection[str]) -> Iterator[str]:
    """Yield warnings about the columns in which inserted rows differ from the source's."""
    added: list[str] = []
    required: list[str] = []
    for column in live.columns:
        if column.name in stored or column.generated:
            continue
        added.append(column.name)
        if column.not_null and not column.has_default:
            required.append(column.name)
    if required:
        raise JobFailed(
            f"{live.name} has NOT NULL columns without a default that the source lacks: "
            f"{format_names(required)}. Give them a default, and repeat the repair."
        )
    if added:
        yield (
            f"Inserted rows of {live.name} get the defaults of the columns that the source lacks: "
            f"{format_names(added)}."
        )
    dropped = set(stored) - {column.name for column in live.columns}
    if dropped:
        advice = " If a new column has replaced one, use `--map-column OLD=NEW`." if added else ""
        yield (
            f"Inserted rows of {live.name} lack the columns that were dropped or renamed: "
            f"{format_names(dropped)}. To bring one back, repair it afterwards with `--column`.{advice}"
        )
