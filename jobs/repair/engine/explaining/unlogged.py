"""Look for signs that the reverted transactions changed unlogged tables, whose rows are not in the WAL."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from jobs.repair.engine.staging.staged import number_list
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.util.text import format_names

# ruff: noqa: S608  names are quoted, and the only values are numbers

# A deleted row leaves no readable trace, so only the statistics can rule a delete out. TRUNCATE rewrites the
# table's row in pg_class.
UNLOGGED = f"""
SELECT nspname || '.' || relname, c.oid::regclass::text,
    pg_stat_get_tuples_deleted(c.oid) > 0 OR c.xmin::text::bigint = ANY (%s::bigint[])
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relpersistence = 'u' AND relkind = 'r' AND {is_not_undo("relname")} ORDER BY 1
"""


def risks(session: Session, xids: Collection[int]) -> Iterator[FoundRisk]:
    """Yield a risk if an unlogged table has rows that `xids` wrote, or has lost rows."""
    if not xids:
        return
    queries = BoundedQueries(session)
    is_own = f"xmin::text::bigint IN ({number_list(xids)})"
    names = []
    for name, table, has_lost_rows in session.execute(UNLOGGED, [list(xids)]).fetchall():
        if has_lost_rows or queries.fetch(f"SELECT 1 FROM ONLY {table} WHERE {is_own} LIMIT 1"):
            names.append(name)
    if names:
        message = (
            f"The mistake may also have changed {format_names(names)}. Changes to unlogged tables are not "
            "reverted."
        )
        yield FoundRisk("unlogged-changes", message, names)
