"""Find what the suspended triggers and rules would have done, and whether the repair covers that.

A total stays right if the repair takes back both all changes to the rows that it sums and all that their
trigger wrote, and if no later write has changed what the trigger reads in those rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from jobs.repair.engine.model.conventions import bookkeeping_of
from jobs.repair.engine.model.report import KINDS, RepairReport
from jobs.repair.engine.model.table_counts import TableReport
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging.staged import POSITION_IN_ROWS, Staged
from jobs.repair.engine.tables.catalog import same_text
from jobs.repair.engine.tables.column_names import name_argument
from jobs.risks.found import FoundRisk
from jobs.target.tables.trigger_writes import (
    ON_DELETE,
    ON_INSERT,
    ON_UPDATE,
    Relation,
    Trigger,
    read_triggers,
)
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.patterns import NamePattern
from pgbr.util.text import format_names, pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

EVENTS = {"inserted": ON_INSERT, "deleted": ON_DELETE, "updated": ON_UPDATE}
ADD_TABLES = "Add {} to the repair."
ADD_PERIOD = "To take back updated rows from a backup or a time, add `--until now` too."
WHOLE_TRANSACTIONS = "Revert whole transactions, which include what their triggers wrote."
RECOMPUTE = "If you accept the risk, compute those values again afterwards."
ONLY_A_LOG = "If it is only a log, accept the risk."
ADD_COLUMNS = "Repair these columns too."


def find_triggers(session: Session, tables: Sequence[Staged]) -> None:
    """Set the `triggers` and `trigger_inputs` of each table."""
    by_table = defaultdict(list)
    for trigger in read_triggers(session, [staged.live.table.oid for staged in tables]):
        for table in {trigger.table, *trigger.totals}:
            by_table[table.oid].append(trigger)
    for staged in tables:
        staged.triggers = by_table[staged.live.table.oid]
        for trigger in staged.triggers:
            if trigger.table.oid == staged.live.table.oid:
                staged.trigger_inputs |= _inputs(staged, trigger)


def risks(
    session: Session,
    tables: Sequence[Staged],
    report: RepairReport,
    policy: Policy,
    left_kinds: Mapping[str, list[str]],
) -> Iterator[FoundRisk]:
    """Yield the risks of the triggers that concern the finished plans. `left_kinds` are as in `Changes`."""
    if not any(staged.triggers for staged in tables):
        return
    ((mistake_age,),) = session.execute("SELECT age(%s::text::xid)", [policy.first_xid])
    plans = {
        staged.live.table.oid: (staged, counts) for staged, counts in zip(tables, report.tables, strict=True)
    }
    check = _Check(session, plans, policy, report.left_out, left_kinds, mistake_age or 0)
    for oid, (staged, counts) in plans.items():
        for trigger in staged.triggers:
            if trigger.table.oid == oid:
                yield from check.own_trigger(staged, counts, trigger)
            if counts.updated:
                yield from check.total_of(staged, trigger)


@dataclass
class _Check:
    session: Session
    plans: Mapping[int, tuple[Staged, TableReport]]
    policy: Policy
    left_out: Collection[str]
    left_kinds: Mapping[str, list[str]]
    mistake_age: int

    def own_trigger(self, staged: Staged, counts: TableReport, trigger: Trigger) -> Iterator[FoundRisk]:
        """Yield the risks of a trigger on a repaired table."""
        is_watched = not trigger.columns or staged.updates_any(trigger.columns)
        updates = bool(counts.updated and trigger.events & ON_UPDATE) and is_watched
        reads_updates = updates and staged.updates_any(trigger.words - trigger.derived)
        inserts = bool(counts.inserted and trigger.events & ON_INSERT)
        deletes = bool(counts.deleted and trigger.events & ON_DELETE)
        # The mistake has fired a trigger for the opposite event, too.
        changes_rows = bool((counts.inserted or counts.deleted) and trigger.events & (ON_INSERT | ON_DELETE))
        if reads_updates or changes_rows:
            for total in trigger.totals:
                yield from self._missed_total(staged, trigger, total)
        if trigger.views and (updates or changes_rows):
            views = [view.name for view in trigger.views]
            message = f"{trigger} refreshes {format_names(views)}, but does not fire for repaired rows."
            yield FoundRisk("stale-views", message, views)
        if updates or inserts or deletes:
            yield from self._missed_logs(trigger)
        if reads_updates:
            yield from self._stale_columns(staged, trigger)
            yield from self._later_inputs(staged, trigger)
            yield from self._merged_inputs(staged, trigger)
        if trigger.checked and (reads_updates or inserts or deletes):
            names = [table.name for table in trigger.checked]
            message = f"{trigger} checks rows against {format_names(names)}, but not the repaired ones."
            yield FoundRisk("skipped-checks", message, [staged.live.name])

    def total_of(self, staged: Staged, trigger: Trigger) -> Iterator[FoundRisk]:
        """Yield a risk if the repair takes back a total, but not all the changes that have moved it."""
        total = Relation(staged.live.table.oid, staged.live.table.key)
        columns = _meaningful(trigger.totals.get(total, set()).intersection(staged.changed))
        left = [kind for kind in self._left_kinds(trigger.table) if trigger.events & EVENTS[kind]]
        if not (columns and left):
            return
        names = [f"{total.name}.{name}" for name in columns]
        message = (
            f"{trigger} updates {format_names(names)}. This repair would take those updates back, but may "
            f"leave changes of {trigger.table.name} that caused them."
        )
        yield FoundRisk("skipped-triggers", message, names, remedy=self._remedy([trigger.table], RECOMPUTE))

    def _missed_total(self, staged: Staged, trigger: Trigger, total: Relation) -> Iterator[FoundRisk]:
        columns = _meaningful(trigger.totals[total])
        if not columns:
            return
        written, _ = self.plans.get(total.oid, (None, None))
        left = self._left_kinds(total)
        # Two states show an update in a table without a key as a delete and an insert.
        is_split = written is not None and not written.live.key and bool(left)
        if "updated" in left or is_split:
            remedy = self._remedy([total], RECOMPUTE, needs_updates=True)
            yield _uncovered(trigger, [total.name], remedy)
        elif self._is_new(trigger) or (written is None and self._was_off(staged, trigger)):
            yield _uncovered(trigger, [total.name], RECOMPUTE)
        elif written and (kept := [name for name in columns if name in written.kept]):
            is_kept = " OR ".join(
                f"NOT ({same_text('o', 'n', [name])} OR {same_text('l', 'n', [name])})"
                for name in kept
                if name in written.changed
            )
            if is_kept and self._count(written, is_kept):
                yield _uncovered(trigger, [f"{total.name}.{name}" for name in kept], RECOMPUTE)

    def _missed_logs(self, trigger: Trigger) -> Iterator[FoundRisk]:
        """`--keep-table` is the way to leave a log alone, so that is no risk."""
        missed = []
        for log in trigger.logs:
            is_included = self.policy.includes_trigger_writes and not self._is_new(trigger)
            is_selected = log.oid in self.plans and bool(self.plans[log.oid][0].kinds)
            is_compared = "updated" not in self.left_kinds.get(log.name, KINDS)
            if not (is_selected or is_compared or (is_included and log.name not in self.left_out)):
                missed.append(log)
        if missed:
            remedy = ONLY_A_LOG if self._is_new(trigger) else self._remedy(missed, ONLY_A_LOG)
            yield _uncovered(trigger, [log.name for log in missed], remedy)

    def _stale_columns(self, staged: Staged, trigger: Trigger) -> Iterator[FoundRisk]:
        """Yield a risk for the columns that the trigger derives, unless the repair restores them."""
        if self.policy.includes_trigger_writes and not (staged.is_cut or self._is_new(trigger)):
            return
        restored = staged.changed if staged.is_cut else staged.names
        if stale := _meaningful(trigger.derived.difference(restored)):
            yield _uncovered(trigger, [f"{staged.live.name}.{name}" for name in stale], ADD_COLUMNS)

    def _later_inputs(self, staged: Staged, trigger: Trigger) -> Iterator[FoundRisk]:
        """Yield a risk if the old results are for other values than the updated rows have now."""
        inputs = _inputs(staged, trigger)
        known = [name for name in staged.names if name in inputs]
        if not known:
            return
        # A row whose inputs all return to their old values is right, whatever was written in between.
        is_mixed = f"NOT {same_text('p', 'o', known)} AND NOT {same_text('p', 'l', known)}"
        if rows := self._count(staged, f"p.pgbr_action = 'update' AND {is_mixed}"):
            names = _results(staged, trigger)
            message = (
                f"{trigger} computes {format_names(names)}. Later writes have changed its inputs in "
                f"{pluralize(rows, 'row')} to repair, so the old results no longer fit."
            )
            yield FoundRisk("skipped-triggers", message, names, rows, remedy=RECOMPUTE)

    def _merged_inputs(self, staged: Staged, trigger: Trigger) -> Iterator[FoundRisk]:
        """Yield a risk if the trigger reads a merged value, for which it has never computed anything."""
        inputs = staged.merges.columns & trigger.words
        derived = [f"{staged.live.name}.{name}" for name in _meaningful(trigger.derived)]
        names = list(dict.fromkeys([*derived, *_results(staged, trigger)]))
        if not (inputs and names):
            return
        if rows := self._count(staged, staged.merges.condition):
            message = (
                f"{trigger} computes {format_names(names)} from {format_names(inputs)}, but not for the "
                f"merged values in {pluralize(rows, 'row')}."
            )
            yield FoundRisk("skipped-triggers", message, names, rows, remedy=RECOMPUTE)

    def _count(self, staged: Staged, condition: str) -> int:
        """Count the updated rows whose old (o), new (n), live (l) and planned (p) forms meet a condition."""
        ((rows,),) = self.session.execute(f"""
            SELECT count(*) FROM {staged.pairs} JOIN {staged.planned("update", "none")} p USING (pgbr_n)
            JOIN {staged.rows} l ON {staged.is_row("p", "l", POSITION_IN_ROWS)}
            WHERE {condition}""")
        return int(rows)

    def _left_kinds(self, table: Relation) -> Sequence[str]:
        """Return the kinds of change to a table that the repair may leave in place."""
        if _matches_any(self.policy.keep_tables, table) or table.name in self.left_out:
            return KINDS
        return () if self.policy.includes_trigger_writes else self.left_kinds.get(table.name, KINDS)

    def _is_new(self, trigger: Trigger) -> bool:
        return 0 <= trigger.age < self.mistake_age  # The age of a frozen row can wrap around.

    def _was_off(self, staged: Staged, trigger: Trigger) -> bool:
        """Return whether the mistake or a later transaction enabled the trigger. A repair does that too."""
        return not staged.fit.hints.is_undo and 0 < trigger.state_age <= self.mistake_age

    def _remedy(self, tables: Sequence[Relation], otherwise: str, *, needs_updates: bool = False) -> str:
        """Return the advice for tables whose changes the repair does not take back in full."""
        if any(staged.fit.hints.is_undo for staged, _ in self.plans.values()):
            return otherwise
        selected = self.policy.named_tables
        unnamed = [table for table in tables if not _matches_any(selected, table)]
        if not (selected and unnamed):
            advice = [WHOLE_TRANSACTIONS]
        else:
            advice = [ADD_TABLES.format(" ".join(f"`--table {name_argument(*one.key)}`" for one in unnamed))]
        if needs_updates and not (self.policy.includes_trigger_writes or self.left_kinds):
            advice.append(ADD_PERIOD)
        return " ".join([*advice, otherwise])


def _uncovered(trigger: Trigger, names: list[str], remedy: str) -> FoundRisk:
    message = (
        f"{trigger} does not fire for repaired rows. It writes to {format_names(names)}, which this repair "
        "does not cover."
    )
    return FoundRisk("skipped-triggers", message, names, remedy=remedy)


def _matches_any(patterns: Collection[str], table: Relation) -> bool:
    return any(NamePattern(text, 1).matches(*table.key) for text in patterns)


def _meaningful(columns: Collection[str]) -> list[str]:
    return sorted(name for name in columns if not bookkeeping_of(name))


def _results(staged: Staged, trigger: Trigger) -> list[str]:
    """Return the full names of a trigger's totals, and of the columns that it has derived in the changes."""
    derived = _meaningful(trigger.derived.intersection(staged.changed))
    names = [f"{trigger.table.name}.{name}" for name in derived]
    for table, columns in trigger.totals.items():
        names += [f"{table.name}.{name}" for name in _meaningful(columns)]
    return names


def _inputs(staged: Staged, trigger: Trigger) -> set[str]:
    """Return the columns from which a table's trigger computes other values."""
    if not _results(staged, trigger):
        return set()
    names = {column.name for column in staged.stored}
    return set(_meaningful(names & trigger.words - trigger.derived))
