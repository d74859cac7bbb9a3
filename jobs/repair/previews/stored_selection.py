"""Apply selections to changes that were read without them: those of transactions, or of a stored preview."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import chain

from jobs.repair.engine.model.changes import TEXT_SETTINGS, ChangedColumn, TableChanges
from jobs.repair.engine.model.report import KINDS
from jobs.repair.engine.planning import selecting
from jobs.repair.engine.staging import sets
from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Reference, column_list, qualified
from jobs.repair.engine.tables.column_names import find_qualified, names_in_table
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.narrowing import Narrowing, plan_narrowing
from jobs.repair.selections.row_filter import RowFilter
from jobs.repair.selections.selection import Condition, RepairSelection
from jobs.repair.selections.staged_rows import StagedRows
from jobs.repair.selections.table_patterns import match_tables
from jobs.repair.selections.unrelated_keys import refuse_unrelated_keys
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import format_names, pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

COMMIT = "pgbr_commit"


@dataclass
class StoredSelector:
    """A `selecting.Selector` that keeps the changes which meet all `selections`.

    `compared_columns` are the values of `--column` with which two states were compared.
    """

    selections: Sequence[RepairSelection]
    compared_columns: Sequence[str] = ()
    warnings: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def tables(self, session: Session, tables: Sequence[TableChanges]) -> list[TableChanges]:
        """Return the tables that match by their old or their live name."""
        live = {one.oid: one.key for one in queries.tables_by_oid(session, [table.oid for table in tables])}
        names = {*live.values(), *(table.key for table in tables)}
        place = f"these changes ({format_names(name_pattern(*key) for key in names)})"
        for selection in self.selections:
            if selection.tables:
                keys = match_tables(selection.tables, names, place)
                tables = [table for table in tables if table.key in keys or live.get(table.oid) in keys]
        return list(tables)

    def apply(self, session: Session, tables: Sequence[Staged]) -> None:
        # Every condition must see the old values before a selection of columns masks them.
        parts = [_Parts.of(selection, tables) for selection in self.selections]
        affected = [staged for staged in tables if all(part.affects(session, staged) for part in parts)]
        matches: dict[tuple[int, str], list[str]] = defaultdict(list)
        for selection in self.selections:
            for flag, conditions in (("--where", selection.where), ("--where-new", selection.where_new)):
                if conditions:
                    self._require_stored(tables, conditions, flag)
                    tested = _tested_tables(session, tables, affected, conditions)
                    for staged, numbers in self._match(session, tested, selection, conditions, flag):
                        matches[staged.index, flag].append(numbers)
        for staged in tables:
            _keep_matches(
                session, staged, matches[staged.index, "--where"], matches[staged.index, "--where-new"]
            )
        for part in parts:
            for staged in tables:
                columns = part.columns[staged.live.table]
                if part.kinds <= {"updated"}:
                    sets.mark_reloaded(session, staged, staged.names if part.kinds else columns)
                selecting.keep_parts(session, staged, part.kinds, columns, part.replaced(staged))

    def _require_stored(self, tables: Sequence[Staged], conditions: Sequence[Condition], flag: str) -> None:
        for staged in (one for one in tables if one.changes.is_compared):
            live, stored = staged.live, staged.names
            if self.compared_columns and staged.changed and flag == "--where":
                # In the other columns, the old form of an updated row has the new values.
                stored = [*live.key, *names_in_table(self.compared_columns, live.table.key, stored)]
            unstored = {column.name for column in staged.stored}.difference(stored, staged.changed)
            for text in {condition.column for condition in conditions}:
                if find_qualified(text, {live.table: unstored}):
                    raise JobFailed(
                        f"`{flag}` names {text!r}, which the preview has not stored for {live.name}. "
                        "Start another preview with this condition."
                    )

    def _match(
        self,
        session: Session,
        tables: list[Staged],
        selection: RepairSelection,
        conditions: Sequence[Condition],
        flag: str,
    ) -> list[tuple[Staged, str]]:
        """Return each table with a query for the numbers of its rows that meet one option's conditions."""
        refuse_unrelated_keys(session, selection, [staged.live for staged in tables])
        columns = _stored_columns(tables)
        narrowings = plan_narrowing(conditions, columns, catalog.references(session, columns), flag)
        compared = [_as_compared(staged) for staged in tables]
        rows, other = StagedRows(session, compared), StagedRows(session, compared)
        for staged, table in zip(tables, compared, strict=True):
            tested, untested = _states(staged) if flag == "--where" else reversed(_states(staged))
            # A view would take several slots in the server's lock table.
            other.names[table.live.table.oid] = f"({untested}) AS untested"
            session.execute(f"CREATE TEMPORARY TABLE {rows.name(table)} AS {tested}")
            session.execute(f"ANALYZE {rows.name(table)}")
        by_oid = {staged.live.table.oid: staged for staged in tables}
        for narrowing in reversed(narrowings):
            for link in chain(*narrowing.references):
                parent = by_oid[link.parent.root]
                if parent.is_set:
                    with sets.hashed_joins(session):
                        _add_parents_of_other_commits(session, parent, link, rows, flag)
                added = _add_unchanged_parents(session, parent, link, rows)
                if added and not _tests_only_key(conditions, parent):
                    self.warnings.append(
                        f"`{flag}` tests the live values of {pluralize(added, 'row')} of {parent.live.name}, "
                        "which these changes lack. If those were edited since, select them by their keys."
                    )
        session.execute("RESET lc_monetary")  # Users write money as their server does.
        narrowings = [_within_commits(narrowing) for narrowing in narrowings]
        row_filter = RowFilter(session, compared, narrowings, flag)
        if not selection.exact_values:
            self.warnings += row_filter.check_values(rows, other)
        row_filter.explain_times(self.notes, self.warnings)
        kept = row_filter.apply(rows)
        session.execute(TEXT_SETTINGS)
        return [(staged, f"SELECT pgbr_n FROM {kept.names[staged.live.table.oid]}") for staged in tables]


@dataclass(frozen=True)
class _Parts:
    """The `kinds` of change that a selection reverts whole, and the `columns` that it reverts in updates."""

    kinds: set[str]
    columns: dict[Table, list[str]]

    @classmethod
    def of(cls, selection: RepairSelection, tables: Sequence[Staged]) -> _Parts:
        parts = cls(set(selection.only or KINDS), {staged.live.table: [] for staged in tables})
        if selection.where_new:
            parts.kinds.discard("deleted")
        for text in selection.columns:
            found = find_qualified(text, _stored_columns(tables))
            if not found:
                raise JobFailed(f"`--column` names no column of these changes: {text}.")
            for table, name in found.items():
                parts.columns[table].append(name)
        return replace(parts, kinds=set(selection.only) - {"updated"}) if selection.columns else parts

    def replaced(self, staged: Staged) -> str:
        """Return a query for the selected updates that a period has found as a delete and an insert."""
        if staged.changes.is_compared and {"deleted", "inserted"} <= self.kinds:
            return f"SELECT pgbr_n FROM {staged.new} WHERE pgbr_replaces"
        return selecting.NO_ROWS

    def affects(self, session: Session, staged: Staged) -> bool:
        if has_rows(session, f"({self.replaced(staged)}) r"):
            return True
        has_column = not set(staged.changed).isdisjoint(self.columns[staged.live.table])
        return has_column or not self.kinds.isdisjoint(staged.kinds)


def _keep_matches(session: Session, staged: Staged, by_old: list[str], by_new: list[str]) -> None:
    """Keep the changes that all the queries return, which are those of `--where` and of `--where-new`."""
    if not (by_old or by_new):
        return
    numbers = " INTERSECT ".join([*by_old, *by_new])
    if staged.is_set:
        sets.doubt_unread(session, staged)
        with sets.hashed_joins(session):
            numbers += f" UNION ALL {sets.mark_ambiguous(session, staged, by_old, by_new)}"
    selecting.keep_rows(session, staged, numbers)


def _stored_columns(tables: Sequence[Staged]) -> dict[Table, list[str]]:
    return {staged.live.table: staged.names for staged in tables}


def _tested_tables(
    session: Session, tables: Sequence[Staged], affected: list[Staged], conditions: Sequence[Condition]
) -> list[Staged]:
    """Return the tables with selected changes, and the parents through which the conditions select those."""
    tested = {staged.live.table for staged in affected}
    for text in {condition.column for condition in conditions}:
        if not find_qualified(text, _stored_columns(affected)):
            tested.update(find_qualified(text, _stored_columns(tables)))
        owners = tested.intersection(find_qualified(text, _stored_columns(tables)))
        tested.update(_between(session, tables, owners, tested - owners))
    return [staged for staged in tables if staged.live.table in tested]


def _between(
    session: Session, tables: Sequence[Staged], parents: set[Table], children: set[Table]
) -> list[Table]:
    """Return those of `tables` through which foreign keys lead from `children` to `parents`."""
    by_oid = {staged.live.table.oid: staged.live.table for staged in tables}
    keys = catalog.references(session, by_oid.values())
    below, above = {table.oid for table in parents}, {table.oid for table in children}
    for _ in tables:  # No path is longer.
        for key in keys:
            if key.parent.root in below and key.child.root in by_oid:
                below.add(key.child.root)
            if key.child.root in above and key.parent.root in by_oid:
                above.add(key.parent.root)
    return [by_oid[oid] for oid in below & above]


def _as_compared(staged: Staged) -> ComparedTable:
    types = {
        one.name: ChangedColumn(one.name, one.base_type or one.type, one.number) for one in staged.stored
    }
    for name in staged.fit.lengths:  # A cast to the live type would cut the longer old values.
        types[name] = replace(types[name], type="text")
    types = {name: types[name] for name in staged.names}
    types[COMMIT] = ChangedColumn(COMMIT, "bigint")
    return ComparedTable(staged.live, [], [], types, staged.changes)


def _states(staged: Staged) -> tuple[str, str]:
    """Return queries for the old and the new rows. An inserted row has one form, which is in both."""
    select = f"SELECT pgbr_n, {column_list(staged.names)} FROM"
    inserted = f"{select} {staged.new} WHERE pgbr_n IN {selecting.numbers_of(staged, 'inserted')}"
    old = staged.with_commits(
        f"({select} {staged.plan} UNION ALL {select} {staged.old} UNION ALL {inserted})"
    )
    return old, staged.with_commits(f"({select} {staged.new})")


def _within_commits(narrowing: Narrowing) -> Narrowing:
    """Let a child match through only that form of its parent which belongs to its own transaction."""

    def with_commit(link: Reference) -> Reference:
        child = replace(link.child, columns=[*link.child.columns, COMMIT])
        parent = replace(link.parent, columns=[*link.parent.columns, COMMIT])
        return Reference(link.name, [*link.operators, "="], [*link.collations, ""], child, parent)

    return replace(narrowing, references=[list(map(with_commit, links)) for links in narrowing.references])


def _add_parents_of_other_commits(
    session: Session, parent: Staged, link: Reference, rows: StagedRows, flag: str
) -> None:
    """Add to `rows` the parents that another transaction of the set changed than their children."""
    old, new = _states(parent)
    # A transaction that left the parents' table alone could not be selected like this by itself. Its
    # children are tested with the parent's first old form, or its last new one.
    is_separate = f"c.{COMMIT} NOT IN (SELECT DISTINCT {COMMIT} FROM {parent.commits})"
    forms, order = (old, f"l.{COMMIT}") if flag == "--where" else (new, f"l.{COMMIT} DESC")
    _add_parents(session, link, rows, forms, parent.names, is_separate, order)
    # Otherwise, its revert would find the parent as the revert of the next transaction has left it.
    _add_parents(session, link, rows, old, parent.names, f"l.{COMMIT} > c.{COMMIT}", f"l.{COMMIT}")


def _add_unchanged_parents(session: Session, parent: Staged, link: Reference, rows: StagedRows) -> int:
    """Add to `rows` the live parents that the changes lack, for a condition to test. Return how many."""
    live = parent.live
    fitting = set(parent.names).difference(parent.fit.unfit)
    names = [column.name for column in live.columns if column.name in fitting]
    with catalog.seeing_all_rows(session, [live.table]):
        return _add_parents(session, link, rows, live.source, names)


def _add_parents(
    session: Session,
    link: Reference,
    rows: StagedRows,
    source: str,
    names: list[str],
    condition: str = "true",
    order: str = "1",
) -> int:
    """Give each child c that has no parent in its commit the first row l of `source` that meets `condition`.

    Return the number of parents that were added.
    """
    parents = rows.names[link.parent.root]
    children = rows.names[link.child.root]
    has_parent = f"SELECT FROM {parents} r WHERE r.{COMMIT} = c.{COMMIT} AND {link.matches('r', 'c')}"
    each = ", ".join(qualified("c", [COMMIT, *link.child.columns]))
    orphans = f"SELECT DISTINCT {each} FROM {children} c WHERE NOT EXISTS ({has_parent})"
    ((added,),) = session.execute(f"""
        WITH added AS (
            INSERT INTO {parents} ({COMMIT}, {column_list(names)})
            SELECT DISTINCT ON ({each}) c.{COMMIT}, {", ".join(qualified("l", names))}
            FROM ({orphans}) c JOIN {source} l ON {link.matches("l", "c")} AND {condition}
            ORDER BY {each}, {order} RETURNING {column_list(link.parent.columns)}
        )
        SELECT count(*) FROM (SELECT DISTINCT * FROM added) AS parents;
        ANALYZE {parents}""")
    return int(added)


def _tests_only_key(conditions: Sequence[Condition], staged: Staged) -> bool:
    texts = [condition.column for condition in conditions]
    return set(names_in_table(texts, staged.live.table.key, staged.names)) <= set(staged.live.key)
