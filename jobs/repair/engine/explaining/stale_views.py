"""Find the materialized views that were refreshed after the mistake, and so keep it after the repair."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.risks.found import FoundRisk
from jobs.target.tables.batches import fetch_each
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names

# ruff: noqa: S608  names are quoted, and the only values are numbers

# The views that read a table, directly or through other views. NULL stands for any of its columns. Each
# OFFSET forces an index lookup, where a join would read a whole catalog for every table.
VIEWS = """
WITH RECURSIVE readers (oid, columns) AS (
    SELECT relid::oid, %(columns)s::text[] FROM (
        SELECT %(oid)s::oid UNION SELECT relid FROM pg_partition_tree(%(oid)s::oid)) AS tree (relid)
    UNION SELECT ev_class, NULL FROM readers r, LATERAL (
        SELECT ev_class FROM pg_depend
        JOIN pg_rewrite w ON classid = 'pg_rewrite'::regclass AND w.oid = objid AND ev_type = '1'
        LEFT JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid
        WHERE refclassid = 'pg_class'::regclass AND refobjid = r.oid
        AND COALESCE(attname = ANY (r.columns) OR attgenerated <> '', true) OFFSET 0) AS rules
)
SELECT nspname || '.' || relname, c.oid::regclass::text, age(c.xmin), pg_stat_get_tuples_deleted(c.oid) > 0
FROM readers, LATERAL (
    SELECT c.oid, c.xmin, nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid = readers.oid AND relkind = 'm' AND relispopulated OFFSET 0) AS c
"""


def risks(
    session: Session, tables: Sequence[Staged], report: RepairReport, first_xid: int | None
) -> Iterator[FoundRisk]:
    """Yield a risk for the views that read what the finished plans change, if they are newer than that."""
    queries = BoundedQueries(session)
    changes = []
    for staged, counts in zip(tables, report.tables, strict=True):
        columns = None if counts.inserted or counts.deleted else list(staged.changed)
        changes.append({"oid": staged.live.table.oid, "columns": columns})
    stale = set()
    for staged, counts, views in zip(tables, report.tables, fetch_each(session, VIEWS, changes), strict=True):
        mistake_age = _mistake_age(session, staged, first_xid) if views and counts.has_changes else None
        for name, view, age, has_lost_rows in views:
            if mistake_age is None or age >= mistake_age:
                continue
            # Every refresh rewrites the view's row in pg_class, but so does a GRANT, which leaves its rows.
            is_untouched = queries.fetch(f"SELECT min(age(xmin)) >= {mistake_age} FROM {view}") == [(True,)]
            if has_lost_rows or not is_untouched:
                stale.add(name)
    if stale:
        message = f"These materialized views were refreshed after the mistake: {format_names(stale)}."
        yield FoundRisk("stale-views", message, sorted(stale))


def _mistake_age(session: Session, staged: Staged, first_xid: int | None) -> int | None:
    """Return the age of the first reverted transaction, or else of the oldest wrong row, if there is one."""
    query = f"SELECT age('{first_xid}'::xid)"
    if first_xid is None:
        query = f"""SELECT max(age(l.xmin)) FROM {staged.live.source} l
            JOIN {staged.planned("update", "delete")} p ON {staged.is_row("p", "l")}"""
    ((age,),) = session.execute(query)
    return None if age is None else int(age)
