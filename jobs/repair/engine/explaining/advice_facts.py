"""What `advice` needs to know about the columns and the rows in conflict."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from decimal import Decimal
from itertools import product

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.advice import CHANGE_TIME, COUNT
from jobs.repair.engine.model.report import HOLDS_VALUE, MAX_SAMPLES, RepairReport, Sample
from jobs.repair.engine.planning.conflicts import conflicting_rows
from jobs.repair.engine.planning.counters import changed_counters
from jobs.repair.engine.staging.sets import hashed_joins
from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import LiveColumn, Reference
from jobs.repair.engine.tables.column_names import name_pattern
from jobs.repair.engine.tables.column_types import INTEGER_BITS, is_number
from jobs.repair.engine.tables.links import read_links
from jobs.restore.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

TIME_NAME = re.compile(r".*(_at|At|_ts|[Uu]nix|[Ee]poch|[Tt]imestamp)(_?ms)?")
NEAR_SECONDS = 5 * 365 * 86400
MAX_PATHS = 100


def add_column_facts(
    session: Session,
    tables: Sequence[Staged],
    references: Sequence[Reference],
    report: RepairReport,
    *,
    can_adjust: bool,
) -> None:
    """Fill `report.change_times` and `report.counters`, in one round trip because writers may be waiting."""
    clashing = list(_clashing_columns(tables, report))
    results = run_together(session, [_range_query(staged, column) for staged, column in clashing])
    for (staged, column), result in zip(clashing, results, strict=True):
        if not _holds_time(column, result.rows[0]):
            if can_adjust and column.name in changed_counters(staged, references):
                report.counters.append(name_pattern(*staged.live.table.key, column.name))
        elif CHANGE_TIME.fullmatch(column.name):
            report.change_times.setdefault(staged.live.name, []).append(column.name)


def _clashing_columns(tables: Sequence[Staged], report: RepairReport) -> Iterator[tuple[Staged, LiveColumn]]:
    names: dict[str, set[str]] = defaultdict(set)
    for conflict in report.conflicts:
        names[conflict.table].update(conflict.columns)
    for staged in tables:
        for column in staged.stored:
            if column.name in names[staged.live.name] and column.name not in staged.adjusted:
                yield staged, column


def _range_query(staged: Staged, column: LiveColumn) -> str:
    if not is_number(column.base_type):
        return "SELECT NULL"
    name = quote_identifier(column.name)
    return f"SELECT min({name})::numeric, max({name})::numeric FROM {staged.plan}"


def _holds_time(column: LiveColumn, ends: Sequence[Decimal | None]) -> bool:
    """A number does if its name says so, or if it is about now in seconds or their fractions since 1970."""
    if not is_number(column.base_type):
        return column.base_type.startswith("timestamp") or column.base_type == "date"
    if TIME_NAME.fullmatch(column.name):
        return True
    for number, unit in product(filter(None, ends), (1, 10**3, 10**6, 10**9)):
        if abs(float(number) / unit - time.time()) < NEAR_SECONDS:
            return True
    return False


def needed_tables(session: Session, tables: Sequence[Staged], report: RepairReport) -> Iterator[str]:
    """Yield the tables with a row that cannot come back, and to which other rows of the repair refer."""
    if not report.conflicts:
        return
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


def count_warnings(session: Session, tables: Sequence[Staged]) -> Iterator[str]:
    """Warn of a parent's column such as num_issues, if issues come back and the repair leaves it as it is."""
    by_oid = {staged.live.table.oid: staged for staged in tables}
    returning = {oid: staged.live.table.key[1] for oid, staged in by_oid.items() if staged.has_inserts}
    if not returning:
        return
    words: dict[int, set[str]] = defaultdict(set)
    for child, parent in read_links(session).references:
        if child.table in returning:
            words[parent.table].update(_words(returning[child.table]))
    names = []
    for oid, table, column in catalog.column_names(session, words):
        is_repaired = oid in returning or (oid in by_oid and column in by_oid[oid].changed)
        counted = _words(column) - {"num", "count"}
        if COUNT.fullmatch(column) and counted and counted <= words[oid] and not is_repaired:
            names.append(f"{table}.{column}")
    if names:
        yield (
            f"This repair does not change {format_names(names)}, which may count the returning rows. If the "
            "application has counted them since the mistake, let it count again."
        )


def _words(name: str) -> set[str]:
    return {word.removesuffix("s") for word in name.lower().split("_")}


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
