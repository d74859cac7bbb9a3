"""Comparing staged changes with the live rows, which decides what to do with each."""

from __future__ import annotations

from collections.abc import Collection

from psycopg import sql

from jobs.restore.rows.catalog import as_text, same_text
from jobs.restore.rows.staging import NO_CONFLICT, Staged, column_list
from jobs.restore.target.sessions import Session
from jobs.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

NOTHING_TO_DO = f"pgbr_action = 'none', pgbr_conflict = NULL, pgbr_round = {NO_CONFLICT}"


def match_rows(session: Session, staged: Staged, keep_columns: Collection[str]) -> None:
    """Complete the plan, which so far has only the rows to insert."""
    live = staged.live
    if staged.has_inserts and live.key:
        session.execute(f"""
            UPDATE {staged.plan} p SET {NOTHING_TO_DO} FROM {staged.rows} l
            WHERE {live.same_key("l", "p")} AND ({same_text("l", "p", staged.names)}) IS TRUE
            AND NOT EXISTS (SELECT FROM {staged.new} n WHERE {live.same_key("n", "p")})""")
    if not (staged.changed or staged.has_deletes):
        return
    session.execute(_updates_and_deletes(staged, keep_columns))
    session.execute(f"ANALYZE {staged.plan}")
    if staged.updates_any(live.key):
        reverted = " AND ".join(
            f"({same_text('o', 'n', [name])} OR {same_text('o', 'l', [name])})" for name in staged.changed
        )
        session.execute(f"""
            UPDATE {staged.plan} p SET {NOTHING_TO_DO}
            FROM {staged.old} o JOIN {staged.new} n USING (pgbr_n)
            JOIN {staged.rows} l ON {live.same_key("l", "o")}
            WHERE p.pgbr_n = o.pgbr_n AND p.pgbr_tid IS NULL AND {reverted}
            AND NOT EXISTS (SELECT FROM {staged.new} x WHERE {live.same_key("x", "o")})""")


def _updates_and_deletes(staged: Staged, keep_columns: Collection[str]) -> str:
    """Return the statement that plans an action for each new row (n), from its old (o) and live (l) form.

    Each changed column of an update gets a state: s to set it, c for a conflict, i for an identity column
    that cannot be set, or - to leave it.
    """
    fixed = {column.name for column in staged.columns if column.always_identity}
    states = ", ".join(
        f"""CASE WHEN o.pgbr_n IS NULL OR l.pgbr_tid IS NULL OR {same_text("o", "n", [name])} THEN '-'
            WHEN {same_text("l", "n", [name])} THEN '{"i" if name in fixed else "s"}'
            WHEN {same_text("l", "o", [name])} THEN '-' ELSE '{"-" if name in keep_columns else "c"}' END"""
        for name in staged.changed
    )
    place = {name: number for number, name in enumerate(staged.changed, 1)}
    clashes = ", ".join(f"CASE s.states[{place[name]}] WHEN 'c' THEN {sql.quote(name)} END" for name in place)
    rewritten = ", ".join(
        f"CASE WHEN NOT {same_text('l', 'n', [name])} THEN {sql.quote(name)} END" for name in staged.names
    )
    clashing = f"array_remove(ARRAY[{clashes}]::text[], NULL)"
    has_key = bool(staged.live.key)

    def final(name: str) -> str:
        column = quote_identifier(name)
        old = f"WHEN s.states[{place[name]}] = 's' THEN o.{column}" if name in place else ""
        return f"CASE WHEN l.pgbr_tid IS NULL THEN n.{column} {old} ELSE l.{column} END"

    names = [column.name for column in staged.stored]
    return f"""
        INSERT INTO {staged.plan} (pgbr_n, pgbr_leaf, pgbr_tid, pgbr_conflict, pgbr_round, pgbr_action,
            pgbr_columns, {column_list(names)})
        SELECT n.pgbr_n, l.pgbr_leaf, l.pgbr_tid, c.reason,
            CASE WHEN c.reason IS NULL THEN {NO_CONFLICT} ELSE 0 END,
            CASE WHEN c.reason IS NULL
                AND (l.pgbr_tid IS NULL OR o.pgbr_n IS NOT NULL AND 's' <> ALL (s.states))
                THEN 'none' WHEN o.pgbr_n IS NULL THEN 'delete' ELSE 'update' END,
            CASE WHEN c.reason IS NOT NULL THEN {clashing} END,
            {", ".join(map(final, names))}
        FROM {_with_live_rows(staged)} LEFT JOIN {staged.old} o ON o.pgbr_n = n.pgbr_n,
        LATERAL (SELECT ARRAY[{states}]::text[] AS states OFFSET 0) s,
        LATERAL (SELECT CASE
            WHEN l.pgbr_tid IS NULL AND NOT {has_key} THEN 'changed or deleted later'
            WHEN l.pgbr_tid IS NULL THEN CASE WHEN o.pgbr_n IS NOT NULL THEN 'deleted later' END
            WHEN o.pgbr_n IS NULL THEN CASE WHEN NOT {same_text("l", "n", staged.names)}
                THEN 'inserted, and changed later in ' || array_to_string(ARRAY[{rewritten}], ', ') END
            WHEN 'c' = ANY (s.states)
                THEN 'changed later in ' || array_to_string({clashing}, ', ')
            WHEN 'i' = ANY (s.states) THEN 'a GENERATED ALWAYS identity column cannot be updated'
        END AS reason OFFSET 0) c"""


def _with_live_rows(staged: Staged) -> str:
    """Return the join of the new rows (n) with their live rows (l)."""
    if staged.live.key:
        return f"{staged.new} n LEFT JOIN {staged.rows} l ON {staged.live.same_key('l', 'n')}"
    # Identical rows are numbered, so that only as many are changed as the transaction changed.
    text = as_text("r", staged.names)
    numbered = f"SELECT r.*, {text} AS pgbr_text, row_number() OVER (PARTITION BY {text}) AS pgbr_copy"
    return f"""({numbered} FROM {staged.new} r) n LEFT JOIN (
        {numbered} FROM {staged.rows} r WHERE {text} IN (SELECT {text} FROM {staged.new} r)
    ) l ON (l.pgbr_text, l.pgbr_copy) = (n.pgbr_text, n.pgbr_copy)"""
