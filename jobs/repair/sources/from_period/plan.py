"""Decide which tables and columns two states have in common, and refuse a state with only some rows."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from jobs.repair.engine.model.changes import TableChanges
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Description
from jobs.repair.engine.tables.column_names import names_in_table
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.narrowing import plan_narrowing
from jobs.repair.selections.selection import RepairSelection
from jobs.repair.selections.unrelated_keys import refuse_unrelated_keys
from jobs.repair.sources.from_backup import plan
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.repair.sources.from_backup.plan import RepairPlan
from jobs.repair.sources.from_backup.renames import OldColumns, with_names
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn, columns_of
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names

OTHER_TABLES = "Use complete backups, or select only the tables or partitions that both states have."


@dataclass(frozen=True)
class PeriodPlan:
    """`repair` is the plan for the earlier state, whose `types` have only the columns that are compared.

    `later` is the later state, or None for the live database. `later_parts` has, by OID, the tables that hold
    each table's rows in it. `reverted` has the columns whose updates are reverted.
    """

    repair: RepairPlan
    later: DumpedTables | None
    later_parts: dict[int, list[RelationKey]] = field(default_factory=dict)
    reverted: dict[int, list[str]] = field(default_factory=dict)


def plan_period(
    session: Session,
    earlier: DumpedTables,
    later: DumpedTables | None,
    selection: RepairSelection,
    map_columns: Sequence[str],
) -> PeriodPlan:
    """Plan the repair of a period. Raises `JobFailed`, `InvalidFlags` or `QueryFailed`."""
    for dump in filter(None, (earlier, later)):
        _require_all_rows(dump)
    planner = _Planner(session, earlier, later, selection)
    with read_only_transaction(session):
        roots = plan.by_live_root(session, earlier)
        old_columns = OldColumns(earlier, roots, map_columns)
        described = catalog.describe_all(session, list(roots))
        tables = [planner.compared(described[root.oid], keys, old_columns) for root, keys in roots.items()]
        references = catalog.references(session, [table.live.table for table in tables])
        refuse_unrelated_keys(session, selection, [table.live for table in tables])
    plan.require_known_columns(selection, tables)
    columns = {table.live.table: list(table.types) for table in tables}
    narrowings = plan_narrowing(selection.where, columns, references, "--where")
    new_narrowings = plan_narrowing(selection.where_new, columns, references, "--where-new")
    repair = RepairPlan(earlier, tables, selection, narrowings, new_narrowings, planner.warnings)
    return PeriodPlan(repair, later, planner.later_parts, planner.reverted)


def _require_all_rows(dump: DumpedTables) -> None:
    """Refuse a dump whose missing rows would look as if they had been inserted or deleted."""
    selected = set(map(qualified_name, dump.selected))
    if cut := selected.intersection(dump.missing.row_security):
        raise JobFailed(
            f"Row security may have hidden rows of {format_names(cut)} from one of the backups, so a period "
            "cannot use it. Use a backup that was taken without `--enable-row-security`."
        )


def _tables_with_rows(dump: DumpedTables) -> defaultdict[RelationKey, list[RelationKey]]:
    """Return for each table those at or below it that have rows in the dump."""
    below = defaultdict(list)
    for key in dump.selected:
        if key in dump.rows:
            for table in dump.lineage(key):
                below[table].append(key)
    return below


class _Planner:
    def __init__(
        self, session: Session, earlier: DumpedTables, later: DumpedTables | None, selection: RepairSelection
    ) -> None:
        self._session, self._earlier, self._later, self._selection = session, earlier, later, selection
        self.later_parts: dict[int, list[RelationKey]] = {}
        self.reverted: dict[int, list[str]] = {}
        self.warnings: list[str] = []
        self._later_rows = _tables_with_rows(later) if later else defaultdict(list)

    def compared(self, live: Description, keys: list[RelationKey], old_columns: OldColumns) -> ComparedTable:
        table = live.table
        kinds = self._selection.kinds
        plan.refuse_key_columns(live, self._selection.columns)
        self.later_parts[table.oid] = self._find_later_parts(keys)
        old_columns.refuse_likely_renames(live, self._selection.columns)
        old, later = old_columns.of(live), self._later_columns(keys[0])
        later_renamed = old_columns.renamed_in(later, live) if later else {}
        shared = self._shared_columns(live, old, later and with_names(later, later_renamed))
        plan.require_key_among(live, shared)
        if not shared:
            raise JobFailed(
                f"{live.name} has no column that both states share, so its rows cannot be compared. "
                "Select only the other tables."
            )
        self.reverted[table.oid] = reverted = self._reverted_columns(live, old, shared)
        names = list(shared)
        if set(kinds) == {"updated"}:
            names = [name for name in shared if name in live.key or name in reverted or not live.key]
        if "deleted" in kinds:
            self.warnings += plan.check_whole_rows(live, shared)
        types = {
            name: plan.column_type(self._session, live, column, needed=name in names)
            for name, column in shared.items()
        }
        columns = plan.with_old_types([types[name] for name in names], old)
        changes = TableChanges(table.key, columns, whole_rows=not live.key)
        data = self._earlier.data(keys)
        return ComparedTable(live, data, old, types, changes, old_columns.renamed(live), later_renamed)

    def _later_columns(self, key: RelationKey) -> list[DeclaredColumn] | None:
        """Return a table's columns in the later state, or None if no dump has the table."""
        if self._later is None or key not in self._later.definitions:
            return None
        return columns_of(self._later.toc, self._later.definitions[key])

    def _find_later_parts(self, keys: list[RelationKey]) -> list[RelationKey]:
        """Return the later state's tables with the rows of `keys`, which are a table and its partitions."""
        parts = self._tables_with_later_rows(keys)
        own = {key for key in keys if key in self._earlier.rows}
        gone = own.difference(parts)
        if gone:
            raise JobFailed(
                f"The later state lacks {format_names(map(qualified_name, gone))}, so all of its rows would "
                f"look deleted. If it was dropped, restore it as a table. {OTHER_TABLES}"
            )
        new = set(parts) - own
        if new:
            names = format_names(map(qualified_name, new))
            if "inserted" in self._selection.kinds or self._earlier.may_lack_partitions:
                raise JobFailed(
                    f"The earlier state lacks {names}, so all of its rows would look inserted. {OTHER_TABLES}"
                )
        self._refuse_excluded_partitions(keys, own)
        return parts

    def _tables_with_later_rows(self, keys: list[RelationKey]) -> list[RelationKey]:
        """Return the tables at or below `keys` that can have rows in the later state."""
        if self._later is None:
            tree = queries.with_partitions(self._session, queries.find_tables(self._session, keys))
            return [table.key for table in tree if table.kind == "r"]
        parts: list[RelationKey] = []
        for key in keys:
            parts += self._later_rows[key]
        return list(dict.fromkeys(parts))

    def _refuse_excluded_partitions(self, keys: list[RelationKey], own: set[RelationKey]) -> None:
        """Refuse a partition that both backups have left out, because its rows would silently stay wrong."""
        if not self._earlier.may_lack_partitions:
            return
        tree = queries.with_partitions(self._session, queries.find_tables(self._session, keys))
        if absent := [qualified_name(one.key) for one in tree if one.kind == "r" and one.key not in own]:
            raise JobFailed(f"The backups may have left out {format_names(absent)}. {OTHER_TABLES}")

    def _shared_columns(
        self, live: Description, old: list[DeclaredColumn], later: list[DeclaredColumn] | None
    ) -> dict[str, DeclaredColumn]:
        """Return the columns that have values in both states and in the live table."""
        names = {column.name for column in live.columns if not column.generated}
        if later is not None:
            names &= {column.name for column in later if not column.generated}
        stored = {column.name: column for column in old if not column.generated}
        if gone := stored.keys() - names:
            self.warnings.append(
                f"These columns of {live.name} were dropped or renamed, and are not repaired: "
                f"{format_names(gone)}. To bring one back, use `--column` without `--until`. If a new "
                "column has replaced one, use `--map-column OLD=NEW`."
            )
        return {name: column for name, column in stored.items() if name in names}

    def _reverted_columns(
        self, live: Description, old: list[DeclaredColumn], shared: Collection[str]
    ) -> list[str]:
        if not self._selection.columns:
            return list(shared)
        known = [column.name for column in old]
        names = names_in_table(self._selection.columns, live.table.key, known)
        if unusable := set(names).difference(shared):
            raise JobFailed(
                f"{format_names(unusable)} of {live.name} is generated or was dropped, so a period cannot "
                "compare it. To bring back a dropped column, omit `--until`."
            )
        return names
