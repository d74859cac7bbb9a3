"""Combine the selected changes that several transactions made to one row.

The changes are taken back from a copy of the live row, newest first, by the rules of `matching`. The result
and that copy become the old and the new form of a single change. No writer is held back yet, so the plan
later compares that change with the live row again, like any other.

If one of the changes has a conflict, so has the row, and none of them is taken back.
"""

from __future__ import annotations

from typing import NamedTuple

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.planning import counters, matching
from jobs.repair.engine.planning.merged_rows import merge_histories
from jobs.repair.engine.staging.pools import refill
from jobs.repair.engine.staging.sets import LINKS, hashed_joins, link_changes
from jobs.repair.engine.staging.staged import Staged, describe_changes, has_rows
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import column_list, qualified, same_text
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value


class _Scratch(NamedTuple):
    """The tables of this module. `form` is empty, and its row type holds one form of a row."""

    form: str
    changes: str
    combined: str


def combine_changes(session: Session, staged: Staged) -> None:
    """Leave one change for each row. Call this after the selections and `require_fit`."""
    with hashed_joins(session):
        link_changes(session, staged)
    merge_histories(session, staged)
    scratch = _Scratch(*map(staged.scratch, _Scratch._fields))
    with hashed_joins(session):
        has_changes = _collect_changes(session, staged, scratch)
    if has_changes:
        table = staged.live.table
        numbers = counters.changed_counters(staged, catalog.references(session, [table]))
        with catalog.seeing_all_rows(session, [table]):
            _take_back(session, staged, scratch, matching.column_states(staged, numbers))
        with hashed_joins(session):
            _keep_later_rows(session, staged, scratch)
            _describe_conflicts(session, staged, scratch)
            _replace_changes(session, staged, scratch)
        describe_changes(session, staged)


def _collect_changes(session: Session, staged: Staged, scratch: _Scratch) -> bool:
    """Fill `scratch.changes` for the rows that `matching` cannot plan alone. Return whether there are any."""
    # Without a key, a row is found by all its values, and only its last form has the present ones.
    needs_last_form = "false" if staged.live.key else "pgbr_origin = 'wal'"
    rows = f"""{LINKS} k JOIN {staged.commits} c USING (pgbr_n) LEFT JOIN {staged.plan} p USING (pgbr_n)
        LEFT JOIN {staged.old} o USING (pgbr_n) LEFT JOIN {staged.new} n USING (pgbr_n)
        WHERE k.pgbr_row <> pgbr_n OR pgbr_earlier IS NOT NULL OR pgbr_reason IS NOT NULL OR {needs_last_form}
        OR pgbr_displaced AND n.pgbr_n IS NOT NULL"""
    if not has_rows(session, rows):
        return False
    refill(session, scratch.form, f"SELECT {column_list(staged.names)} FROM {staged.new} LIMIT 0")
    changes = f"""
        SELECT k.*, k.pgbr_row = pgbr_n AS pgbr_is_last, c.pgbr_history, c.pgbr_interleaved, c.pgbr_reason,
            COALESCE({_form(staged, scratch, "o")}, {_form(staged, scratch, "p")}) AS pgbr_old,
            {_form(staged, scratch, "n")} AS pgbr_new, o.pgbr_n IS NULL OR n.pgbr_replaces AS pgbr_replaces
        FROM {rows}"""
    refill(session, scratch.changes, changes, key="pgbr_n")
    session.execute(f"ANALYZE {scratch.changes} (pgbr_n, pgbr_row, pgbr_earlier, pgbr_history, pgbr_is_last)")
    return True


def _take_back(session: Session, staged: Staged, scratch: _Scratch, states: str) -> None:
    """Fill `scratch.combined` with each row's form before (`pgbr_new`) and after (`pgbr_old`) all reverts.

    In each round, l is the row so far, and o and n are the forms of the next change (c). LIMIT forces an
    index lookup. `pgbr_between` says that the first conflict was not with the live row.
    """
    # A move by another transaction looks like a delete, and without a key nothing finds the row afterwards.
    may_move_unseen = staged.live.table.kind == "p" and not staged.live.key
    reason = f"""CASE
        WHEN c.pgbr_reason IS NOT NULL THEN c.pgbr_reason
        WHEN n.pgbr_n IS NULL THEN CASE
            WHEN l.pgbr_tid IS NOT NULL AND NOT {same_text("l", "o", staged.names)} THEN {_taken(staged)}
        END
        WHEN c.pgbr_displaced THEN {sql.quote(reasons.INTERLEAVED)}
        WHEN l.pgbr_tid IS NULL AND o.pgbr_n IS NULL
            AND NOT (c.pgbr_interleaved AND {may_move_unseen}) THEN NULL
        ELSE {matching.conflict_reason(staged, first_values={})} END"""
    clashing = matching.clashing_columns(staged)
    values = ", ".join(matching.final_value(staged, name) for name in staged.names)
    combined = f"""
        WITH RECURSIVE starts AS ({_start_forms(staged, scratch)}), rounds AS (
            SELECT pgbr_row, pgbr_row AS pgbr_next, pgbr_new AS pgbr_old, false AS pgbr_replaces,
                NULL::text AS pgbr_reason, '{{}}'::text[] AS pgbr_columns, false AS pgbr_between
            FROM starts
            UNION ALL
            SELECT r.pgbr_row, c.pgbr_earlier,
                CASE WHEN n.pgbr_n IS NULL THEN c.pgbr_old
                    WHEN o.pgbr_n IS NOT NULL AND l.pgbr_tid IS NOT NULL THEN ROW({values})::{scratch.form}
                END,
                r.pgbr_replaces OR c.pgbr_replaces,
                -- It is no conflict that a row is gone, if it should never have been inserted.
                COALESCE(NULLIF(r.pgbr_reason,
                        CASE WHEN o.pgbr_n IS NULL THEN {sql.quote(reasons.DELETED_LATER)} END),
                    {reason}),
                ARRAY(SELECT DISTINCT unnest(r.pgbr_columns || {clashing}) ORDER BY 1),
                CASE WHEN r.pgbr_reason IS NULL THEN c.pgbr_interleaved AND c.pgbr_n <> r.pgbr_row
                    AND c.pgbr_reason IS NULL ELSE r.pgbr_between END
            FROM rounds r, LATERAL (SELECT * FROM {scratch.changes} WHERE pgbr_n = r.pgbr_next LIMIT 1) c,
                {_as_row("r.pgbr_old", "pgbr_tid")} l, {_as_row("c.pgbr_old", "pgbr_n")} o,
                {_as_row("c.pgbr_new", "pgbr_n")} n, LATERAL (SELECT {states} AS states OFFSET 0) s
        )
        -- The number of results is underestimated, and a full join rules out a nested loop.
        SELECT * FROM (SELECT * FROM rounds WHERE pgbr_next IS NULL) AS results
        FULL JOIN starts USING (pgbr_row)"""
    refill(session, scratch.combined, combined)
    session.execute(f"ANALYZE {scratch.combined} (pgbr_row, pgbr_reason)")


def _start_forms(staged: Staged, scratch: _Scratch) -> str:
    """Return a query for the form in which the revert of each row's newest change finds it."""
    newest = f"(SELECT * FROM {scratch.changes} WHERE pgbr_is_last) c"
    if not staged.live.key:
        return f"""SELECT c.pgbr_row, {_form(staged, scratch, "e")} AS pgbr_new
            FROM {newest} LEFT JOIN {staged.ends} e ON e.pgbr_n = c.pgbr_history AND e.pgbr_is_last"""
    keys = f"SELECT {column_list(['pgbr_n', *staged.live.key])} FROM"
    return f"""SELECT c.pgbr_row, {_form(staged, scratch, "l", "pgbr_tid")} AS pgbr_new
        FROM {newest} JOIN ({keys} {staged.new} UNION ALL {keys} {staged.plan}) k USING (pgbr_n)
        LEFT JOIN {staged.rows} l ON {staged.live.same_key("l", "k")} AND NOT c.pgbr_displaced"""


def _keep_later_rows(session: Session, staged: Staged, scratch: _Scratch) -> None:
    """If the set inserted and deleted a row, an equal live one is somebody's later work."""
    session.execute(f"""
        UPDATE {scratch.combined} r SET pgbr_reason = {_taken(staged)}, pgbr_between = false
        FROM {scratch.changes} newest WHERE newest.pgbr_n = r.pgbr_row AND r.pgbr_reason IS NULL
        AND num_nulls(newest.pgbr_new, r.pgbr_old) = 2 AND num_nulls(r.pgbr_new) = 0""")


def _taken(staged: Staged) -> str:
    return sql.quote(reasons.TAKEN.format(staged.live.identity.name if staged.live.identity else ""))


def _describe_conflicts(session: Session, staged: Staged, scratch: _Scratch) -> None:
    """Give each row with a conflict two forms that it really had, for its sample and its download.

    If others wrote in between, the oldest form lacks their work, so the newest change's old form is shown.
    """
    shows_oldest = """NOT newest.pgbr_interleaved AND NOT oldest.pgbr_interleaved
        AND oldest.pgbr_old::text IS DISTINCT FROM newest.pgbr_new::text"""
    session.execute(f"""
        UPDATE {scratch.combined} r SET pgbr_new = newest.pgbr_new,
            pgbr_old = CASE WHEN {shows_oldest} THEN oldest.pgbr_old ELSE newest.pgbr_old END,
            pgbr_reason = CASE WHEN NOT r.pgbr_between THEN r.pgbr_reason
                WHEN c.pgbr_edited IS NOT NULL
                    THEN {sql.quote(reasons.EDITED_AND_DELETED.format(""))}
                        || array_to_string(c.pgbr_edited, ', ')
                WHEN r.pgbr_columns = '{{}}' THEN {sql.quote(reasons.INTERLEAVED)}
                ELSE {sql.quote(reasons.BOTH_CHANGED.format(""))} || array_to_string(r.pgbr_columns, ', ') END
        FROM {scratch.changes} newest JOIN {staged.commits} c USING (pgbr_n)
        JOIN {scratch.changes} oldest ON oldest.pgbr_row = newest.pgbr_n AND oldest.pgbr_earlier IS NULL
        WHERE newest.pgbr_n = r.pgbr_row AND r.pgbr_reason IS NOT NULL""")


def _replace_changes(session: Session, staged: Staged, scratch: _Scratch) -> None:
    if staged.live.key:
        # An inserted row that is gone must count as already back, because its totals may have been corrected.
        session.execute(f"""
            UPDATE {scratch.combined} r SET pgbr_new = c.pgbr_new FROM {scratch.changes} c
            WHERE c.pgbr_n = r.pgbr_row AND num_nulls(r.pgbr_old, r.pgbr_new) = 2""")
    tables = [staged.plan, staged.old, staged.new, staged.interleaved]
    if staged.has_unselected:
        tables.append(staged.unselected)
    run_together(session, [table.delete(f"SELECT pgbr_n FROM {scratch.changes}") for table in tables])
    old_rows = f"SELECT pgbr_row, (pgbr_old).* FROM {scratch.combined} WHERE num_nulls(pgbr_old) = 0"
    new_rows = f"""SELECT pgbr_row, (pgbr_new).*, pgbr_replaces AND num_nulls(pgbr_old) = 0
        FROM {scratch.combined} WHERE num_nulls(pgbr_new) = 0"""
    with_conflicts = f"SELECT pgbr_row FROM {scratch.combined} WHERE pgbr_reason IS NOT NULL"
    session.execute(f"""
        {staged.plan.insert(staged.names, f"{old_rows} AND num_nulls(pgbr_new) = 1")};
        {staged.old.insert(staged.names, f"{old_rows} AND num_nulls(pgbr_new) = 0")};
        {staged.new.insert([*staged.names, "pgbr_replaces"], new_rows)};
        {staged.interleaved.insert((), with_conflicts)};
        UPDATE {staged.commits.table} c
        SET pgbr_row = r.pgbr_row, pgbr_reason = r.pgbr_reason, pgbr_columns = r.pgbr_columns
        FROM {scratch.changes} x JOIN {scratch.combined} r USING (pgbr_row)
        WHERE {staged.commits.owns("c")} AND x.pgbr_n = c.pgbr_n;
        ANALYZE {staged.commits.table}""")


def _form(staged: Staged, scratch: _Scratch, alias: str, marker: str = "pgbr_n") -> str:
    """Return a row as one value, or NULL if the outer join has found no row, as its column `marker` shows."""
    values = ", ".join(qualified(alias, staged.names))
    return f"CASE WHEN {alias}.{marker} IS NOT NULL THEN ROW({values})::{scratch.form} END"


def _as_row(form: str, marker: str) -> str:
    """Return a FROM item that reverses `_form`."""
    return f"LATERAL (SELECT NULLIF(num_nulls({form}), 1) AS {marker}, ({form}).*)"
