"""Comparing staged changes with the live rows, which decides what to do with each."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from psycopg import sql

from jobs.repair.engine.model.reasons import BACK_TO_OLD_NUMBER, DELETED_LATER, NOT_FOUND, REWRITTEN
from jobs.repair.engine.staging.staged import NO_CONFLICT, Staged, same_value
from jobs.repair.engine.tables.catalog import as_text, names_where, same_text, text_array
from jobs.repair.engine.tables.column_types import adjusted_value
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

PLANNED = (
    "pgbr_leaf",
    "pgbr_tid",
    "pgbr_found",
    "pgbr_conflict",
    "pgbr_round",
    "pgbr_action",
    "pgbr_columns",
)
NOTHING_TO_DO = f"pgbr_action = 'none', pgbr_conflict = NULL, pgbr_round = {NO_CONFLICT}"
# What an update does with one of its columns, as SQL. The last four are conflicts.
LEAVE, SET, ADJUST = "'-'", "'s'", "'a'"
CHANGED_LATER, NUMBER_IS_BACK, CANNOT_ADJUST, IDENTITY = "'c'", "'b'", "'x'", "'i'"


def matching_statements(staged: Staged, counters: Collection[str]) -> Iterator[str]:
    """Yield the statements that complete the plan, which so far has only the rows to insert.

    In `counters`, a later write may have added to the mistake's value and reached the old one by chance.
    """
    yield from _comparisons(staged, counters)
    if staged.is_set:
        yield f"""
            UPDATE {staged.plan.table} p
            SET pgbr_conflict = c.pgbr_reason, pgbr_round = 0, pgbr_columns = c.pgbr_columns
            FROM {staged.interleaved} JOIN {staged.commits} c USING (pgbr_n)
            WHERE {staged.plan.owns("p")} AND c.pgbr_n = p.pgbr_n"""


def _comparisons(staged: Staged, counters: Collection[str]) -> Iterator[str]:
    live = staged.live
    if staged.has_inserts and live.key:
        # An identical row is already back, unless it is one that the mistake wrote under this key.
        yield f"""
            UPDATE {staged.plan.table} p SET {NOTHING_TO_DO} FROM {staged.rows} l
            WHERE {staged.plan.owns("p")} AND {live.same_key("l", "p")}
            AND ({same_text("l", "p", staged.names)}) IS TRUE
            AND NOT EXISTS (SELECT FROM {staged.new} n WHERE {live.same_key("n", "p")})"""
    if not (staged.changed or staged.has_deletes):
        return
    yield _updates_and_deletes(staged, counters)
    yield f"ANALYZE {staged.plan.table}"
    if staged.updates_any(live.key):
        # A row whose key was already set back is not found under its new key, but was not deleted.
        reverted = " AND ".join(
            f"({same_text('o', 'n', [name])} OR {same_text('o', 'l', [name])})" for name in staged.changed
        )
        yield f"""
            UPDATE {staged.plan.table} p SET {NOTHING_TO_DO}
            FROM {staged.pairs} JOIN {staged.rows} l ON {live.same_key("l", "o")}
            WHERE {staged.plan.owns("p")} AND p.pgbr_n = o.pgbr_n AND p.pgbr_tid IS NULL AND {reverted}
            AND NOT EXISTS (SELECT FROM {staged.new} x WHERE {live.same_key("x", "o")})"""


def _updates_and_deletes(staged: Staged, counters: Collection[str]) -> str:
    """Return the statement that plans an action for each new row (n), from its old (o) and live (l) form."""
    names = [column.name for column in (*staged.stored, *staged.unlinked)]
    is_gone = "l.pgbr_tid IS NULL"
    is_back = f"o.pgbr_n IS NOT NULL AND {LEAVE} = ALL (s.states)"
    found = as_text("l", staged.changed) if staged.is_unlocked else "NULL"
    rows = f"""
        SELECT n.pgbr_n, l.pgbr_leaf, l.pgbr_tid, {found}, c.reason,
            CASE WHEN c.reason IS NULL THEN {NO_CONFLICT} ELSE 0 END,
            CASE WHEN c.reason IS NULL AND ({is_gone} OR {is_back}) THEN 'none'
                WHEN o.pgbr_n IS NULL THEN 'delete' ELSE 'update' END,
            CASE WHEN c.reason IS NOT NULL THEN {clashing_columns(staged)} END,
            {", ".join(final_value(staged, name) for name in names)}
        FROM {_with_live_rows(staged)} LEFT JOIN {staged.old} o ON o.pgbr_n = n.pgbr_n,
        LATERAL (SELECT {column_states(staged, counters)} AS states OFFSET 0) s,
        LATERAL (SELECT {conflict_reason(staged, staged.first_values)} AS reason OFFSET 0) c"""
    return staged.plan.insert([*PLANNED, *names], rows)


def column_states(staged: Staged, counters: Collection[str]) -> str:
    """Return the array `s.states`, which has what an update does with each column in `staged.changed`."""
    states = ", ".join(_state(staged, name, is_counter=name in counters) for name in staged.changed)
    return f"ARRAY[{states}]::text[]"


def clashing_columns(staged: Staged) -> str:
    return _columns_in(staged, CHANGED_LATER, NUMBER_IS_BACK, CANNOT_ADJUST)


def conflict_reason(staged: Staged, first_values: Mapping[str, list[str]]) -> str:
    """Return the expression for why the row l cannot go from n back to o, which is NULL if it can.

    - A row without a key is not found. It may still have the wrong values beside a later edit.
    - An updated row was deleted later. That may have been intended, or caused by the wrong values.
    - An inserted row was changed later. Somebody uses it, and deleting it would lose that work.
    - A column to set back was changed later. The later value may be a correction.
    - An adjusted counter has no result, or a counter may have reached its old number by chance.
    - The server would refuse to update an identity column.
    """
    clashing = clashing_columns(staged)
    rewritten = _rewritten_columns(staged, first_values)
    return f"""CASE
        WHEN l.pgbr_tid IS NULL AND NOT {bool(staged.live.key)} THEN {sql.quote(NOT_FOUND)}
        WHEN l.pgbr_tid IS NULL THEN CASE WHEN o.pgbr_n IS NOT NULL THEN {sql.quote(DELETED_LATER)} END
        WHEN o.pgbr_n IS NULL
            THEN {sql.quote(REWRITTEN.format(""))} || NULLIF(array_to_string({rewritten}, ', '), '')
        WHEN {CHANGED_LATER} = ANY (s.states)
            THEN 'changed later in ' || array_to_string({clashing}, ', ')
        WHEN {CANNOT_ADJUST} = ANY (s.states) THEN 'NULL or an overflow prevents adjusting '
            || array_to_string({_columns_in(staged, CANNOT_ADJUST)}, ', ')
        WHEN {NUMBER_IS_BACK} = ANY (s.states)
            THEN 'changed later in ' || array_to_string({clashing}, ', ') || {sql.quote(BACK_TO_OLD_NUMBER)}
        WHEN {IDENTITY} = ANY (s.states) THEN 'a GENERATED ALWAYS identity column cannot be updated'
    END"""


def _state(staged: Staged, name: str, *, is_counter: bool) -> str:
    """Return the expression for what an update does with one column."""
    column = next(one for one in staged.columns if one.name == name)
    is_back = same_value("l", "o", column)
    was_left = same_value("o", "n", column)
    if name in staged.adjusted:
        after_later_write = (
            f"CASE WHEN {_adjusted(staged, name)} IS NULL THEN {CANNOT_ADJUST} ELSE {ADJUST} END"
        )
    elif name in staged.kept:
        after_later_write = LEAVE
    elif is_counter:
        after_later_write = f"CASE WHEN {is_back} THEN {NUMBER_IS_BACK} ELSE {CHANGED_LATER} END"
    else:
        after_later_write = f"CASE WHEN {is_back} THEN {LEAVE} ELSE {CHANGED_LATER} END"
    return f"""CASE WHEN o.pgbr_n IS NULL OR l.pgbr_tid IS NULL OR {was_left} THEN {LEAVE}
        WHEN {same_value("l", "n", column)} THEN {IDENTITY if column.always_identity else SET}
        ELSE {after_later_write} END"""


def _adjusted(staged: Staged, name: str) -> str:
    base_type = next(column.base_type for column in staged.columns if column.name == name)
    column = quote_identifier(name)
    return adjusted_value(base_type, f"l.{column}", f"o.{column}", f"n.{column}")


def final_value(staged: Staged, name: str) -> str:
    column = quote_identifier(name)
    cases = [f"WHEN l.pgbr_tid IS NULL THEN n.{column}"]
    if name in staged.changed:
        state = f"s.states[{staged.changed.index(name) + 1}]"
        cases.append(f"WHEN {state} = {SET} THEN o.{column}")
        if name in staged.adjusted:
            cases.append(f"WHEN {state} = {ADJUST} THEN {_adjusted(staged, name)}")
    return f"CASE {' '.join(cases)} ELSE l.{column} END"


def _columns_in(staged: Staged, *states: str) -> str:
    """Return an array of the names of an update's columns that have one of these states."""
    columns = f"unnest({text_array(staged.changed)}, s.states) AS changed (name, state)"
    return f"ARRAY(SELECT changed.name FROM {columns} WHERE changed.state IN ({', '.join(states)}))"


def _rewritten_columns(staged: Staged, first_values: Mapping[str, list[str]]) -> str:
    """Return an array with the name of each column that was written since the row's insert."""
    if not staged.has_deletes:  # No row needs the comparisons, which are slow to plan in a wide table.
        return text_array(staged.names)
    conditions = {name: f"NOT {same_text('l', 'n', [name])}" for name in staged.names}
    for name, values in first_values.items():
        texts = ", ".join(f"ROW({value})::text" for value in values)
        conditions[name] = f"{as_text('l', [name])} NOT IN ({texts})"
    return names_where(conditions)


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
