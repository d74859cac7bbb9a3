"""What `advice` needs to know about the columns and the rows in conflict."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from jobs.repair.engine.explaining.row_ids import without_row_ids
from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.report import HOLDS_VALUE, MAX_SAMPLES, RepairReport
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.planning.conflicts import conflicting_rows
from jobs.repair.engine.planning.counters import possible_totals
from jobs.repair.engine.staging.sets import hashed_joins
from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Reference
from jobs.repair.engine.tables.column_types import INTEGER_BITS
from jobs.repair.engine.tables.links import read_links
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_PATHS = 100


def add_column_facts(
    tables: Sequence[Staged], references: Sequence[Reference], report: RepairReport, *, can_adjust: bool
) -> None:
    """Fill `report.change_times`, `report.partly_mergeable` and `report.counters`."""
    for staged, name in _clashing_columns(tables, report):
        if name in staged.merges.partly:
            report.partly_mergeable.setdefault(staged.live.name, []).append(name)
        if name in staged.times and name in staged.bookkeeping:
            report.change_times.setdefault(staged.live.name, []).append(name)
        elif can_adjust and name in possible_totals(staged, references):
            report.counters.append(name_pattern(*staged.live.table.key, name))


def _clashing_columns(tables: Sequence[Staged], report: RepairReport) -> Iterator[tuple[Staged, str]]:
    names: dict[str, set[str]] = defaultdict(set)
    for conflict in report.conflicts:
        names[conflict.table].update(conflict.columns)
    for staged in tables:
        for column in staged.stored:
            if column.name in names[staged.live.name] and column.name not in staged.adjusted:
                yield staged, column.name


def for_deciding(session: Session, tables: Sequence[Staged], report: RepairReport) -> RepairReport:
    """Return the report with the facts that only a user who must decide about its conflicts needs."""
    if not report.conflicts:
        return report
    needed = list(_needed_tables(session, tables, report))
    return replace(report, needed=needed, counters=without_row_ids(session, tables, report.counters))


def _needed_tables(session: Session, tables: Sequence[Staged], report: RepairReport) -> Iterator[str]:
    """Yield the tables with a row that cannot come back, and to which other rows of the repair refer."""
    by_oid = {staged.live.table.oid: staged for staged in tables}
    references = read_links(session).references
    for staged, counts in zip(tables, report.tables, strict=True):
        if not counts.conflicts:
            continue
        pairs = list(_pairs_by_path(staged))
        for child, parent in references:
            if parent.table == staged.live.table.oid and child.table in by_oid:
                values = f"{catalog.as_text('c', child.columns)} = {catalog.as_text('p', parent.columns)}"
                pairs.append(f"""{staged.plan} p JOIN {by_oid[child.table].plan} c ON {values}
                    WHERE p.pgbr_conflict IS NOT NULL AND p.pgbr_action = 'insert'
                    AND c.pgbr_action IN ('insert', 'update')""")
        if any(has_rows(session, rows) for rows in pairs):
            yield staged.live.name


def _pairs_by_path(staged: Staged) -> Iterator[str]:
    """Yield the joins of skipped rows with those whose path starts with theirs, as in a tree of pages."""
    skipped = f"""(SELECT * FROM {staged.plan} WHERE pgbr_conflict IS NOT NULL AND pgbr_columns IS NULL
        AND pgbr_action <> 'delete' LIMIT {MAX_PATHS})"""
    for column in staged.stored:
        if "path" in column.name.lower() or column.base_type.endswith("ltree"):
            path = f'{quote_identifier(column.name)}::text COLLATE "C"'
            yield f"""{skipped} p JOIN {staged.plan} c ON starts_with(c.{path}, p.{path})
                WHERE p.{path} NOT IN ('', c.{path}) AND c.pgbr_action IN ('insert', 'update')"""


def dependent_tables(session: Session, tables: Sequence[Staged], report: RepairReport) -> Iterator[str]:
    """Yield the tables in which skipping deletes rows that may belong to an inserted row with a conflict.

    Any row of another table may, because nothing shows a reference such as MediaWiki's "tt:42".
    """
    counted = list(zip(tables, report.tables, strict=True))
    deleting = [staged for staged, counts in counted if counts.deleted]
    if not (deleting and report.conflicts):
        return
    with hashed_joins(session):
        results = run_together(session, [f"SELECT EXISTS {_kept_inserts(staged)}" for staged in tables])
        keeping = [staged for staged, result in zip(tables, results, strict=True) if result.rows[0][0]]
        if len(keeping) == 1 and keeping[0] in deleting:
            pairs = _pairs_in_table(session, keeping[0])
            if not any(has_rows(session, rows) for rows in pairs):
                deleting.remove(keeping[0])
    if keeping:
        yield from (staged.live.name for staged in deleting)


def column_of_conflicts(tables: Sequence[Staged], report: RepairReport) -> str:
    """Return TABLE.COLUMN for an example of `--where` that selects rows with conflicts."""
    staged = next(one for one, counts in zip(tables, report.tables, strict=True) if counts.conflicts)
    return name_pattern(staged.live.table.name, (staged.live.key or staged.names)[0])


def _kept_inserts(staged: Staged) -> str:
    """Return a subquery for the inserted rows with conflicts. A set may show such a row as an update."""
    return f"""(SELECT p.* FROM {staged.plan} p JOIN {staged.new} n USING (pgbr_n)
        WHERE p.pgbr_conflict IS NOT NULL AND (p.pgbr_action = 'delete' OR n.pgbr_replaces))"""


def _pairs_in_table(session: Session, staged: Staged) -> Iterator[str]:
    """Yield the joins of kept rows with the deleted ones that hold their key, as a reply does its post's."""
    oid = staged.live.table.oid
    key = staged.live.key
    pairs: list[tuple[Sequence[str], Sequence[str]]] = []
    explained = set(key)
    for child, parent in read_links(session).references:
        if child.table == oid:
            explained.update(child.columns)
        if child.table == parent.table == oid:
            pairs.append((child.columns, parent.columns))
    types = {}
    for column in staged.columns:
        types[column.name] = "integer" if column.base_type in INTEGER_BITS else column.base_type
    for name in types.keys() - explained:
        if len(key) == 1 and types[name] == types[key[0]]:
            pairs.append(([name], key))
    for child_columns, parent_columns in pairs:
        yield f"""{_kept_inserts(staged)} p JOIN {staged.planned("delete")} c
            ON {catalog.as_text("c", child_columns)} = {catalog.as_text("p", parent_columns)}"""


def conflicting_samples(session: Session, staged: Staged, report: RepairReport) -> Iterator[Sample]:
    """Yield the live rows that have a unique value of a returning one. Its sample shows a taken key."""
    live = staged.live
    taken = {
        one.reason for one in report.conflicts if one.table == live.name and one.template == reasons.TAKEN
    }
    for index in catalog.unique_indexes(session, live.table) if taken else ():
        if reasons.TAKEN.format(index.name) not in taken or index == live.identity:
            continue
        query = f"""SELECT {sample_values("r", staged.names)} FROM {staged.rows} r
            WHERE (pgbr_leaf, pgbr_tid) IN ({conflicting_rows(staged, index)} LIMIT {MAX_SAMPLES})"""
        for (values,) in session.execute(query):
            reason = HOLDS_VALUE.format(index.name)
            yield Sample(live.name, "none", staged.names, None, decode_values(values), live.key, [], reason)
