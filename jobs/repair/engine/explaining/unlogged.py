"""Look for signs that the reverted transactions changed unlogged tables, whose rows are not in the WAL."""

from __future__ import annotations

from jobs.repair.engine.model.changes import Changes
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
SELECT nspname || '.' || relname, c.oid::regclass::text, c.oid::bigint,
    pg_stat_get_tuples_deleted(c.oid) > 0, c.xmin::text::bigint = ANY (%s::bigint[])
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relpersistence = 'u' AND relkind = 'r' AND {is_not_undo("relname")} ORDER BY 1
"""
# The statistics can be seconds late. If they show no update either, a missing first row was deleted.
LOST_FIRST_ROW = """
SELECT 1 WHERE pg_relation_size({oid}) > 0 AND pg_stat_get_tuples_updated({oid}) = 0
AND NOT EXISTS (SELECT FROM ONLY {table} WHERE ctid = '(0,1)')
"""
UNCHECKED = "Any rows that the mistake deleted from these unlogged tables do not come back: {}."


def add_findings(session: Session, changes: Changes, first_xid: int | None) -> None:
    """Add a risk if an unlogged table has rows that the mistake wrote, or has lost all its older rows.

    Other deletes get only a note, because the statistics do not say when they happened.
    """
    if not changes.xids:
        return
    queries = BoundedQueries(session)
    is_own = f"xmin::text::bigint IN ({number_list(changes.xids)})"
    is_older = f"age(xmin) > age('{first_xid}'::xid)"
    names = []
    unchecked = []
    tables = session.execute(UNLOGGED, [list(changes.xids)]).fetchall()
    for name, table, oid, shows_deletes, was_truncated in tables:
        has_lost_rows = shows_deletes or queries.fetch(LOST_FIRST_ROW.format(table=table, oid=oid))
        rows = f"SELECT 1 FROM ONLY {table} WHERE"
        was_emptied = was_truncated or (has_lost_rows and not queries.fetch(f"{rows} {is_older} LIMIT 1"))
        if was_emptied or queries.fetch(f"{rows} {is_own} LIMIT 1"):
            names.append(name)
        elif has_lost_rows:
            unchecked.append(name)
    if unchecked:
        changes.unchecked.append(UNCHECKED.format(format_names(unchecked)))
    if names:
        message = (
            f"The mistake may also have changed {format_names(names)}. Changes to unlogged tables are not "
            "reverted."
        )
        changes.risks.append(FoundRisk("unlogged-changes", message, names))
