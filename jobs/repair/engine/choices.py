"""Stage a repair's changes as far as the user's choices include them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from jobs.repair.engine.explaining import outline
from jobs.repair.engine.explaining.listed_rows import RowLister
from jobs.repair.engine.keys import reissued_keys, reused_keys
from jobs.repair.engine.model.changes import Changes, TableChanges, rows_file
from jobs.repair.engine.model.conventions import MIGRATION_TABLES
from jobs.repair.engine.model.report import CommonValue, Group
from jobs.repair.engine.model.row_list import RowList
from jobs.repair.engine.planning import audit_rows, column_roles, counters, groups, remaining_inserts, trees
from jobs.repair.engine.planning.combining import combine_changes
from jobs.repair.engine.planning.leaving_out import LeftOut
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.planning.selecting import keep_nothing
from jobs.repair.engine.staging import wide_tables
from jobs.repair.engine.staging.fit import Hints, hints_by_table
from jobs.repair.engine.staging.fit_check import require_fit
from jobs.repair.engine.staging.loading import Source, file_loader, stage
from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.column_names import find_in_table, find_qualified, names_in_table
from jobs.repair.engine.tables.key_columns import named_references
from jobs.repair.engine.tables.links import Links, read_links
from jobs.risks.found import FoundRisk
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from pgbr.invocation import command
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import NamePattern
from pgbr.util.text import format_names


@dataclass
class Chosen:
    """The staged tables, and what was learned before some of their changes were left out.

    `kept_records` are the tables whose records of migrations stay, because their definitions do. A preview
    of several rows has a `row_list`. `warnings` and `risks` are about the rows that the user has left out.
    `audit_rows` is as in a report.
    """

    links: Links
    tables: list[Staged] = field(default_factory=list)
    groups: list[Group] = field(default_factory=list)
    parts: list[Group] = field(default_factory=list)
    common_values: list[CommonValue] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    kept_records: list[str] = field(default_factory=list)
    audit_rows: dict[str, int] = field(default_factory=dict)
    row_list: RowList | None = None
    warnings: list[str] = field(default_factory=list)
    risks: list[FoundRisk] = field(default_factory=list)


class _Role(NamedTuple):
    """The reasons to stage a table. A selection `may_hide_rows` that show a counter to be corrected."""

    is_selected: bool
    was_emptied: bool
    may_hide_rows: bool


def stage_chosen(session: Session, changes: Changes, policy: Policy, *, is_preview: bool) -> Chosen:
    """Stage the changes, and apply the selections and then the policy's IDs. Raises `JobFailed`."""
    chosen = Chosen(read_links(session))
    try:
        selected = _stage_tables(session, changes, policy, chosen)
        _require_named_columns(changes, selected, policy)
        column_roles.find_roles(session, chosen.tables, chosen.links)
        for staged in chosen.tables:
            mark_kept(staged, policy)
        _mark_adjusted(chosen.tables, policy.adjust_columns)
        _find_audit_rows(session, selected, policy, chosen)
        left = LeftOut(session, changes, chosen.tables, policy.leave_out)
        if is_preview or policy.groups or left.parts:  # First, so that no selection changes a group's ID.
            chosen.groups = _find_groups(session, chosen.tables, policy.groups)
        wanted = _wanted_groups(selected, policy, left)
        if policy.selector:
            policy.selector.apply(session, selected)
    except InvalidFlags as error:
        raise JobFailed(str(error)) from error
    lister = None
    if is_preview:
        outline.borrow_titles(session, chosen.tables, chosen.links)
        if sum(group.rows for group in chosen.groups) > 1:
            lister = RowLister(session, left.table_ids, policy.transactions)
    if left.commits:
        if lister:  # They stay in the list, so that they can be put back.
            lister.add(selected, left.is_of_transactions)
        for staged in selected:
            left.leave_transactions(staged)
    for staged in selected:
        if is_preview:
            parts = groups.find_parts(session, staged)
            chosen.parts += parts
            chosen.common_values += groups.common_part_values(session, staged, parts)
        if wanted is not None:
            groups.keep_groups(session, staged, wanted)
    if lister:
        lister.add(selected)
    _settle_rows(session, chosen.tables, policy, left)
    for staged in chosen.tables:  # An empty table would hide from the application that its rows are missing.
        is_left_out = staged.is_cut or staged not in selected
        staged.is_unwanted = staged.is_created and is_left_out and not staged.has_inserts
    chosen.left_out += [staged.live.name for staged in selected if staged.is_cut]
    chosen.warnings = left.warnings
    chosen.risks = left.risks
    if lister:
        chosen.row_list = _row_list(lister, left, _are_separable(session, selected, changes, policy, left))
    return chosen


def _wanted_groups(tables: Sequence[Staged], policy: Policy, left: LeftOut) -> set[str] | None:
    """Return the IDs of the only groups and parts to revert, or None for all."""
    if not (policy.groups or left.parts):
        return None
    return (set(policy.groups) or set().union(*map(groups.part_ids, tables))) - left.parts


def _settle_rows(session: Session, tables: Sequence[Staged], policy: Policy, left: LeftOut) -> None:
    """Leave one change for each row that is to be reverted."""
    for staged in tables:
        require_fit(session, staged)
        staged.selected_columns = staged.changed
        if staged.is_set:
            combine_changes(session, staged)
    left.leave_rows()
    for staged in tables:
        refuse_second_time(staged, policy)
        remaining_inserts.find_similar(session, staged)


def _row_list(lister: RowLister, left: LeftOut, separable: bool) -> RowList:
    rows = []
    for row in lister.rows:
        is_left_out = row.id in left.row_ids or row.transaction in left.transactions
        rows.append(replace(row, is_left_out=True) if is_left_out else row)
    return RowList(rows, lister.unlisted, separable)


def _are_separable(
    session: Session, tables: Sequence[Staged], changes: Changes, policy: Policy, left: LeftOut
) -> bool:
    """Return whether each transaction's changes are known. Nothing records whose a subtransaction is."""
    if not changes.is_set or len(changes.xids) > len(policy.transactions) - len(left.commits):
        return False
    return not any(has_rows(session, f"{one.commits} WHERE pgbr_origin = 'unread'") for one in tables)


def _stage_tables(session: Session, changes: Changes, policy: Policy, chosen: Chosen) -> list[Staged]:
    """Add tables to `chosen`, and return those that are selected.

    Other tables are staged only to be looked at. The old children of an emptied table must not attach to its
    new rows, and a child that is already back shows that a counter may have been corrected.
    """
    kept = _kept_tables(changes.tables, policy.keep_tables)
    for table in changes.tables:
        if changes.has_ddl and table not in kept and _is_unnamed_migration_table(table, policy):
            kept.append(table)
            chosen.kept_records.append(qualified_name(table.key))
    named = policy.selector.tables(session, changes.tables) if policy.selector else changes.tables
    common = Hints(
        named_tables=policy.named_tables, is_set=changes.is_set, discard_edits=policy.discard_edits
    )
    hints = hints_by_table(changes, policy.map_columns, common)
    conditions = {} if policy.trust_keys else reissued_keys.load_conditions(session, changes)
    reissued = {keys.oid for keys in changes.reissued}
    is_narrowed = bool(policy.selector or policy.groups or policy.leave_out)
    sources = []
    roles = []
    spare = {}
    for index, table in enumerate(changes.tables):
        if table not in named:
            chosen.left_out.append(qualified_name(table.key))
        role = _Role(
            is_selected=table in named and table not in kept,
            was_emptied=reused_keys.was_emptied(session, table, changes.emptied),
            may_hide_rows=bool(policy.adjust_columns) and is_narrowed and table not in kept,
        )
        if role.is_selected or (any(role) and _has_references(session, table)):
            spare[index] = wide_tables.spare_places(session, changes, index)
            sources.append(Source(index, wide_tables.without_places(table, spare[index]), hints[index]))
            roles.append(role)
    load = file_loader(session, changes, spare)
    chosen.tables = stage(session, sources, load)
    selected = []
    for staged, role in zip(chosen.tables, roles, strict=True):
        staged.has_doubted_keys = role.was_emptied or staged.live.table.oid in reissued
        staged.reused_key_conditions = conditions
        if role.was_emptied and not policy.trust_keys:
            reused_keys.remember_old_rows(session, staged, load)
        if role.may_hide_rows:
            counters.remember_rows(session, staged)
        if rows_file(changes.folder, staged.index, "staying").exists():
            remaining_inserts.load(session, staged, load)
        if role.is_selected:
            selected.append(staged)
        else:
            keep_nothing(session, staged)
    _add_named_references(session, chosen.tables, list(conditions))
    return selected


def _is_unnamed_migration_table(table: TableChanges, policy: Policy) -> bool:
    return table.key[1] in MIGRATION_TABLES and not _is_named(table, policy)


def _is_named(table: TableChanges, policy: Policy) -> bool:
    return any(NamePattern(text, 1).matches(*table.key) for text in policy.named_tables)


def _find_audit_rows(session: Session, selected: Sequence[Staged], policy: Policy, chosen: Chosen) -> None:
    """Count the audit rows, and leave them out if the policy says so. Naming their table reverts them."""
    for staged in selected:
        if _is_named(staged.changes, policy):
            continue
        if rows := audit_rows.count_audit_rows(session, staged, selected, chosen.links):
            chosen.audit_rows[staged.live.name] = rows
            if policy.keep_audit_rows:
                audit_rows.keep_audit_rows(session, staged)


def _add_named_references(session: Session, tables: Sequence[Staged], reissued: list[int]) -> None:
    """A column such as user_id must not pass to another user, even without a foreign key."""
    emptied = [staged.live.table.oid for staged in tables if staged.distrusts_keys]
    for key in named_references(session, [], reissued + emptied):
        for staged in tables:
            if staged.live.table.oid in (key.child.root, key.parent.root):
                staged.named_references.append(key)


def _has_references(session: Session, table: TableChanges) -> bool:
    live = queries.tables_by_oid(session, [table.oid]) or queries.find_tables(session, [table.key])
    return bool(catalog.references(session, live) or named_references(session, [], [one.oid for one in live]))


def _find_groups(session: Session, tables: Sequence[Staged], wanted: Sequence[str]) -> list[Group]:
    found, unknown = [], set(wanted)
    for staged in tables:
        found += groups.find_groups(session, staged)
        unknown -= {*staged.group_ids.values(), *groups.column_parts(staged)}
    if unknown:
        raise JobFailed(
            f"`--group` names no group of this repair, or one in a table to keep: {format_names(unknown)}."
        )
    return found


def _kept_tables(tables: Sequence[TableChanges], texts: Sequence[str]) -> list[TableChanges]:
    kept = []
    for text in texts:
        pattern = NamePattern(text, 1)
        matching = [table for table in tables if pattern.matches(*table.key)]
        if not matching:
            raise JobFailed(f"`--keep-table` matches no table of this repair: {text}.")
        kept += matching
    return kept


def _require_named_columns(changes: Changes, tables: Sequence[Staged], policy: Policy) -> None:
    known = {column.name for table in changes.tables for column in table.columns}
    for staged in tables:  # These have the live names.
        known.update(staged.names)
    if unknown := _unmatched(set(policy.keep_columns) - known, changes, tables):
        raise JobFailed(f"`--keep-column` names no column of this repair: {format_names(unknown)}.")
    for staged in tables:
        known.update(column.name for column in staged.later_columns)
    if unknown := set(policy.discard_edits) - known:
        raise JobFailed(f"`--discard-edit` names no column of this repair: {format_names(unknown)}.")


def _unmatched(texts: set[str], changes: Changes, tables: Sequence[Staged]) -> set[str]:
    """Return the texts that are TABLE.COLUMN for no table, whether or not that is selected."""
    columns = [(staged.live.table.key, staged.names) for staged in tables]
    for table in changes.tables:
        columns.append((table.key, [column.name for column in table.columns]))
    for key, names in columns:
        texts = {text for text in texts if not find_in_table(text, key, names)}
    return texts


def mark_kept(staged: Staged, policy: Policy) -> None:
    """Record which later values the policy keeps or merges. Raises `InvalidFlags`."""
    staged.can_merge = policy.merge_values and (policy.trust_keys or not staged.has_doubted_keys)
    staged.kept += names_in_table(policy.keep_columns, staged.live.table.key, staged.names)
    if policy.keep_bookkeeping:
        staged.kept += staged.bookkeeping
    staged.may_overlap = policy.allow_overlaps
    if policy.allow_overlaps and (tree := trees.moved_tree(staged)):
        staged.kept += [tree.left, tree.right]


def _mark_adjusted(tables: Sequence[Staged], texts: Sequence[str]) -> None:
    by_table = {staged.live.table: staged for staged in tables}
    numbers = {staged.live.table: staged.numbers for staged in tables if staged.live.key}
    for text in texts:
        found = find_qualified(text, numbers)
        if not found:
            raise JobFailed(
                f"`--adjust-column` names no numeric column of this repair: {text}. Its table needs a key, "
                "which the column must not be part of."
            )
        for table, name in found.items():
            by_table[table].adjusted.append(name)


def refuse_second_time(staged: Staged, policy: Policy) -> None:
    """Refuse the changes whose repetition would not show as a conflict."""
    job_id = policy.repaired_before.get(staged.live.name) or policy.repaired_before.get("")
    if job_id is None:
        return
    if not staged.live.key and staged.kinds:
        danger = "it has no key, so its rows could be duplicated or lost"
    elif counters := set(staged.adjusted).intersection(staged.changed):
        danger = f"{format_names(counters)} could be adjusted twice"
    else:
        return
    alternative = "" if staged.fit.hints.is_undo else ", or leave the table out"
    raise JobFailed(
        f"Job {job_id} has repaired or restored {staged.live.name} for some of the same time, and {danger}. "
        f"First take that job back with `{command('undo')}`{alternative}."
    )
