"""The risks and warnings of changes that have no conflict, but may not be what the user wants.

A harm with evidence is a risk. Those that pgbr cannot check for share one note.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import permutations

from jobs.repair.engine.keys import reused_keys
from jobs.repair.engine.model.changes import Changes, describe_reasons
from jobs.repair.engine.model.conventions import MIGRATION_TABLES, tree_among
from jobs.repair.engine.model.report import Conflict, Group, RepairReport
from jobs.repair.engine.model.table_counts import TableReport
from jobs.repair.engine.planning import counters, edited_keys, last_copies, remaining_inserts, trees
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging import edits
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import same_text
from jobs.repair.engine.tables.column_names import name_argument
from jobs.repair.engine.tables.column_types import FLOATS
from jobs.risks.found import FoundRisk
from jobs.runtime.summaries import UNCHECKED_PREFIX
from jobs.target.tables.triggers import check_repack, describe_triggers
from pgbr.postgres.client.connection.session import Session
from pgbr.util.groups import group_by
from pgbr.util.text import format_names, join_names, pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

REISSUED = (
    "Some keys may have been issued again, because {}. The old rows with those keys are conflicts, and so "
    "are their children. To keep them, download the skipped rows, insert each parent under a new key, and "
    "point its children to that key. Use `--trust-keys` only if each key still belongs to the same row."
)
DOUBTED = (
    "In {}, new rows may have taken old keys, because the table was emptied, lost most of its rows or had "
    "its sequence set back. Such rows are conflicts, and so are their children. If each key still belongs to "
    "the same row, use `--trust-keys`."
)
TRIGGERS = (
    "The triggers of {} do not fire for repaired rows. If they keep a total or a copy that this repair does "
    "not include, repair that too, or rebuild it."
)
DEFAULTS = "Inserted rows get the defaults of the columns that were added later: {}."
ROUNDED = "Adjusting may round the floating-point numbers in {}."
TOTALS = (
    "Some referring rows have conflicts, so any total of them in {} may stay wrong. Recount it afterwards."
)


def plan_risks(
    session: Session,
    tables: Sequence[Staged],
    report: RepairReport,
    policy: Policy,
    xids: Sequence[int] = (),
) -> Iterator[FoundRisk]:
    """Yield the risks that the finished plans of a repair share with those of an Undo or Redo."""
    for staged, counts in zip(tables, report.tables, strict=True):
        yield from edited_keys.risks(session, staged, counts, policy.first_xid)
        if counts.inserted:
            yield from remaining_inserts.risks(session, staged, is_allowed=policy.allow_duplicates)
        if counts.deleted and last_copies.applies_to(staged):
            yield from last_copies.risks(session, staged, xids, policy.first_xid)


def migration_risks(tables: Sequence[Staged], report: RepairReport, changes: Changes) -> Iterator[FoundRisk]:
    """Two states do not show whether definitions changed. Records that only come back are harmless there."""
    for staged, counts in zip(tables, report.tables, strict=True):
        key = staged.live.table.key
        is_at_odds = counts.has_changes and changes.has_ddl
        if staged.changes.is_compared:
            is_at_odds = bool(counts.deleted or counts.updated)
        if key[1] in MIGRATION_TABLES and is_at_odds:
            message = (
                f"{counts.name} records which migrations have run, and the repair does not revert their "
                "definitions. The next deployment may repeat or skip some."
            )
            remedy = f"To leave it as it is, use `--keep-table {name_argument(*key)}`."
            yield FoundRisk("migration-records", message, [counts.name], remedy=remedy)


def plan_cautions(
    session: Session, tables: Sequence[Staged], report: RepairReport, policy: Policy, changes: Changes
) -> Iterator[str]:
    """Yield the warnings about the finished plans."""
    yield from interleaved_cautions(report.conflicts)
    has_key_conflicts = any("trust_keys" in conflict.choices for conflict in report.conflicts)
    if has_key_conflicts and any(staged.reused_key_conditions for staged in tables):
        yield REISSUED.format(describe_reasons(changes.reissued))
    if report.doubted:
        yield DOUBTED.format(format_names(report.doubted))
    # Only a preview gets here during a repack, and it can be applied afterwards.
    for blocker in check_repack(session, [staged.live.table.oid for staged in tables]):
        yield blocker.text
    counted = list(zip(tables, report.tables, strict=True))
    for staged, counts in counted:
        if staged.live.table.key[1] in MIGRATION_TABLES and counts.deleted:
            yield (
                f"The next deployment runs the migrations whose records this repair deletes from "
                f"{counts.name}. To keep them, use `--keep-table {name_argument(*staged.live.table.key)}`."
            )
        yield from _duplicate_cautions(session, staged, counts)
        if staged.is_set and policy.discard_edits:
            yield from edits.loss_warnings(session, staged)
    yield from _column_cautions(counted)
    yield from _total_cautions(session, tables, report)
    if unchecked := [*changes.unchecked, *_unchecked_harms(session, tables, report, policy)]:
        yield UNCHECKED_PREFIX + " ".join(unchecked)


def _unchecked_harms(
    session: Session, tables: Sequence[Staged], report: RepairReport, policy: Policy
) -> Iterator[str]:
    yield from counters.unrelated_warnings(tables, report)
    if policy.adjust_columns and policy.keep_tables:
        yield (
            f"The rows of {format_names(policy.keep_tables)} were not checked. If someone has taken one back "
            "and corrected its total, adjusting corrects that twice. Select with `--table` to check them."
        )
    triggers = describe_triggers(session, [staged.live.table for staged in tables])
    with_triggers = []
    repaired_by_job = defaultdict(list)
    for staged, counts in zip(tables, report.tables, strict=True):
        name = staged.live.name
        if staged.live.table in triggers and (counts.has_changes or counts.conflicts):
            with_triggers.append(f"{name} ({triggers[staged.live.table]})")
        if not policy.trust_keys:
            yield from reused_keys.replacement_warnings(session, staged)
        if counts.has_changes and name in policy.repaired_before:
            repaired_by_job[policy.repaired_before[name]].append(name)
    for job_id, names in repaired_by_job.items():
        yield (
            f"Job {job_id} has already repaired {format_names(names)} for some of the same time. "
            "Rows that were deleted or changed on purpose after that job may be put back again."
        )
    if with_triggers:
        yield TRIGGERS.format(join_names(with_triggers, len(with_triggers)))
    yield from trees.check_results(session, tables, report)


def _column_cautions(counted: Sequence[tuple[Staged, TableReport]]) -> Iterator[str]:
    """Yield one warning for each kind of column whose values pgbr cannot restore exactly."""
    names: dict[str, list[str]] = defaultdict(list)
    for staged, counts in counted:
        name = staged.live.name
        for column in staged.later_columns if counts.inserted else ():
            names[DEFAULTS].append(f"{name}.{column.name}")
        for column in staged.stored:
            if column.name in staged.adjusted and column.base_type in FLOATS:
                names[ROUNDED].append(f"{name}.{column.name}")
    for text, found in names.items():
        yield text.format(join_names(found, len(found)))


def _total_cautions(session: Session, tables: Sequence[Staged], report: RepairReport) -> Iterator[str]:
    """Yield a warning about the reverted numbers that rows with conflicts may add up to."""
    skipped = {conflict.table for conflict in report.lasting_conflicts}
    with_conflicts = {staged.live.table.oid for staged in tables if staged.live.name in skipped}
    if not with_conflicts:
        return
    references = catalog.references(session, [staged.live.table for staged in tables])
    parents = {key.parent.root for key in references if key.child.root in with_conflicts - {key.parent.root}}
    totals = []
    for staged in tables:
        if staged.live.table.oid in parents:
            totals += [f"{staged.live.name}.{name}" for name in counters.possible_totals(staged, references)]
    if totals:
        yield TOTALS.format(format_names(totals))


def _duplicate_cautions(session: Session, staged: Staged, counts: TableReport) -> Iterator[str]:
    live = staged.live
    if counts.inserted and not live.key and (identical := _count_identical(session, staged)):
        yield (
            f"{live.name} has no key, and already has identical rows for {identical:,} of the "
            f"{pluralize(counts.inserted, 'row')} to insert. Any that were added again are duplicated."
        )


def interleaved_cautions(conflicts: Sequence[Conflict]) -> Iterator[str]:
    if tables := {conflict.table for conflict in conflicts if conflict.is_interleaved}:
        yield (
            f"Other transactions changed some of the same rows of {format_names(tables)} in between. If you "
            "skip those rows, their transactions are reverted only in part. To take back at least their "
            "last changes, revert fewer transactions at a time, the newest first."
        )


def overlap_cautions(report: RepairReport) -> Iterator[str]:
    """Yield a warning if a group may combine the mistake with an intended change of another column."""
    pairs: list[tuple[Group, Group]] = []
    for groups in group_by(report.groups, lambda group: group.table).values():
        pairs += permutations(groups, 2)
    for group, other in pairs:
        bookkeeping = set(report.outline_of(group.table).bookkeeping)
        columns = set(group.columns) - bookkeeping
        if tree_among(other.columns):  # A nested set shifts one bound in some rows, and both in others.
            continue
        if columns and columns < set(other.columns) - bookkeeping:
            others = format_names(set(other.columns) - bookkeeping - columns)
            yield (
                f"In some rows of {group.table}, {format_names(columns)} changed together with {others}. If "
                "only part of that was the mistake, select only its columns."
            )
            return


def _count_identical(session: Session, staged: Staged) -> int:
    ((count,),) = session.execute(f"""
        SELECT count(*) FROM {staged.planned("insert")} p
        WHERE EXISTS (SELECT FROM {staged.rows} l WHERE {same_text("l", "p", staged.names)})""")
    return int(count)
