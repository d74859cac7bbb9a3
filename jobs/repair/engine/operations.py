"""Previewing, making and reversing changes to rows, each in one transaction that the caller ends.

The changes are staged first. Writers are then held back while the changes are compared with the live rows
and made, so no conflict can arise in between. A preview makes the same comparison in a snapshot instead, and
a repair that only inserts rows first tries to do without the lock.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from functools import partial

from jobs.repair.engine.choices import Chosen, mark_kept, refuse_second_time, stage_chosen
from jobs.repair.engine.evidence import with_evidence
from jobs.repair.engine.explaining import (
    advice_facts,
    outline,
    returning_rows,
    skipped_triggers,
    stale_counts,
    stale_views,
)
from jobs.repair.engine.explaining.cautions import (
    interleaved_cautions,
    migration_risks,
    overlap_cautions,
    plan_cautions,
    plan_risks,
)
from jobs.repair.engine.explaining.skipped import with_skipped
from jobs.repair.engine.keys import reissued_keys, reused_keys
from jobs.repair.engine.keys.key_sequences import advancing_statement, positions_to_reach
from jobs.repair.engine.model.advice import PASSING, Advice
from jobs.repair.engine.model.changes import TEXT_SETTINGS, Changes, TableChanges
from jobs.repair.engine.model.report import HasConflicts, RepairReport, Sample
from jobs.repair.engine.planning import (
    column_roles,
    counters,
    edited_keys,
    groups,
    last_copies,
    remaining_inserts,
    trees,
    violations,
)
from jobs.repair.engine.planning.conflicts import MAX_ROUNDS, find_conflicts, find_repeated_keys
from jobs.repair.engine.planning.matching import matching_statements
from jobs.repair.engine.planning.partition_moves import mark_moved
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging import edits, later_columns, summary
from jobs.repair.engine.staging.fit import Hints
from jobs.repair.engine.staging.fit_check import fit_warnings, require_fit, type_notes
from jobs.repair.engine.staging.loading import stage
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Reference
from jobs.repair.engine.tables.errors import ROLE_ADVICE
from jobs.repair.engine.tables.links import read_links
from jobs.repair.engine.tables.search_path import explaining_errors
from jobs.repair.engine.writing import columns
from jobs.repair.engine.writing.locks import lock_out_writers
from jobs.repair.engine.writing.rows import drop_undo_rows, load_undo_rows, rename_skipped_columns, write_rows
from jobs.repair.engine.writing.unlocked import UNLOCKED_ROUNDS, NeedsLock, attempt_unlocked
from jobs.risks.found import FoundRisk
from jobs.runtime.interface import JobFailed
from jobs.runtime.risk_log import RiskLog
from jobs.target.tables import journal as journals
from jobs.target.tables import queries, sequences
from jobs.target.tables.batches import run_together
from jobs.target.tables.journal import Journal, SequencePosition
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
SPLIT = " The deleted rows of {} may have belonged to skipped ones. If so, take this change back."


def preview_changes(session: Session, changes: Changes, flags: RestoreFlags, policy: Policy) -> RepairReport:
    """Return what `prepare_changes` would do now, with sample rows. Raise `JobFailed` if it would refuse."""
    with explaining_errors(session):
        _begin(session, flags, isolation="REPEATABLE READ")
        chosen = stage_chosen(session, changes, policy, is_preview=True)
        tables = chosen.tables
        _undo_schema(session, tables, "")
        changes = with_evidence(session, chosen, changes, policy)
        outline.borrow_titles(session, tables, chosen.links)
        _complete(session, tables)
        with _planned(session, tables, policy) as (references, report):
            report = _with_samples(session, tables, _completed(session, chosen, report, changes, policy))
        report.needed.extend(advice_facts.needed_tables(session, tables, report))
        _add_groups(session, chosen, report)
        for staged in tables:
            if policy.can_adjust and staged.changes.is_compared:
                report.notes.extend(counters.describe_differences(session, staged, references))
        for position in positions_to_reach(session, tables, changes.sequences, changes.issued):
            report.sequence_statements.append(advancing_statement(session, position))
        report.warnings.extend(_skipping_risks(report))
        if report.dependent:
            column = advice_facts.column_of_conflicts(tables, report)
            report.warnings.append(Advice(report).instead_of_splitting(column))
        session.execute("ROLLBACK")
    nearby = changes.nearby
    if chosen.left_out:
        nearby = nearby.for_columns(set().union(*(staged.selected_columns for staged in tables)))
    return replace(report, nearby=nearby, nearby_values=changes.nearby_values)


def prepare_changes(
    session: Session,
    changes: Changes,
    flags: RestoreFlags,
    policy: Policy,
    name: str,
    observer: Session,
    risks: RiskLog,
) -> tuple[RepairReport, int | None]:
    """Make the changes and write the journal `name`, without committing.

    Return the oid of the journal's table, or None if there was nothing to change. Raise `HasConflicts`,
    `RiskStop` or `JobFailed`. `observer` is an idle session on the same server.
    """
    with explaining_errors(session):
        _begin(session, flags, isolation="READ COMMITTED")
        chosen = stage_chosen(session, changes, policy, is_preview=False)
        tables = chosen.tables
        # An Undo may bring back keys that were drawn after the source's time.
        furthest = sequences.furthest_positions(session, changes.sequences)
        journal = Journal(_undo_schema(session, tables, name), name, [], sequences=furthest, generation=1)
        changes = with_evidence(session, chosen, changes, policy)
        _complete(session, tables)
        positions = _positions_to_reach(session, tables, changes)
        with suppress(NeedsLock), attempt_unlocked(session, observer, tables, positions):
            return _repair(session, chosen, changes, policy, journal, risks, locked_at=None)
        return _repair(
            session, chosen, changes, policy, journal, risks, locked_at=_lock(session, tables, flags)
        )


def reverse_changes(
    session: Session, journal: Journal, flags: RestoreFlags, policy: Policy, risks: RiskLog
) -> Journal:
    """Undo or redo a repair in the session's `Transaction`, and return the journal's next generation."""
    state = journal.repair or {}
    earlier = [TableChanges.from_dict(table) for table in state["tables"]]
    policy = replace(
        policy,
        keep_columns=(*policy.keep_columns, *state["keep_columns"]),
        allow_overlaps=state.get("allow_overlaps", False),
        can_adjust=False,
        first_xid=state.get("xid"),
        includes_trigger_writes=not _has_skipped_triggers(journal),
    )
    load = partial(load_undo_rows, session, journal, earlier)
    with explaining_errors(session):
        session.execute(SETTINGS)
        tables = [
            stage(session, index, table, load, Hints(is_undo=True)) for index, table in enumerate(earlier)
        ]
        for staged, adjusted in zip(tables, state.get("adjusted", ()), strict=False):
            staged.adjusted = [staged.fit.renamed.get(name, name) for name in adjusted]
        for staged, kept_columns in zip(tables, state.get("kept", ()), strict=False):
            staged.kept = [staged.fit.renamed.get(name, name) for name in kept_columns]
        for staged in tables:
            require_fit(session, staged)
            refuse_second_time(staged, policy)
            staged.kept += [new for old, new in staged.fit.renamed.items() if old in policy.keep_columns]
            mark_kept(staged, policy)
            staged.may_overlap |= journal.is_restored  # An Undo returns to the mistake, with its overlaps.
            if last_copies.applies_to(staged):
                last_copies.load(session, staged, load)
        links = read_links(session)
        column_roles.find_roles(session, tables, links)
        miscounted, _ = stale_counts.find(session, tables, links)
        _complete(session, tables)
        started = _lock(session, tables, flags)
        positions = sequences.furthest_positions(session, journal.sequences)
        following = replace(journal, sequences=positions, generation=journal.generation + 1)
        if journal.is_restored:
            for staged in tables:
                columns.allow_nulls(session, staged)
        with _planned(session, tables, policy) as (references, report):
            if not report.has_changes:  # Skipping all rows must not count as an Undo.
                policy = replace(policy, skip_conflicts=False)
            report = _refuse_conflicts(session, tables, report, policy)
            report.warnings.extend(trees.check_results(session, tables, report))
            report.risks.extend(skipped_triggers.risks(session, tables, report, policy, {}))
            report.risks.extend(returning_rows.risks(session, tables, report))
            report.risks.extend(plan_risks(session, tables, report, policy))
            report.risks.extend(miscounted)
            _decide(report, risks)
            for staged in tables:
                report.warnings.extend(fit_warnings(staged))
                rename_skipped_columns(session, following, staged)
            kept = _write(session, tables, references, report, following, is_locked=True)
            if journal.is_restored:
                for staged in tables:
                    report.warnings.extend(columns.drop_emptied(session, staged, journal.definitions))
        drop_undo_rows(session, journal, len(earlier))
        kept = [replace(one, dropped=before.dropped) for one, before in zip(kept, earlier, strict=True)]
        report = _recorded(report, risks)
        saved, _ = _save(session, following, tables, kept, _timed(report, started), policy)
        sequences.advance(session, positions_to_reach(session, tables, positions, issued=positions))
        return saved


def journal_report(journal: Journal) -> RepairReport:
    """Return the report of the repair, Undo or Redo that wrote the journal."""
    state = journal.repair or {}
    risks = [FoundRisk.from_dict(one) for one in state.get("risks", ())]
    return replace(RepairReport.from_dict(state["report"]), warnings=state["warnings"], risks=risks)


def _has_skipped_triggers(journal: Journal) -> bool:
    return any(risk.name == "skipped-triggers" for risk in journal_report(journal).risks)


def _begin(session: Session, flags: RestoreFlags, *, isolation: str) -> None:
    begin(session, flags, isolation=isolation)
    session.execute(SETTINGS)


def _complete(session: Session, tables: Sequence[Staged]) -> None:
    """Find out all that the plan needs and that depends on no live row, so that writers need not wait."""
    skipped_triggers.find_triggers(session, tables)
    for staged in tables:
        later_columns.find_first_values(session, staged)
        later_columns.fill_defaults(session, staged)
        violations.generate_for_inserts(session, staged)
        find_repeated_keys(session, staged)


def _repair(
    session: Session,
    chosen: Chosen,
    changes: Changes,
    policy: Policy,
    journal: Journal,
    risks: RiskLog,
    locked_at: float | None,
) -> tuple[RepairReport, int | None]:
    """Plan and make the staged changes. `locked_at` is None if writers are not held back."""
    tables = chosen.tables
    is_locked = locked_at is not None
    max_rounds = MAX_ROUNDS if is_locked else UNLOCKED_ROUNDS
    with _planned(session, tables, policy, max_rounds) as (references, report):
        report = _completed(session, chosen, report, changes, policy)
        report = _refuse_conflicts(session, tables, report, policy)
        _decide(report, risks)
        if not report.has_changes:
            return report, None
        journals.create_schema(session, journal)
        kept = _write(session, tables, references, report, journal, is_locked=is_locked)
    report = _recorded(report, risks)
    _, oid = _save(session, journal, tables, kept, _timed(report, locked_at), policy)
    sequences.advance(session, _positions_to_reach(session, tables, changes))
    return _timed(report, locked_at), oid


def _decide(report: RepairReport, risks: RiskLog) -> None:
    """Raise `RiskStop` before anything is written, because no rollback takes back a sequence's advance."""
    risks.add(*(risk for risk in report.merged_risks if risk.stops))
    risks.decide()


def _recorded(report: RepairReport, risks: RiskLog) -> RepairReport:
    """Return the report with all risks of the job and their acceptance, which the journal must preserve."""
    risks.add(*report.merged_risks)
    return replace(report, risks=list(risks.found.values()))


def _positions_to_reach(
    session: Session, tables: Sequence[Staged], changes: Changes
) -> list[SequencePosition]:
    return positions_to_reach(session, tables, changes.sequences, changes.issued, changes.restarted)


def _undo_schema(session: Session, tables: Sequence[Staged], name: str) -> str:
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


def _lock(session: Session, tables: Sequence[Staged], flags: RestoreFlags) -> float:
    """Hold back the writers, and return the time at which that began."""
    started = time.monotonic()
    live = [staged.live.table for staged in tables]
    altered = [staged.live.table.oid for staged in tables if staged.changes.dropped]
    lock_out_writers(
        session, [one.oid for one in live], catalog.references(session, live), flags.lock_timeout, altered
    )
    return started


def _timed(report: RepairReport, locked_at: float | None) -> RepairReport:
    if locked_at is None:
        return report
    return replace(report, blocked_seconds=round(time.monotonic() - locked_at, 3))


@contextmanager
def _planned(
    session: Session, tables: Sequence[Staged], policy: Policy, max_rounds: int = MAX_ROUNDS
) -> Iterator[tuple[list[Reference], RepairReport]]:
    """Plan the changes, and yield the foreign keys and the counts. The owner sees all rows in the block."""
    live = [staged.live.table for staged in tables]
    references = catalog.references(session, live)
    with catalog.seeing_all_rows(session, live):
        statements: list[str] = []
        for staged in tables:
            numbers = counters.changed_counters(staged, references)
            statements += matching_statements(staged, numbers)
        run_together(session, statements)
        for staged in tables:
            mark_moved(session, staged)
            edited_keys.mark_edited(session, staged)
            reused_keys.mark_reused(session, staged)
            reissued_keys.mark_reissued(session, staged)
            if policy.trust_keys and staged.has_doubted_keys and staged.changes.is_compared:
                reused_keys.forget_present_rows(session, staged)
        counters.mark_partly_back(session, tables, references)
        find_conflicts(session, tables, references, max_rounds)
        report = summary.count_rows(session, tables)
        for staged, counts in zip(tables, report.tables, strict=True):
            if staged.distrusts_keys and counts.conflicts:
                report.doubted.append(counts.name)
        advice_facts.add_column_facts(tables, references, report, can_adjust=policy.can_adjust)
        report.dependent.extend(advice_facts.dependent_tables(session, tables, report))
        yield references, report


def _completed(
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
        warnings += fit_warnings(staged)
        notes += type_notes(session, staged)
        report.unselected.extend(summary.similar_changes(staged, changes.others))
        if staged.is_set and counts.conflicts and (names := edits.blocking_columns(session, staged)):
            report.edited_columns[staged.live.name] = names
    warnings += plan_cautions(session, chosen.tables, report, policy, changes)
    report = replace(report, warnings=warnings, notes=notes, referring=changes.referring)
    return with_skipped(session, chosen.tables, report)


def _add_groups(session: Session, chosen: Chosen, report: RepairReport) -> None:
    for staged in chosen.tables:
        counted = list(groups.count_outcomes(session, staged, chosen.groups))
        report.groups.extend(counted)
        report.common_values.extend(groups.common_values(session, staged, counted))
        report.parts.extend(groups.count_part_conflicts(session, staged, chosen.parts, counted))
    report.common_values.extend(chosen.common_values)
    report.groups.sort(key=lambda group: (report.place_of(group.table), -group.rows))
    report.warnings.extend(overlap_cautions(report))


def _with_samples(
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


def _skipping_risks(report: RepairReport) -> list[str]:
    """Return a warning unless each skipped row merely keeps a later edit."""
    only_edits = all(conflict.columns for conflict in report.lasting_conflicts)
    return [SKIPPING_RISKS] if report.has_changes and not only_edits else []


def _refuse_conflicts(
    session: Session, tables: Sequence[Staged], report: RepairReport, policy: Policy
) -> RepairReport:
    if not report.conflicts:
        return report
    if policy.skip_conflicts or (policy.keep_bookkeeping and not report.lasting_conflicts):
        skipped = " ".join([f"Skipped {report.conflict_text}.", *_skipping_risks(report)])
        if report.dependent:
            skipped += SPLIT.format(format_names(report.dependent))
        if report.lasting_conflicts:
            names = sorted({conflict.table for conflict in report.lasting_conflicts})
            rows = sum(conflict.rows for conflict in report.lasting_conflicts)
            report.risks.append(FoundRisk("skipped-conflicts", skipped, names, rows, accepted=True))
        else:
            report.warnings.append(f"{skipped} {PASSING}")
        return _with_samples(session, tables, report, is_pending=False)
    report.needed.extend(advice_facts.needed_tables(session, tables, report))
    advice = " ".join([*Advice(report).sentences(), *interleaved_cautions(report.conflicts)])
    message = f"Nothing was changed, because of {report.conflict_text}. {advice}"
    raise HasConflicts(message, _with_samples(session, tables, report))


def _write(
    session: Session,
    tables: Sequence[Staged],
    references: Sequence[Reference],
    report: RepairReport,
    journal: Journal,
    *,
    is_locked: bool,
) -> list[TableChanges]:
    for staged in tables:
        columns.add_missing(session, staged)
    kept = write_rows(session, tables, references, report, journal, is_locked=is_locked)
    for staged in tables:
        report.risks.extend(columns.complete_added(session, staged))
    return kept


def _save(
    session: Session,
    journal: Journal,
    tables: Sequence[Staged],
    kept: list[TableChanges],
    report: RepairReport,
    policy: Policy,
) -> tuple[Journal, int]:
    ((xid,),) = session.execute("SELECT pg_current_xact_id()::xid::text::bigint")
    state = {
        "xid": xid,
        "risks": [risk.as_dict() for risk in report.risks],
        "tables": [asdict(table) for table in kept],
        "keep_columns": sorted(set(policy.keep_columns)),
        "kept": [sorted(set(staged.kept)) for staged in tables],
        "allow_overlaps": policy.allow_overlaps,
        "adjusted": [staged.adjusted for staged in tables],
        "report": report.as_dict(),
        "warnings": report.warnings,
    }
    definitions = journal.definitions
    for staged in tables:
        for column in staged.missing:
            definitions = (definitions or {}) | columns.read_definitions(session, staged, column.name)
    journal = replace(journal, repair=state, definitions=definitions)
    return journal, journals.save(session, journal)
