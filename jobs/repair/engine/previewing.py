"""Previewing a repair: it is planned in a snapshot, which blocks no writer, and then rolled back."""

from __future__ import annotations

from dataclasses import replace

from jobs.repair.engine.choices import Chosen, stage_chosen
from jobs.repair.engine.evidence import with_evidence
from jobs.repair.engine.explaining import (
    advice_facts,
    causes,
)
from jobs.repair.engine.explaining.cautions import (
    overlap_cautions,
)
from jobs.repair.engine.keys.key_sequences import advancing_statement, positions_to_reach
from jobs.repair.engine.model.advice import Advice
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.planning import (
    counters,
    groups,
)
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging import lock_table
from jobs.repair.engine.steps import (
    begin_repair,
    explained,
    planned,
    prepare_planning,
    skipping_risks,
    undo_schema,
    with_samples,
)
from jobs.repair.engine.tables.search_path import explaining_errors
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.groups import group_by


def preview_changes(session: Session, changes: Changes, flags: RestoreFlags, policy: Policy) -> RepairReport:
    """Return what `prepare_changes` would do now, with sample rows. Raise `JobFailed` if it would refuse."""
    with explaining_errors(session):
        begin_repair(session, flags, isolation="REPEATABLE READ")
        chosen = stage_chosen(session, changes, policy, is_preview=True)
        tables = chosen.tables
        undo_schema(session, tables, "")
        changes = with_evidence(session, chosen, changes, policy)
        prepare_planning(session, tables)
        with planned(session, tables, policy) as (references, report):
            report = with_samples(session, tables, explained(session, chosen, report, changes, policy))
            report.blockers.extend(causes.find_blockers(session, tables, references, chosen.links, report))
        report = advice_facts.for_deciding(session, tables, report)
        _add_groups(session, chosen, report)
        for staged in tables:
            if policy.can_adjust and staged.changes.is_compared:
                report.notes.extend(counters.describe_differences(session, staged, references))
        for position in positions_to_reach(session, tables, changes.sequences, changes.issued):
            report.sequence_statements.append(advancing_statement(session, position))
        report.warnings.extend(skipping_risks(report))
        if report.dependent:
            column = advice_facts.column_of_conflicts(tables, report)
            report.warnings.append(Advice(report).instead_of_splitting(column))
        lock_table.require_room(session, tables)
        session.execute("ROLLBACK")
    nearby = changes.nearby
    if chosen.left_out:
        nearby = nearby.for_columns(set().union(*(staged.selected_columns for staged in tables)))
    return replace(report, nearby=nearby, nearby_values=changes.nearby_values, row_list=chosen.row_list)


def _add_groups(session: Session, chosen: Chosen, report: RepairReport) -> None:
    found = group_by(chosen.groups, lambda group: group.table)
    parts = group_by(chosen.parts, lambda part: part.table)
    for staged in chosen.tables:
        name = staged.live.name
        counted = list(groups.count_outcomes(session, staged, found[name]))
        report.groups.extend(counted)
        report.common_values.extend(groups.common_values(session, staged, counted))
        report.parts.extend(groups.count_part_conflicts(session, staged, parts[name], counted))
    report.common_values.extend(chosen.common_values)
    report.groups.sort(key=lambda group: (report.place_of(group.table), -group.rows))
    report.warnings.extend(overlap_cautions(report))
