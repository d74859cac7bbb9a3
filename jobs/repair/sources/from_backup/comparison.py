"""Compare the old rows with the live ones by key, and write those that differ as `Changes`.

The target compares them, so that keys and conditions have PostgreSQL's meaning. It holds only one batch at a
time, and the results go to the worker's files. A table is read once, unless its keys may have been reused.
That is known only after its last row, and changes which rows matter.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO

import psycopg

from jobs.repair.engine.keys.reissued_keys import digests, identifying_columns
from jobs.repair.engine.keys.reused_keys import MAX_PAIRS_READ, can_be_reused
from jobs.repair.engine.model.changes import Changes, ReissuedKeys, rows_file
from jobs.repair.engine.model.report import MAX_SAMPLES
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.catalog import column_list
from jobs.repair.engine.tables.errors import without_values
from jobs.repair.engine.tables.key_columns import SequenceColumn, numbered_key
from jobs.repair.keys.key_history import KeyHistory, is_issued, keys_in_doubt, position_in
from jobs.repair.keys.verdict import NO_LIMIT, judge, lost_most_rows
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.row_filter import RowFilter
from jobs.repair.selections.staged_rows import StagedRows, not_unique, temporary_name
from jobs.repair.sources.from_backup.added_rows import AddedRows
from jobs.repair.sources.from_backup.batch_comparison import UNREADABLE, BatchComparison, Counts
from jobs.repair.sources.from_backup.batch_filter import BatchFilter
from jobs.repair.sources.from_backup.batches import BatchReader
from jobs.repair.sources.from_backup.dropped_columns import not_null_advice
from jobs.repair.sources.from_backup.line_filter import INTEGERS, ONE_SPELLING, LineFilter, columns_of_types
from jobs.repair.sources.from_backup.plan import RepairPlan
from jobs.repair.sources.from_backup.referring import add_referring
from jobs.repair.sources.lines import has_repeated_line
from jobs.repair.sources.rekeyed_rows import RekeyedRows, has_editable_key
from jobs.runtime.control import JobControl
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and no query contains a value

# Batches have no statistics, so the planner would often sort them where a hash is quicker.
SETTINGS = "SET LOCAL jit = off; SET LOCAL enable_mergejoin = off; SET LOCAL work_mem = '32MB'"


@dataclass(frozen=True)
class Comparison:
    """The rows to change. With a filter, `samples` has some of the matching rows that need no change."""

    changes: Changes
    samples: list[Sample] = field(default_factory=list, repr=False)


def compare(
    session: Session,
    plan: RepairPlan,
    reader: BatchReader,
    folder: Path,
    history: KeyHistory,
    control: JobControl,
) -> Comparison:
    """Write the files of rows into the new directory `folder`. The caller saves the changes, and rolls back.

    The session's transaction must read money as the dump wrote it.
    """
    session.execute(SETTINGS)
    tables = [table.changes for table in plan.tables]
    changes = Changes(
        folder,
        tables,
        live_table.encoding(session),
        plan.sequences(session),
        list(plan.warnings),
        source=plan.dump.identifiers,
    )
    folder.mkdir()
    return _Run(session, plan, reader, changes, history, control).compare()


@dataclass
class _Run:
    """The comparison of all tables."""

    session: Session
    plan: RepairPlan
    reader: BatchReader
    changes: Changes
    history: KeyHistory
    control: JobControl

    def __post_init__(self) -> None:
        session = self.session
        plan = self.plan
        # An invalid condition is reported before the slow part.
        self.where = RowFilter(session, plan.tables, plan.narrowings, "--where")
        self.where_new = RowFilter(session, plan.tables, plan.new_narrowings, "--where-new")
        self.filter = BatchFilter(session, plan, self.where)
        self.unchecked = [] if plan.selection.exact_values else [self.where, self.where_new]

    def compare(self) -> Comparison:
        if any(conditions.check.may_trim() for conditions in self.unchecked):
            self._check_values_first()
        comparers = {}
        for index, table in enumerate(self.plan.tables):
            comparers[table.live.table.oid] = _TableComparer(self, table, index)
        parents_first = [narrowing.table.oid for narrowing in self.plan.narrowings]
        for oid in parents_first or comparers:
            with without_values(f"Comparing {comparers[oid].live.name}"):
                comparers[oid].compare()
        self._check_values()
        for conditions in (self.where, self.where_new):
            conditions.explain_times(self.changes.notes, self.changes.warnings)
        samples = []
        for comparer in comparers.values():
            samples += comparer.samples[:MAX_SAMPLES]
        return Comparison(self.changes, samples)

    def checks_values_in(self, table: ComparedTable) -> bool:
        return any(conditions.check.reads(table) for conditions in self.unchecked)

    def note_values(self, table: ComparedTable, batch: StagedRows) -> None:
        for conditions in self.unchecked:
            conditions.check.note(table, batch)

    def _check_values_first(self) -> None:
        """Read the tables for the check alone, because it decides what "COLUMN = VALUE" selects."""
        for table in self.plan.tables:
            if self.checks_values_in(table):
                with self.reader.read(table) as batches:
                    for batch in batches:
                        self.note_values(table, batch)
        self._check_values()

    def _check_values(self) -> None:
        for conditions in self.unchecked:
            self.changes.warnings.extend(conditions.check_values())
        self.unchecked = []


class _TableComparer:
    """The comparison of the table at `index` in `Changes.tables`."""

    def __init__(self, run: _Run, table: ComparedTable, index: int) -> None:
        self.run = run
        self.session = run.session
        self.plan = run.plan
        self.changes = run.changes
        self.warnings = run.changes.warnings
        self.table = table
        self.live = table.live
        self.index = index
        self.counts = Counts()
        self.samples: list[Sample] = []
        self.highest_keys = temporary_name()  # a table with each batch's highest key that is not manual
        self.doubts: list[str] = []  # from the batch with the most `pairs`
        self.pairs = 0
        self.rekeyed = RekeyedRows(self.session, table, restores_columns=True)
        self.key = numbered_key(self.session, self.live)
        self.position = position_in(self.changes.sequences, self.key) if self.key else None

    def compare(self) -> None:
        session = self.session
        needs_added = not self.plan.restores_columns or has_editable_key(self.live)
        added = AddedRows(session, self.live, self.plan.dump) if needs_added else None
        self._read(added)
        if self.plan.narrowings and not (self.counts.missing or self.counts.matched):
            self.warnings.append(f"No row of {self.live.name} in the source matches `--where`.")
        with self._reading_live():
            facts = self.run.history.facts_with_source(
                session, self.live, self.changes, self.highest_keys, self.table.parts
            )
        verdict = judge(replace(facts, restores_columns=self.plan.restores_columns))
        has_reused_key = ""
        if self.key and (reissued := keys_in_doubt(self.live, verdict)):
            has_reused_key = self._record_reissued(self.key, reissued)
        if added is None or self.plan.restores_columns:
            self._finish_changed_values(added, was_reset=verdict.is_reset)
        else:
            self._add_rows_with_taken_keys(has_reused_key, was_reset=verdict.is_reset)
            self._finish_missing_rows(added)
        if added:
            added.drop()

    def _read(self, added: AddedRows | None) -> None:
        """Write the missing rows or the changed values, and collect what the later steps need."""
        table = self.table
        path = self.changes.folder / "keys"
        line_filter = LineFilter()
        if self.key and self.position is not None:
            line_filter.highest[self.key.name] = self.position if self.key.is_plain else NO_LIMIT
        needed = self._needed_values(added)
        with path.open("wb") as keys, self.run.reader.read(table, line_filter) as batches:
            for batch in batches:
                self.run.note_values(table, batch)
                with self._comparing(batch) as comparison:
                    self._compare_batch(comparison, keys)
                self.run.filter.remember_parents(table, batch)
                self._remember_highest_keys(batch)
                if added:
                    added.rule_out(batch.typed(table))
                if self.pairs >= MAX_PAIRS_READ:  # Until then, `doubts` needs unselected rows too.
                    line_filter.values = needed
        if has_repeated_line(path, self.run.control):
            raise not_unique(table)
        path.unlink()

    def _needed_values(self, added: AddedRows | None) -> dict[str, set[bytes]]:
        """Return the values with which a `LineFilter` passes all rows that `_read` needs, or else {}."""
        integers = columns_of_types(self.table, INTEGERS)
        if self.run.checks_values_in(self.table) or (self.key and self.key.name not in integers):
            return {}
        usable = columns_of_types(self.table, ONE_SPELLING)
        values = {}
        for name in usable:
            if texts := self.run.where.required_texts(self.table, name):
                values[name] = texts
                break
        if values and added:
            key = [name for name in self.live.key if name in usable]
            if not key:
                return {}
            values.setdefault(key[-1], set()).update(added.texts(key[-1]))
        return values

    def _compare_batch(self, comparison: BatchComparison, keys: IO[bytes]) -> None:
        restores_columns = self.plan.restores_columns
        missing, different = comparison.count(keys)
        if missing:  # Only these can have a NULL in their key.
            comparison.selected.require_unique()
        if missing and restores_columns and has_editable_key(self.live):
            with suppress(*UNREADABLE), self.session.transaction():
                self.rekeyed.add_missing(f"(SELECT old.* FROM {comparison.joined} WHERE live.ctid IS NULL)")
        if restores_columns and different:
            comparison.write_changed_values(self.run.where_new.condition(self.table, "live"))
        elif missing and not restores_columns:
            comparison.write_rows("live.ctid IS NULL")
        if self.plan.narrowings and len(self.samples) < MAX_SAMPLES:
            self.samples += comparison.unchanged_samples(restores_columns=restores_columns)
        if self.pairs < MAX_PAIRS_READ:
            pairs, warnings = comparison.doubts()
            if pairs > self.pairs:
                self.pairs = pairs
                self.doubts = warnings

    def _remember_highest_keys(self, batch: StagedRows) -> None:
        if self.key:
            keys = f"SELECT {column_list(self.live.key)} FROM {batch.typed(self.table)} AS l"
            self._run(f"""
                CREATE TEMPORARY TABLE IF NOT EXISTS {self.highest_keys} AS {keys} WITH NO DATA;
                INSERT INTO {self.highest_keys} {keys} WHERE {is_issued(self.key, self.position)}
                ORDER BY {self.key.number("l")} DESC NULLS LAST LIMIT 1""")

    def _record_reissued(self, key: SequenceColumn, reissued: ReissuedKeys) -> str:
        """Record the keys that were issued again, and return the condition that `live` has reused one."""
        has_reused_key = f"{key.number('old')} > {reissued.after}"
        try:
            groups = self._write_digests(key, has_reused_key, reissued)
        except UNREADABLE:
            reissued.path(self.changes.folder).unlink(missing_ok=True)
            self.changes.reissued.append(reissued)
            return has_reused_key
        self.changes.reissued.append(replace(reissued, groups=groups))
        old, live = (digests(self.live, groups, alias) for alias in ("old", "live"))
        return f"{has_reused_key} AND NOT {old} && {live}"

    def _write_digests(self, key: SequenceColumn, condition: str, reissued: ReissuedKeys) -> list[list[int]]:
        """Write the digests of the old rows that meet a condition, and return their groups of columns."""
        names = [name for name, column in self.table.types.items() if column.number]
        groups: list[list[int]] = []
        with self.run.reader.read(self.table) as batches:
            for batch in batches:
                rows = batch.typed(self.table)
                with self.session.transaction(force_rollback=True):
                    groups = groups or identifying_columns(
                        self.session, self.live, key, rows, names, needs_difference=reissued.needs_difference
                    )
                    # The old values must be read before the settings for writing them take effect.
                    self._run(
                        f"CREATE TEMPORARY TABLE pgbr_reissued AS SELECT * FROM {rows} old WHERE {condition}"
                    )
                    values = digests(self.live, groups, "old")
                    query = f"SELECT {key.number('old')}, {values} FROM pgbr_reissued old"
                    live_table.write_changes(self.session, query, reissued.path(self.changes.folder))
        return groups

    def _add_rows_with_taken_keys(self, has_reused_key: str, *, was_reset: bool) -> None:
        """Write the old rows whose key another row may have taken, and warn of the others that differ."""
        different = self.counts.different
        same = self.counts.matched - different
        if self.counts.is_unreadable:
            self.warnings.append(f"Existing rows of {self.live.name} are left alone, and were not compared.")
            same = different = 0
        # A filter selects too few rows to show what happened to the table.
        is_replaced = not self.plan.narrowings and lost_most_rows(self.counts.missing, same, different)
        if (was_reset or is_replaced) and can_be_reused(self.live):
            self.changes.emptied.append(self.table.changes.key)
            if different:
                self._write_different_rows("true")
            self._write_displaced_rows()
            return
        if different and has_reused_key:
            different -= self._write_different_rows(has_reused_key)
        if different > 0:
            self.warnings.append(
                f"{self.live.name} has {pluralize(different, 'row')} with other values than in the source, "
                "which the repair leaves alone. If they were changed by mistake, `--column` or `--only "
                "updated` restores their old values."
            )
            if different > same:
                self.changes.unchecked.extend(self.doubts)

    def _write_different_rows(self, condition: str) -> int:
        found = 0
        with self.run.reader.read(self.table) as batches:
            for batch in batches:
                with self._comparing(batch) as comparison:
                    found += comparison.write_rows(f"{comparison.differs()} AND {condition}")
        return found

    def _write_displaced_rows(self) -> None:
        """Write the rows that a filter leaves out, if a row that comes back can refer to one."""
        tables = [one.live.table for one in self.plan.tables]
        if self.plan.narrowings and self.live.table.oid in live_table.parents_among(self.session, tables):
            with self.run.reader.read(self.table) as batches:
                for batch in batches:
                    with self._comparing(batch) as comparison:
                        comparison.write_displaced_rows()

    def _finish_missing_rows(self, added: AddedRows) -> None:
        self.changes.risks.extend(live_table.partition_risks(self.live, self.counts.without_partition))
        if self.counts.written:
            add_referring(
                self.session, self.live, self.plan, self.changes, needs_keys=True, has_updates=False
            )
            names = [column.name for column in self.table.changes.columns]
            with self._reading_live():
                added.write(names, rows_file(self.changes.folder, self.index, "staying"))

    def _finish_changed_values(self, added: AddedRows | None, *, was_reset: bool) -> None:
        if added:
            with self._reading_live():
                self.changes.risks.extend(self.rekeyed.risks(added.rows))
        if self.counts.written and was_reset:
            self.changes.emptied.append(self.table.changes.key)
        elif self.counts.written:
            self.changes.unchecked.extend(self.doubts)
        if missing := self.counts.missing:
            self.warnings.append(
                f"{self.live.name} lacks {pluralize(missing, 'row')} of the source. A repair without "
                "`--column` inserts missing rows."
            )
        if not self.table.changes.dropped:
            return
        with self._reading_live():
            ((rows,),) = self.session.execute(f"SELECT count(*) FROM {self.live.source}".encode())
        others = rows - self.counts.matched
        if others > 0:
            advice = (not_null_advice(self.live.quoted, column) for column in self.table.changes.dropped)
            self.warnings.append(
                f"In {pluralize(others, 'row')} of {self.live.name} that the source or the selection does "
                f"not include, a recreated column is NULL. {' '.join(filter(None, advice))}".rstrip()
            )

    @contextmanager
    def _comparing(self, batch: StagedRows) -> Iterator[BatchComparison]:
        """Yield the comparison of a batch. If an old value makes it fail, name the column."""
        with self.run.filter.selected(self.table, batch) as selected:
            try:
                with self._reading_live():
                    yield BatchComparison(
                        self.table, batch, selected, self.counts, self.changes.folder, self.index
                    )
            except psycopg.DataError:
                selected.set_unreadable_aside(self.table)
                raise

    @contextmanager
    def _reading_live(self) -> Iterator[None]:
        """Lift the live table's row security, inside a savepoint whose rollback releases the locks."""
        with self.session.transaction(force_rollback=True):
            for warning in live_table.lift_row_security(self.session, self.live):
                if warning not in self.warnings:
                    self.warnings.append(warning)
            yield

    def _run(self, statement: str) -> None:
        self.session.execute(statement.encode())
