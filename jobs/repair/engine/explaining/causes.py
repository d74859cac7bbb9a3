"""Explain conflicts by their causes: which rows only depend on others, and which live rows block them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.conventions import title_columns
from jobs.repair.engine.model.nearby import MAX_TITLES
from jobs.repair.engine.model.report import Conflict, RepairReport, readable_title
from jobs.repair.engine.model.samples import Blocker, RowVersion, Sample
from jobs.repair.engine.planning.conflicts import conflicting_rows
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Reference
from jobs.repair.engine.tables.links import Links, read_linked_tables
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_BLOCKERS = 10_000  # of one conflict, whose transactions are looked up
OF_PARENTS = (reasons.PARENT_SKIPPED, reasons.PARENT_MISSING, reasons.PARENT_REUSED)
MAY_DEPEND = (*OF_PARENTS, reasons.REFERRED_TO, reasons.TAKEN, reasons.REUSED_KEY)


def with_dependents(
    session: Session, tables: Sequence[Staged], references: Sequence[Reference], report: RepairReport
) -> RepairReport:
    """Return the report with the number of `blocked` rows in each conflict."""
    by_oid = {staged.live.table.oid: staged for staged in tables}
    by_name = {staged.live.name: staged for staged in tables}
    queries = {}
    for place, conflict in enumerate(report.conflicts):
        if conflict.template in MAY_DEPEND:
            staged = by_name[conflict.table]
            numbers = _dependent_rows(staged, conflict, [*references, *staged.named_references], by_oid)
            queries[place] = f"SELECT count(*) FROM ({' UNION '.join(numbers)}) AS dependent"
    conflicts = list(report.conflicts)
    for place, result in zip(queries, run_together(session, queries.values()), strict=True):
        conflicts[place] = replace(conflicts[place], blocked=result.rows[0][0])
    return replace(report, conflicts=conflicts)


def _dependent_rows(
    staged: Staged, conflict: Conflict, references: Sequence[Reference], by_oid: dict[int, Staged]
) -> Iterator[str]:
    """Yield queries for the numbers of a conflict's rows that would be repaired if no other had one."""
    rows = f"SELECT pgbr_n FROM {staged.plan} p WHERE pgbr_conflict = {sql.quote(conflict.reason)}"
    yield f"{rows} AND pgbr_round > 1"  # Only skipping another row leads to a further round.
    if conflict.template == reasons.PARENT_SKIPPED:
        yield rows
    for key in references:
        parent = by_oid.get(key.parent.root)
        child = by_oid.get(key.child.root)
        if parent is None or child is None:
            continue
        if child is staged and conflict.reason in [one.format(key.parent.name) for one in OF_PARENTS]:
            yield f"""{rows} AND EXISTS (SELECT FROM {parent.plan} x WHERE {key.matches("x", "p")}
                AND x.pgbr_action = 'insert' AND x.pgbr_round <= p.pgbr_round
                AND x.pgbr_conflict <> p.pgbr_conflict)"""
        if parent is staged and conflict.reason == reasons.REFERRED_TO.format(key.child.name):
            children = f"SELECT FROM {key.child.source} x WHERE {key.matches('p', 'x')}"
            is_skipped = (
                f"EXISTS (SELECT FROM {child.plan} c WHERE {child.is_row('c', 'x')} AND pgbr_round = 0)"
            )
            yield f"""{rows} AND EXISTS ({children} AND {is_skipped})
                AND NOT EXISTS ({children} AND NOT {_is_planned(child, "x")})"""


def _is_planned(staged: Staged, alias: str) -> str:
    """Return the condition that the repair is meant to update or delete a live row."""
    return f"EXISTS (SELECT FROM {staged.plan} c WHERE {staged.is_row('c', alias)} AND pgbr_action <> 'none')"


def find_blockers(
    session: Session,
    tables: Sequence[Staged],
    references: Sequence[Reference],
    links: Links,
    report: RepairReport,
) -> Iterator[Blocker]:
    """Yield the live rows that have a returning row's unique value, or that refer to a row to delete."""
    by_oid = {staged.live.table.oid: staged for staged in tables}
    by_name = {staged.live.name: staged for staged in tables}
    for conflict in report.conflicts:
        if conflict.is_blocked or conflict.template not in (reasons.TAKEN, reasons.REFERRED_TO):
            continue
        staged = by_name[conflict.table]
        oid, queries = _blocking_rows(session, staged, conflict, references)
        if not queries:
            continue
        condition = f"(r.tableoid, r.ctid) IN ({' UNION '.join(queries)})"
        if oid in by_oid:
            condition += f" AND NOT {_is_planned(by_oid[oid], 'r')}"
        if blocker := _read_blocker(session, conflict, oid, condition, links):
            yield blocker


def _blocking_rows(
    session: Session, staged: Staged, conflict: Conflict, references: Sequence[Reference]
) -> tuple[int, list[str]]:
    """Return the OID of the table whose rows cause a conflict, and queries for their positions."""
    oid = staged.live.table.oid
    if conflict.template == reasons.TAKEN:
        for index in catalog.unique_indexes(session, staged.live.table):
            if conflict.reason == reasons.TAKEN.format(index.name):
                return oid, [conflicting_rows(staged, index)]
    child = 0
    queries = []
    for key in references:
        if key.parent.root == oid and conflict.reason == reasons.REFERRED_TO.format(key.child.name):
            child = key.child.root
            queries.append(f"""SELECT x.tableoid, x.ctid FROM {staged.plan} p
                JOIN {key.parent.source} l ON {staged.is_row("p", "l")}
                JOIN {key.child.source} x ON {key.matches("l", "x")}
                WHERE p.pgbr_conflict = {sql.quote(conflict.reason)}""")
    return child, queries


def _read_blocker(
    session: Session, conflict: Conflict, oid: int, condition: str, links: Links
) -> Blocker | None:
    table = read_linked_tables(session, [oid]).get(oid)
    if not (table and table.is_readable):
        return None
    key = list(links.keys[oid].columns) if oid in links.keys else []
    titles = title_columns(tuple(table.texts))
    rows = session.execute(f"""
        SELECT {sample_values("r", key)}::bytea[], {sample_values("r", titles)}::bytea[], count(*) OVER (),
            pg_relation_filenode(r.tableoid)::bigint, r.ctid::text, r.xmin::text::bigint
        FROM {table.source} r WHERE {condition} LIMIT {MAX_BLOCKERS}""").fetchall()
    if not rows:
        return None
    samples = []
    for values, texts, *_ in rows[:MAX_TITLES]:
        title = readable_title(next(filter(None, decode_values(texts)), ""))
        samples.append(Sample(table.name, "none", key, None, decode_values(values), key, title=title))
    count = rows[0][2]
    versions = [RowVersion(*row[3:]) for row in rows] if count <= MAX_BLOCKERS else []
    return Blocker(conflict.table, conflict.reason, count, samples, versions=versions)
