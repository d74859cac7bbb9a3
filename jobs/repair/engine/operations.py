"""Making and reversing changes to rows, each in one transaction that the caller ends.

The changes are staged first. Writers are then held back while the changes are compared with the live rows
and made, so no conflict can arise in between. A repair first tries to do without the lock if
`jobs.repair.engine.writing.unlocked` allows that.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial

from jobs.repair.engine.choices import Chosen, mark_kept, refuse_second_time, stage_chosen
from jobs.repair.engine.evidence import with_evidence
from jobs.repair.engine.explaining import (
    advice_facts,
    returning_rows,
    skipped_triggers,
    stale_counts,
)
from jobs.repair.engine.explaining.cautions import (
    interleaved_cautions,
    plan_risks,
)
from jobs.repair.engine.keys.key_sequences import positions_to_reach
from jobs.repair.engine.model.advice import PASSING, Advice
from jobs.repair.engine.model.changes import Changes, TableChanges
from jobs.repair.engine.model.report import HasConflicts, RepairReport
from jobs.repair.engine.planning import (
    column_roles,
    last_copies,
    trees,
)
from jobs.repair.engine.planning.conflicts import MAX_ROUNDS
from jobs.repair.engine.planning.merged_rows import merge_ahead
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging.dropped import all_references
from jobs.repair.engine.staging.fit import Hints
from jobs.repair.engine.staging.fit_check import fit_warnings, require_fit
from jobs.repair.engine.staging.loading import Source, stage
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.steps import (
    SETTINGS,
    begin_repair,
    explained,
    planned,
    prepare_planning,
    skipping_risks,
    undo_schema,
    with_samples,
)
from jobs.repair.engine.tables.catalog import Reference
from jobs.repair.engine.tables.links import read_links
from jobs.repair.engine.tables.search_path import explaining_errors
from jobs.repair.engine.writing import columns, objects, unlocked
from jobs.repair.engine.writing.locks import lock_out_writers
from jobs.repair.engine.writing.rows import load_undo_rows, rename_skipped_columns, write_rows
from jobs.repair.engine.writing.unlocked import (
    NeedsLock,
    RowsChanged,
    Watcher,
    attempt_unlocked,
)
from jobs.repair.engine.writing.vacuum import Connect, vacuum_ahead
from jobs.restore.tables.later_definitions import read_definitions
from jobs.risks.found import FoundRisk
from jobs.runtime.risk_log import RiskLog
from jobs.target.tables import journal as journals
from jobs.target.tables import sequences
from jobs.target.tables.journal import Journal, SequencePosition
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names

SPLIT = " The deleted rows of {} may have belonged to skipped ones. If so, take this change back."


def prepare_changes(
    session: Session,
    changes: Changes,
    flags: RestoreFlags,
    policy: Policy,
    name: str,
    observer: Session,
    connect: Connect,
    risks: RiskLog,
) -> tuple[RepairReport, int | None]:
    """Make the changes and write the journal `name`, without committing.

    Return the oid of the journal's table, or None if there was nothing to change. Raise `HasConflicts`,
    `RiskStop` or `JobFailed`. `observer` is an idle session on the same server, and `connect`
    opens another in the same database.
    """
    with explaining_errors(session):
        begin_repair(session, flags, isolation="READ COMMITTED")
        chosen = stage_chosen(session, changes, policy, is_preview=False)
        tables = chosen.tables
        # An Undo may bring back keys that were drawn after the source's time.
        furthest = sequences.furthest_positions(session, changes.sequences)
        journal = Journal(undo_schema(session, tables, name), name, [], sequences=furthest, generation=1)
        changes = with_evidence(session, chosen, changes, policy)
        prepare_planning(session, tables)
        vacuum_ahead(session, tables, connect)
        repair = partial(_repair, session, chosen, changes, policy, journal, risks)
        if unlocked.can_attempt(tables, _positions_to_reach(session, tables, changes)):
            with suppress(NeedsLock):
                for _ in range(unlocked.ATTEMPTS):
                    merge_ahead(session, tables)  # The results then outlast an attempt that gives way.
                    with suppress(RowsChanged), attempt_unlocked(session, observer, tables) as watcher:
                        return repair(watcher=watcher)
        return repair(locked_at=_lock(session, tables, flags))


def reverse_changes(
    session: Session, journal: Journal, flags: RestoreFlags, policy: Policy, risks: RiskLog
) -> Journal:
    """Undo or redo a repair in the session's `Transaction`, and return the journal's next generation.

    After the commit, call `journal.drop_superseded`.
    """
    state = journal.repair or {}
    earlier = [TableChanges.from_dict(table) for table in state["tables"]]
    policy = replace(
        policy,
        keep_columns=(*policy.keep_columns, *state["keep_columns"]),
        allow_overlaps=state.get("allow_overlaps", False),
        merge_values=state.get("merge_values", True),
        can_adjust=False,
        first_xid=state.get("xid"),
        includes_trigger_writes=not _has_skipped_triggers(journal),
    )
    with explaining_errors(session):
        session.execute(SETTINGS)
        load = partial(
            load_undo_rows, session, journal, earlier, set(journals.list_tables(session, journal.key))
        )
        sources = []
        for index, table in enumerate(earlier):
            changes = replace(table, objects=[]) if journal.is_restored else table  # Only a Redo creates.
            sources.append(Source(index, changes, Hints(is_undo=True)))
        tables = stage(session, sources, load)
        _recall_columns(tables, journal)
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
        prepare_planning(session, tables)
        started = _lock(session, tables, flags)
        positions = sequences.furthest_positions(session, journal.sequences)
        recreated = _recreated_sequences(session, earlier, positions)
        following = replace(journal, sequences=positions, generation=journal.generation + 1)
        if journal.is_restored:
            objects.unlink(session, earlier)
            for staged in tables:
                columns.allow_nulls(session, staged)
        with planned(session, tables, policy) as (references, report):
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
            kept = _write(session, tables, references, report, following)
            if journal.is_restored:
                for staged in tables:
                    report.warnings.extend(columns.drop_emptied(session, staged, journal.definitions))
        # The tables to drop must exist while their sequences are looked up.
        to_reach = positions_to_reach(session, tables, positions, issued=positions, restarted=recreated)
        if journal.is_restored:
            report.warnings.extend(objects.drop_created(session, earlier, tables, journal.definitions or {}))
        for index, before in enumerate(earlier):
            kept[index] = replace(kept[index], dropped=before.dropped, objects=before.objects)
        report = _recorded(report, risks)
        saved, _ = _save(session, following, tables, kept, _timed(report, started), policy)
        sequences.advance(session, to_reach)
        return saved


def _recall_columns(tables: Sequence[Staged], journal: Journal) -> None:
    """Mark the columns that the journal's writer adjusted, kept or loosened."""
    state = journal.repair or {}
    for staged, adjusted in zip(tables, state.get("adjusted", ()), strict=False):
        staged.adjusted = [staged.fit.renamed.get(name, name) for name in adjusted]
    for staged, kept_columns in zip(tables, state.get("kept", ()), strict=False):
        staged.kept = [staged.fit.renamed.get(name, name) for name in kept_columns]
    if not journal.is_restored:
        for staged, loosened in zip(tables, state.get("loosened", ()), strict=False):
            staged.loosened = loosened


def _recreated_sequences(
    session: Session, tables: Sequence[TableChanges], positions: Sequence[SequencePosition]
) -> list[RelationKey]:
    """Return the sequences that restart with a created table or column. Call this before writing."""
    present = {one.key for one in sequences.current_positions(session, positions)}
    missing = [one.key for one in positions if one.key not in present]
    return objects.keys_of(tables, "SEQUENCE") + missing


def journal_report(journal: Journal) -> RepairReport:
    """Return the report of the repair, Undo or Redo that wrote the journal."""
    state = journal.repair or {}
    risks = [FoundRisk.from_dict(one) for one in state.get("risks", ())]
    return replace(RepairReport.from_dict(state["report"]), warnings=state["warnings"], risks=risks)


def _has_skipped_triggers(journal: Journal) -> bool:
    return any(risk.name == "skipped-triggers" for risk in journal_report(journal).risks)


def _repair(
    session: Session,
    chosen: Chosen,
    changes: Changes,
    policy: Policy,
    journal: Journal,
    risks: RiskLog,
    *,
    locked_at: float | None = None,
    watcher: Watcher | None = None,
) -> tuple[RepairReport, int | None]:
    """Plan and make the staged changes. Writers are held back since `locked_at`, or there is a `watcher`."""
    tables = chosen.tables
    max_rounds = unlocked.UNLOCKED_ROUNDS if watcher else MAX_ROUNDS
    with planned(session, tables, policy, max_rounds) as (references, report):
        report = explained(session, chosen, report, changes, policy)
        report = _refuse_conflicts(session, tables, report, policy)
        _decide(report, risks)
        if not report.has_changes:
            return report, None
        journals.create_schema(session, journal)
        counts = [one for one, staged in zip(report.tables, tables, strict=True) if not staged.is_unwanted]
        tables = objects.drop_unwanted(session, tables)
        written = replace(report, tables=counts)  # It shares its list of risks with the report.
        kept = _write(session, tables, references, written, journal, watcher)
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


def _lock(session: Session, tables: Sequence[Staged], flags: RestoreFlags) -> float:
    """Hold back the writers, and return the time at which that began."""
    merge_ahead(session, tables)  # Only the values that are written from now on are merged under the lock.
    started = time.monotonic()
    oids = [staged.live.table.oid for staged in tables]
    altered = [staged.live.table.oid for staged in tables if staged.changes.dropped]
    lock_out_writers(session, oids, all_references(session, tables), flags.lock_timeout, altered)
    return started


def _timed(report: RepairReport, locked_at: float | None) -> RepairReport:
    if locked_at is None:
        return report
    return replace(report, blocked_seconds=round(time.monotonic() - locked_at, 3))


def _refuse_conflicts(
    session: Session, tables: Sequence[Staged], report: RepairReport, policy: Policy
) -> RepairReport:
    if not report.conflicts:
        return report
    if policy.skip_conflicts or (policy.keep_bookkeeping and not report.lasting_conflicts):
        skipped = " ".join([f"Skipped {report.conflict_text}.", *skipping_risks(report)])
        if report.dependent:
            skipped += SPLIT.format(format_names(report.dependent))
        if report.lasting_conflicts:
            names = sorted({conflict.table for conflict in report.lasting_conflicts})
            rows = sum(conflict.rows for conflict in report.lasting_conflicts)
            report.risks.append(FoundRisk("skipped-conflicts", skipped, names, rows, accepted=True))
        else:
            report.warnings.append(f"{skipped} {PASSING}")
        return with_samples(session, tables, report, is_pending=False)
    report = advice_facts.for_deciding(session, tables, report)
    advice = " ".join([*Advice(report).sentences(), *interleaved_cautions(report.conflicts)])
    message = f"Nothing was changed, because of {report.conflict_text}. {advice}"
    raise HasConflicts(message, with_samples(session, tables, report))


def _write(
    session: Session,
    tables: Sequence[Staged],
    references: Sequence[Reference],
    report: RepairReport,
    journal: Journal,
    watcher: Watcher | None = None,
) -> list[TableChanges]:
    for staged in tables:
        columns.add_missing(session, staged)
    kept = write_rows(session, tables, references, report, journal, watcher)
    for staged in tables:
        report.risks.extend(columns.complete_added(session, staged))
    report.risks.extend(objects.complete(session, tables))
    return [replace(one, objects=staged.created) for one, staged in zip(kept, tables, strict=True)]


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
        "merge_values": policy.merge_values,
        "adjusted": [staged.adjusted for staged in tables],
        "loosened": [staged.loosened for staged in tables],
        "report": report.as_dict(),
        "warnings": report.warnings,
    }
    definitions = journal.definitions
    for staged in tables:
        for column in staged.missing:
            definitions = (definitions or {}) | columns.read_definitions(session, staged, column.name)
    if any(staged.is_created for staged in tables):
        definitions = (definitions or {}) | read_definitions(session, objects.keys_of(kept, "TABLE"))
    journal = replace(journal, repair=state, definitions=definitions)
    return journal, journals.save(session, journal)
