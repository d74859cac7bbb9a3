"""The steps that a preview shares with a repair, an Undo and a Redo."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from jobs.repair.engine.choices import Chosen
from jobs.repair.engine.explaining import (
    advice_facts,
    causes,
    outline,
    returning_rows,
    skipped_triggers,
    stale_views,
)
from jobs.repair.engine.explaining.cautions import (
    migration_risks,
    plan_cautions,
    plan_risks,
)
from jobs.repair.engine.explaining.skipped import with_skipped
from jobs.repair.engine.keys import reissued_keys, reused_keys
from jobs.repair.engine.model.changes import TEXT_SETTINGS, Changes
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.planning import (
    counters,
    edited_keys,
    merged_rows,
    remaining_inserts,
    violations,
)
from jobs.repair.engine.planning.conflicts import MAX_ROUNDS, find_conflicts, find_repeated_keys
from jobs.repair.engine.planning.matching import matching_statements
from jobs.repair.engine.planning.partition_moves import mark_moved
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging import dropped, edits, later_columns, summary
from jobs.repair.engine.staging.fit_check import fit_warnings, type_notes
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Reference
from jobs.repair.engine.tables.errors import ROLE_ADVICE
from jobs.repair.engine.writing.unlocked import RowsChanged
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.target.tables.batches import run_together
from jobs.target.tables.transaction import begin
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names

# Compiling the large generated expressions takes longer than it saves.
SETTINGS = f"{TEXT_SETTINGS}; SET jit = off; SET work_mem = '32MB'; SET default_statistics_target = 10"


SKIPPING_RISKS = (
    "Totals that triggers derive from skipped rows may be wrong, and rows that refer to them without a "
    "foreign key, such as by a path, may point to another row."
)


KEPT_RECORDS = "{} stays as it is, because the definitions of the migration that it records stay too."


def begin_repair(session: Session, flags: RestoreFlags, *, isolation: str) -> None:
    begin(session, flags, isolation=isolation)
    session.execute(SETTINGS)


def prepare_planning(session: Session, tables: Sequence[Staged]) -> None:
    """Find out all that the plan needs and that depends on no live row, so that writers need not wait."""
    skipped_triggers.find_triggers(session, tables)
    for staged in tables:
        dropped.find_future_references(session, staged)
        later_columns.find_first_values(session, staged)
        later_columns.fill_defaults(session, staged)
        violations.generate_for_inserts(session, staged)
        find_repeated_keys(session, staged)


def undo_schema(session: Session, tables: Sequence[Staged], name: str) -> str:
    """Return the schema for the undo tables: a new one called `name`, or else that of a repaired table."""
    in_database, schemas = queries.get_create_privileges(session)
    usable = [one.live.table.schema for one in tables if one.live.table.schema in schemas]
    if in_database or not tables:
        return name
    if not usable:
        raise JobFailed(
            "To keep the rows for Undo, the role needs CREATE on the database or on the schema of a repaired "
            f"table. {ROLE_ADVICE}"
        )
    return usable[0]


@contextmanager
def planned(
    session: Session, tables: Sequence[Staged], policy: Policy, max_rounds: int = MAX_ROUNDS
) -> Iterator[tuple[list[Reference], RepairReport]]:
    """Plan the changes, and yield the foreign keys and the counts. The owner sees all rows in the block."""
    live = [staged.live.table for staged in tables]
    references = dropped.all_references(session, tables)
    with catalog.seeing_all_rows(session, live):
        merged_rows.merge_updates(session, tables)
        statements: list[str] = []
        for staged in tables:
            numbers = counters.changed_counters(staged, references)
            statements += matching_statements(staged, numbers)
        run_together(session, statements)
        # Otherwise an edit since the merge would be a conflict, or would be kept with its mistake.
        if merged_rows.merge_updates(session, [staged for staged in tables if staged.is_unlocked]):
            raise RowsChanged
        for staged in tables:
            mark_moved(session, staged)
            edited_keys.mark_edited(session, staged)
            reused_keys.mark_reused(session, staged)
            reissued_keys.mark_reissued(session, staged)
            if policy.trust_keys and staged.has_doubted_keys and staged.changes.is_compared:
                reused_keys.forget_present_rows(session, staged)
        counters.mark_partly_back(session, tables, references)
        find_conflicts(session, tables, references, max_rounds)
        report = causes.with_dependents(session, tables, references, summary.count_rows(session, tables))
        for index, staged in enumerate(tables):
            counts = report.tables[index] = replace(report.tables[index], is_created=staged.is_created)
            if staged.distrusts_keys and counts.conflicts and not staged.is_created:
                report.doubted.append(counts.name)
        advice_facts.add_column_facts(tables, references, report, can_adjust=policy.can_adjust)
        report.dependent.extend(advice_facts.dependent_tables(session, tables, report))
        yield references, report


def explained(
    session: Session, chosen: Chosen, report: RepairReport, changes: Changes, policy: Policy
) -> RepairReport:
    """Return the counts with the outline, the risks, the warnings, the notes and the skipped rows."""
    tables_in_order = outline.outline_of(chosen.tables, chosen.links, changes.deleted_soon)
    report = replace(report, outline=tables_in_order, left_out=chosen.left_out, risks=list(changes.risks))
    report.risks.extend(skipped_triggers.risks(session, chosen.tables, report, policy, changes.left_kinds))
    report.risks.extend(plan_risks(session, chosen.tables, report, policy, changes.xids))
    report.risks.extend(returning_rows.risks(session, chosen.tables, report))
    report.risks.extend(migration_risks(chosen.tables, report, changes))
    report.risks.extend(stale_views.risks(session, chosen.tables, report, policy.first_xid))
    warnings = list(changes.warnings)
    if chosen.kept_records:
        warnings.append(KEPT_RECORDS.format(format_names(chosen.kept_records)))
    notes = list(changes.notes)
    if policy.selector:
        warnings += policy.selector.warnings
        notes += policy.selector.notes
    for staged, counts in zip(chosen.tables, report.tables, strict=True):
        report.risks.extend(merged_rows.risks(staged))
        warnings += fit_warnings(staged)
        notes += type_notes(session, staged)
        report.unselected.extend(summary.similar_changes(staged, changes.others))
        if staged.is_set and counts.conflicts and (names := edits.blocking_columns(session, staged)):
            report.edited_columns[staged.live.name] = names
    warnings += plan_cautions(session, chosen.tables, report, policy, changes)
    report = replace(report, warnings=warnings, notes=notes, referring=changes.referring)
    report = replace(report, clearing=changes.clearing, audit_rows=chosen.audit_rows)
    return with_skipped(session, chosen.tables, report)


def with_samples(
    session: Session, tables: Sequence[Staged], report: RepairReport, *, is_pending: bool = True
) -> RepairReport:
    samples: list[Sample] = []
    for staged, counts, own in zip(tables, report.tables, summary.sample_rows(session, tables), strict=True):
        if is_pending:
            samples += advice_facts.conflicting_samples(session, staged, report)
        samples += own
        if counts.inserted:
            samples += remaining_inserts.samples(session, staged)
    samples.sort(key=lambda sample: report.place_of(sample.table))
    return replace(report, samples=samples)


def skipping_risks(report: RepairReport) -> list[str]:
    """Return a warning unless each skipped row merely keeps a later edit."""
    only_edits = all(conflict.columns for conflict in report.lasting_conflicts)
    return [SKIPPING_RISKS] if report.has_changes and not only_edits else []
