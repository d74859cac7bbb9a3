"""Compare two states of the selected tables, and write the selected differences as `Changes`.

Each table needs several temporary ones, which take slots in the server's lock table until they are rolled
back. So only tables that a condition links are in the target at the same time.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

from jobs.repair.engine.model.changes import Changes, rows_file
from jobs.repair.engine.model.report import KINDS
from jobs.repair.engine.staging import lock_table
from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.errors import without_values
from jobs.repair.keys.key_history import KeyHistory
from jobs.repair.keys.verdict import judge
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.narrowing import filtering_links, filtering_parents
from jobs.repair.selections.row_filter import RowFilter
from jobs.repair.selections.staged_rows import StagedRows
from jobs.repair.sources.from_backup.referring import add_referring
from jobs.repair.sources.from_period.difference import Difference
from jobs.repair.sources.from_period.plan import PeriodPlan
from jobs.repair.sources.from_period.states import DumpedState, StateLoader
from jobs.repair.sources.rekeyed_rows import has_editable_key
from jobs.runtime.control import JobControl
from jobs.target.tables import sequences
from jobs.target.tables.transaction import Transaction
from pgbr.postgres.client.connection.session import Session
from pgbr.util.groups import linked_groups
from pgbr.util.text import first_of

MAX_TABLE_WARNINGS = 3


def compare_period(
    transaction: Transaction,
    plan: PeriodPlan,
    states: tuple[DumpedState, DumpedState | None],
    history: KeyHistory,
    folder: Path,
    control: JobControl,
) -> Changes:
    """Write the files of rows into the new directory `folder`. The caller saves them, and rolls back."""
    session = transaction.session
    repair = plan.repair
    session.execute("SET LOCAL jit = off")
    folder.mkdir()
    changes = Changes(
        folder,
        [table.changes for table in repair.tables],
        live_table.encoding(session),
        repair.sequences(session),
        list(repair.warnings),
        source=repair.dump.identifiers,
    )
    loader = StateLoader(transaction, repair.tables, *states, folder, control)
    _Run(session, plan, loader, changes, history).compare()
    return changes


@dataclass
class _Run:
    """The comparison of all tables."""

    session: Session
    plan: PeriodPlan
    loader: StateLoader
    changes: Changes
    history: KeyHistory

    def __post_init__(self) -> None:
        session = self.session
        self.repair = repair = self.plan.repair
        self.kinds = repair.selection.kinds
        # An invalid condition is reported before the slow part.
        self.where = RowFilter(session, repair.tables, repair.narrowings, "--where")
        self.where_new = RowFilter(session, repair.tables, repair.new_narrowings, "--where-new")
        self.unchecked = [] if repair.selection.exact_values else [self.where, self.where_new]
        # The check of all tables can decide what "COLUMN = VALUE" selects.
        self.checks_first = any(conditions.check.may_trim() for conditions in self.unchecked)
        self.narrowings = [*repair.narrowings, *repair.new_narrowings]
        self.parents = filtering_parents(self.narrowings)
        self.indexes = {table.live.table.oid: index for index, table in enumerate(repair.tables)}
        self.other_kinds: list[str] = []
        if self.plan.later:
            self.later_positions = self.plan.later.sequences()
        else:
            self.later_positions = sequences.current_positions(session, self.changes.sequences)

    def compare(self) -> None:
        warnings = self.changes.warnings
        for conditions in (self.where, self.where_new):
            conditions.explain_times(self.changes.notes, warnings)
        groups = linked_groups(self.indexes, filtering_links(self.narrowings))
        lock_table.require_room_to_compare(self.session, max(groups, key=len, default=[]))
        if len(groups) > 1 and self.checks_first:
            self._check_values_first()
        for oids in groups:
            with self.session.transaction(force_rollback=True):
                self._compare_together([self.repair.tables[self.indexes[oid]] for oid in oids])
        self._check_values()
        warnings += first_of(self.other_kinds, MAX_TABLE_WARNINGS, "Further tables with such rows: {}.")
        warnings += dict.fromkeys(self.loader.warnings)

    def _compare_together(self, tables: list[ComparedTable]) -> None:
        session = self.session
        old = StagedRows(session, tables)
        new = StagedRows(session, tables)
        differences = [Difference(session, table, old.name(table), new.name(table)) for table in tables]
        for difference in differences:
            with without_values(f"Comparing {difference.live.name}"):
                self._pair(difference, old)
        old.require_unique()
        new.require_unique()
        for table in tables:
            self._note_values(table, old, new)
        if self.checks_first:
            self._check_values()
        by_old = self.where.apply(old)
        inserted = self.where.apply(new)
        by_value = self.where_new.apply(new)
        for difference in differences:
            table = difference.table
            with without_values(f"Comparing {table.live.name}"):
                selected = self._select(difference, by_old, inserted, by_value)
                self._write(difference, has_deleted=bool(selected["deleted"]))

    def _check_values_first(self) -> None:
        for table in self.repair.tables:
            if any(conditions.check.reads(table) for conditions in self.unchecked):
                with (
                    without_values(f"Comparing {table.live.name}"),
                    self.session.transaction(force_rollback=True),
                ):
                    self._load_rows(table)
                    self._note_values(table, self.loader.old, self.loader.new)
        self._check_values()

    def _note_values(self, table: ComparedTable, *states: StagedRows) -> None:
        for conditions, rows in product(self.unchecked, states):
            conditions.check.note(table, rows)

    def _check_values(self) -> None:
        for conditions in self.unchecked:
            self.changes.warnings.extend(conditions.check_values())
        self.unchecked = []

    def _load_rows(self, table: ComparedTable) -> int:
        """Load both states of a table, and return how many equal rows were left out."""
        oid = table.live.table.oid
        whole = oid in self.parents or ("inserted" in self.kinds and not table.live.key)
        return self.loader.load(table, self.plan.later_parts[oid], whole=whole)

    def _pair(self, difference: Difference, old: StagedRows) -> None:
        """Pair a table's rows, and separate those that only share a key."""
        table = difference.table
        equal = self._load_rows(table)
        difference.pair(self.loader.old.name(table), self.loader.new.name(table))
        difference.check_unlogged(equal, self.changes)
        facts = self.history.facts_with_source(
            self.session, table.live, self.changes, old.typed(table), table.parts, self.later_positions
        )
        verdict = judge(replace(facts, restores_columns=self.repair.restores_columns))
        difference.check_keys(equal, self.kinds, self.changes, was_reset=verdict.is_reset)
        if verdict.doubt and set(self.kinds) == {"deleted"}:
            difference.split_reused_keys(verdict.doubt.after)

    def _select(
        self, difference: Difference, by_old: StagedRows, inserted: StagedRows, by_value: StagedRows
    ) -> Counter[str]:
        """Keep the changes that the conditions and the kinds select, and return their number by kind."""
        table = difference.table
        repair = self.repair
        all_changes = difference.count()
        difference.narrow(by_old.name(table), inserted.name(table), self.plan.reverted[table.live.table.oid])
        if set(self.kinds) == {"updated"} and has_editable_key(table.live):
            self.changes.risks.extend(difference.rekeyed_risks(restores_columns=repair.restores_columns))
        if repair.new_narrowings:
            difference.keep_rows_in(by_value.name(table))
        self.other_kinds += difference.keep_kinds(self.kinds)
        selected = difference.count()
        left_kinds = {kind for kind in KINDS if selected[kind] < all_changes[kind]}
        if selected["updated"] and repair.selection.columns:
            left_kinds.add("updated")
        self.changes.left_kinds[table.live.name] = sorted(left_kinds)
        return selected

    def _write(self, difference: Difference, *, has_deleted: bool) -> None:
        live = difference.live
        changes = self.changes
        folder = changes.folder
        index = self.indexes[live.table.oid]
        if has_deleted:
            has_updates = "updated" in self.kinds
            add_referring(self.session, live, self.repair, changes, needs_keys=False, has_updates=has_updates)
            skipped = live_table.delete_rows_without_partition(self.session, live, difference.old)
            changes.risks.extend(live_table.partition_risks(live, skipped))
            difference.write_remaining_inserts(rows_file(folder, index, "staying"))
        if self.repair.narrowings and difference.table.changes.key in changes.emptied:
            difference.write_displaced_rows(rows_file(folder, index, "displaced"))
        if "inserted" in self.kinds and not live.key:
            difference.write_doubled_rows(rows_file(folder, index, "doubled"))
        difference.write(folder, index, self.plan.reverted[live.table.oid])
