"""The values of the columns that were added after a mistake, for which its changes have none.

PostgreSQL evaluates the defaults, and also decides which of them can be evaluated in advance.
"""

from __future__ import annotations

from psycopg import errors

from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import LiveColumn
from jobs.restore.tables import queries
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

# ADD COLUMN stores the value of the existing rows with each partition, until that is rewritten.
STORED_VALUES = """
SELECT array_agg(DISTINCT quote_literal(array_to_string(attmissingval, ''))) FILTER (WHERE atthasmissing),
    bool_or(relfilenode NOT IN (0, c.oid))
FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE attrelid = ANY (%s::oid[]) AND attname = %s
"""


def find_first_values(session: Session, staged: Staged) -> None:
    """Set `staged.first_values`, which show whether a row to delete was edited in a later column."""
    if not (staged.has_deletes and staged.later_columns):
        return
    oids = [table.oid for table in queries.with_partitions(session, [staged.live.table])]
    for column in staged.later_columns:
        ((stored, was_rewritten),) = session.execute(STORED_VALUES, [oids, column.name])
        if stored:
            staged.first_values[column.name] = stored
        elif not column.has_default:
            staged.first_values[column.name] = ["NULL"]
        elif column.default and _is_immutable(session, column):
            staged.first_values[column.name] = [f"({column.default})::{column.base_type}"]
            if not was_rewritten:  # The column was added without its default.
                staged.first_values[column.name].append("NULL")


def _is_immutable(session: Session, column: LiveColumn) -> bool:
    """Return whether a default always gives the same value, as a generated column must."""
    definition = f"{column.base_type}{column.collate} GENERATED ALWAYS AS ({column.default}) STORED"
    try:
        with session.transaction(force_rollback=True):
            session.execute(f"CREATE TEMPORARY TABLE pgbr_probe (value {definition})")
    except errors.InvalidObjectDefinition:
        return False
    return True
