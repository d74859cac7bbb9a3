"""The warnings about changes that have no conflict, but may not be what the user wants."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import permutations

from jobs.repair.engine.explaining import edited_keys
from jobs.repair.engine.keys import reused_keys
from jobs.repair.engine.model.changes import Changes, describe_reasons
from jobs.repair.engine.model.report import Conflict, Group, RepairReport, TableReport
from jobs.repair.engine.planning import counters, remaining_inserts
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging import edits
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Reference, same_text
from jobs.repair.engine.tables.column_names import name_argument
from jobs.repair.engine.tables.column_types import FLOATS
from jobs.restore.tables.triggers import check_repack, describe_triggers
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

MIGRATION_TABLES = frozenset({
    "__diesel_schema_migrations", "__drizzle_migrations", "__EFMigrationsHistory", "_prisma_migrations",
    "_sqlx_migrations", "alembic_version", "databasechangelog", "django_migrations",
    "doctrine_migration_versions", "flyway_schema_history", "goose_db_version", "knex_migrations",
    "migrations", "schema_migrations", "SequelizeMeta",
})  # fmt: skip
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
    yield from counters.unrelated_warnings(tables, report)
    if policy.adjust_columns and policy.keep_tables:
        yield (
            f"The rows of {format_names(policy.keep_tables)} were not checked. If someone has taken one back "
            "and corrected its total, adjusting corrects that twice. Select with `--table` to check them."
        )
    yield from _cautions_by_table(session, tables, report, policy)


def _cautions_by_table(
    session: Session, tables: Sequence[Staged], report: RepairReport, policy: Policy
) -> Iterator[str]:
    live = [staged.live.table for staged in tables]
    # Only a preview gets here during a repack, and it can be applied afterwards.
    for blocker in check_repack(session, [table.oid for table in live]):
        yield blocker.text
    triggers = describe_triggers(session, live)
    references = catalog.references(session, live)
    child_columns = catalog.column_names(session, [key.child.root for key in references])
    counted = list(zip(tables, report.tables, strict=True))
    with_conflicts = {staged.live.table.oid for staged, counts in counted if counts.conflicts}
    for staged, counts in counted:
        yield from _table_cautions(session, staged, counts, triggers.get(staged.live.table, ""))
        yield from _identity_cautions(session, staged, counts, policy)
        if staged.is_set and policy.discard_edits:
            yield from edits.loss_warnings(session, staged)
        if numbers := counters.changed_counters(staged, references):
            yield from _number_cautions(staged, numbers, references, with_conflicts, child_columns)


def _identity_cautions(
    session: Session, staged: Staged, counts: TableReport, policy: Policy
) -> Iterator[str]:
    """Yield the warnings about rows that may not be what they seem."""
    name = staged.live.name
    if not policy.trust_keys:
        yield from reused_keys.replacement_warnings(session, staged)
    yield from edited_keys.warnings(session, staged, counts)
    if counts.inserted:
        yield from remaining_inserts.warnings(session, staged)
    if counts.has_changes and name in policy.repaired_before:
        yield (
            f"Job {policy.repaired_before[name]} has already repaired {name} for some of the same time. Rows "
            "that were deleted or changed on purpose after that job are put back again."
        )


def _table_cautions(session: Session, staged: Staged, counts: TableReport, triggers: str) -> Iterator[str]:
    live = staged.live
    if triggers and (counts.has_changes or counts.conflicts):
        yield (
            f"The triggers of {live.name} do not fire for repaired rows: {triggers}. If they keep a total or "
            "a copy that this repair does not include, repair that too, or rebuild it."
        )
    if live.table.key[1] in MIGRATION_TABLES and counts.has_changes:
        yield (
            f"{live.name} records which migrations have run. If it is reverted, the next deploy may repeat "
            "or skip some, or find one twice. To leave it as it is, use "
            f"`--keep-table {name_argument(*live.table.key)}`."
        )
    if counts.inserted and not live.key and (identical := _count_identical(session, staged)):
        yield (
            f"{live.name} has no key, and already has identical rows for {identical:,} of the "
            f"{pluralize(counts.inserted, 'row')} to insert. Any that were added again are duplicated."
        )
    if counts.inserted and staged.later_columns:
        names = format_names(column.name for column in staged.later_columns)
        yield f"Inserted rows of {live.name} get the defaults of the columns that were added later: {names}."
    for column in staged.stored:
        if column.name in staged.adjusted and column.base_type in FLOATS:
            yield f"{column.name} of {live.name} is a floating-point number, so adjusting it may round it."


def interleaved_cautions(conflicts: Sequence[Conflict]) -> Iterator[str]:
    if tables := {conflict.table for conflict in conflicts if conflict.is_interleaved}:
        yield (
            f"Other transactions changed some of the same rows of {format_names(tables)} in between. If you "
            "skip those rows, their transactions are reverted only in part. To take back at least their "
            "last changes, revert fewer transactions at a time, the newest first."
        )


def overlap_cautions(groups: Sequence[Group]) -> Iterator[str]:
    """Yield a warning if a group may combine the mistake with an intended change of another column."""
    for group, other in permutations(groups, 2):
        if group.table == other.table and group.columns and set(group.columns) < set(other.columns):
            yield (
                f"In some rows of {group.table}, {format_names(group.columns)} changed together with other "
                "columns. If only part of that was the mistake, select only its columns."
            )
            return


def _number_cautions(
    staged: Staged,
    numbers: list[str],
    references: Sequence[Reference],
    with_conflicts: Collection[int],
    child_columns: Sequence[tuple[int, str, str]],
) -> Iterator[str]:
    """Yield warnings about reverted `numbers` that the rows of another table may add up to, or have copied.

    `with_conflicts` has the OIDs of the tables in which some rows have conflicts, and `child_columns` has the
    columns of each referring table.
    """
    name, oid = staged.live.name, staged.live.table.oid
    children = {key.child.root: key.child.name for key in references if key.parent.root == oid}
    children.pop(oid, None)
    for child_oid, child in children.items():
        if child_oid in with_conflicts:
            yield (
                f"Some rows of {child} have conflicts, so any total of them in {name} may stay wrong. "
                f"Recount it after the repair. The reverted numbers are: {format_names(numbers)}."
            )
        namesakes = [column for owner, _, column in child_columns if owner == child_oid and column in numbers]
        if namesakes:
            yield (
                f"{child} refers to {name}, and also has {format_names(namesakes)}. Wrong values that were "
                "copied there after the mistake are not repaired."
            )


def _count_identical(session: Session, staged: Staged) -> int:
    ((count,),) = session.execute(f"""
        SELECT count(*) FROM {staged.planned("insert")} p
        WHERE EXISTS (SELECT FROM {staged.rows} l WHERE {same_text("l", "p", staged.names)})""")
    return int(count)
