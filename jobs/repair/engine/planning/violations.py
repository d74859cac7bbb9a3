"""Find the planned rows that PostgreSQL would refuse whatever other rows there are.

Such a row violates a CHECK or NOT NULL constraint, or makes an expression raise an error, as
`daterange(a, b)` does if b is before a. That expression may belong to an index or a generated column too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from psycopg import DataError, IntegrityError, sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import Check, LiveColumn, UniqueIndex
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

IS_PENDING = "pgbr_conflict IS NULL AND pgbr_action IN ('insert', 'update')"
# The errors that a row's values can cause, by their names in psycopg and in PL/pgSQL. A function's plain
# RAISE is not among them, because it may as well be about the session.
ROW_ERRORS = (DataError, IntegrityError)
ROW_CONDITIONS = "data_exception OR integrity_constraint_violation"


def final_rows(staged: Staged, condition: str) -> str:
    """Return a subquery for rows of the plan, in which the updates have their new generated values."""
    regenerated = staged.regenerated
    if not regenerated:
        return staged.plan.where(condition)
    columns = ["pgbr_n", "pgbr_action", "pgbr_leaf", "pgbr_tid"]
    for column in staged.columns:
        name = quote_identifier(column.name)
        if column in regenerated:
            value = f"CASE WHEN pgbr_action = 'update' THEN {_generated_value(column)} ELSE {name} END"
            columns.append(f"{value}{column.collate} AS {name}")
        else:
            columns.append(name)
    return f"(SELECT {', '.join(columns)} FROM {staged.plan.where(condition)} AS planned)"


def generate_for_inserts(session: Session, staged: Staged) -> None:
    """Give the rows to insert their generated values. The plan must not have other rows yet."""
    columns = [column for column in staged.unlinked if column.name not in staged.unknown_columns]
    if not (staged.has_inserts and columns):
        return
    values = [f"{quote_identifier(column.name)} = {_generated_value(column)}" for column in columns]
    statement = f"""UPDATE {staged.plan.table} p SET {", ".join(values)}
        WHERE {staged.plan.owns("p")} AND pgbr_conflict IS NULL; ANALYZE {staged.plan.table}"""
    checks = [(staged, generation_check(column, "insert")) for column in columns]
    without_failing_rows(session, partial(session.execute, statement), checks)


def generation_check(column: LiveColumn, action: str) -> Check:
    """Return a check that only computes a generated column, and so fails only with an error."""
    can_be_computed = f"num_nulls({_generated_value(column)}) >= 0"
    return Check(f"{column.name} GENERATED", can_be_computed, f"pgbr_action = '{action}'", [column.name])


def index_check(index: UniqueIndex) -> Check:
    """Return a check that only computes a row's values in an index, and so fails only with an error."""
    return Check(index.name, f"num_nulls({', '.join(index.expressions)}) >= 0", index.condition, [])


def marking_statements(staged: Staged, checks: Sequence[Check]) -> Iterator[str]:
    """Yield the statement that marks the rows which violate one of the checks, unless none can."""
    checks = [check for check in checks if staged.live.hidden.isdisjoint(check.columns)]
    if checks and (staged.has_inserts or staged.changed):
        reason = _first_violation(staged, checks)
        yield f"""
            WITH found AS MATERIALIZED (
                SELECT pgbr_n, {reason} AS reason FROM {final_rows(staged, IS_PENDING)} p
                WHERE {reason} IS NOT NULL)
            UPDATE {staged.plan.table} p SET pgbr_conflict = found.reason, pgbr_round = 0
            FROM found WHERE {staged.plan.owns("p")} AND found.pgbr_n = p.pgbr_n AND EXISTS (TABLE found)"""


def without_failing_rows(
    session: Session, action: Callable[[], object], checks: Sequence[tuple[Staged, Check]]
) -> None:
    """Run an action. If a row makes it fail, mark the rows that do not pass the checks, and run it again."""
    if _succeeds(session, action):
        return
    for staged, check in checks:
        for statement in marking_statements(staged, [check]):
            if not _succeeds(session, partial(session.execute, statement)):
                _mark_errors(session, staged, check)
                session.execute(statement)
    action()


def _succeeds(session: Session, action: Callable[[], object]) -> bool:
    try:
        with session.transaction():
            action()
    except ROW_ERRORS:
        return False
    return True


def _mark_errors(session: Session, staged: Staged, check: Check) -> None:
    """Mark the rows for which a check raises an error. This is slow, because it tries one at a time."""
    one_row = final_rows(staged, "ctid = pgbr_row")
    block = f"""
        #variable_conflict use_column
        DECLARE pgbr_row tid;
        BEGIN
            FOR pgbr_row IN
                SELECT ctid FROM {staged.plan.table} p WHERE {staged.plan.owns("p")} AND {IS_PENDING}
            LOOP
                BEGIN
                    PERFORM {_first_violation(staged, [check])} FROM {one_row} p;
                EXCEPTION WHEN {ROW_CONDITIONS} THEN
                    UPDATE {staged.plan.table} SET pgbr_conflict = {_reason(check)}, pgbr_round = 0
                    WHERE ctid = pgbr_row;
                END;
            END LOOP;
        END"""
    session.execute(f"DO {sql.quote(block)}")


def _first_violation(staged: Staged, checks: Sequence[Check]) -> str:
    """Return the expression for a row's conflict, which is NULL if it passes all checks."""
    cases = []
    for check in checks:
        applies = check.scope
        if staged.unknown_columns.intersection(check.columns):
            applies = f"pgbr_action = 'update' AND {applies}"
        cases.append(f"WHEN {applies} AND NOT ({check.expression}) THEN {_reason(check)}")
    return f"CASE {' '.join(cases)} END"


def _reason(check: Check) -> str:
    return sql.quote(reasons.VIOLATION.format(check.name))


def _generated_value(column: LiveColumn) -> str:
    return f"({column.generated})::{column.base_type}"
