"""The values of the columns that were added after a mistake, for which its changes have none.

PostgreSQL evaluates the defaults, and also decides which of them can be evaluated in advance.
"""

from __future__ import annotations

from contextlib import suppress

from psycopg import DataError, InternalError, ProgrammingError

from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables.catalog import LiveColumn, stored_defaults
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

# A default can also fail here because it needs a setting, or a schema that the role may not name.
PROBE_ERRORS = (ProgrammingError, DataError, InternalError)


def find_first_values(session: Session, staged: Staged) -> None:
    """Set `staged.first_values`, which show whether a row to delete was edited in a later column."""
    if not (staged.has_deletes and staged.later_columns):
        return
    for column in staged.later_columns:
        if values := first_values(session, staged, column):
            staged.first_values[column.name] = values


def first_values(session: Session, staged: Staged, column: LiveColumn) -> list[str]:
    """Return SQL for the values that ADD COLUMN has given the rows, or none if they are unknown."""
    oids = [table.oid for table in queries.with_partitions(session, [staged.live.table])]
    stored, was_rewritten = stored_defaults(session, oids, column.name)
    if stored:
        return stored
    if not column.has_default:
        return ["NULL"]
    if not (column.default and _is_immutable(session, column)):
        return []
    default = f"({column.default})::{column.base_type}"
    # Without a rewrite, the column was added without its default.
    return [default] if was_rewritten else [default, "NULL"]


def fill_defaults(session: Session, staged: Staged) -> None:
    """Give the rows to insert the defaults that they will get, so that constraints can be checked.

    A volatile default may have an effect, as nextval() does, so its column is one of the `unknown_columns`.
    """
    if not staged.has_inserts:
        return
    assignments = []
    for column in staged.stored:
        if column.name in staged.names or not column.has_default:
            continue
        if column.default and _is_stable(session, column):
            assignments.append(f"{quote_identifier(column.name)} = {column.default}")
        else:
            staged.unknown_columns.add(column.name)
    for column in staged.columns:
        if column.is_generated_from(staged.unknown_columns):
            staged.unknown_columns.add(column.name)
    if assignments:
        session.execute(f"""
            UPDATE {staged.plan.table} p SET {", ".join(assignments)} WHERE {staged.plan.owns("p")};
            ANALYZE {staged.plan.table}""")


def _is_stable(session: Session, column: LiveColumn) -> bool:
    """Return whether a default gives all rows of a statement one value, which ADD COLUMN then stores."""
    with suppress(*PROBE_ERRORS), session.transaction(force_rollback=True):
        session.execute(f"""
            CREATE TEMPORARY TABLE pgbr_probe ();
            ALTER TABLE pg_temp.pgbr_probe ADD value {column.base_type} DEFAULT {column.default}""")
        return has_rows(
            session, "pg_attribute WHERE attrelid = 'pg_temp.pgbr_probe'::regclass AND atthasmissing"
        )
    return False


def _is_immutable(session: Session, column: LiveColumn) -> bool:
    """Return whether a default always gives the same value, as a generated column must."""
    definition = f"{column.base_type}{column.collate} GENERATED ALWAYS AS ({column.default}) STORED"
    with suppress(*PROBE_ERRORS), session.transaction(force_rollback=True):
        session.execute(f"CREATE TEMPORARY TABLE pgbr_probe (value {definition})")
        return True
    return False
