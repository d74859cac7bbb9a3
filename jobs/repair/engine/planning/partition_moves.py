"""Recognize a row that has moved to another partition, and so has another key."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.planning.reinserted import ROWS_PER_SECOND
from jobs.repair.engine.staging.staged import POSITION_IN_ROWS, Staged, has_rows, set_conflict
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import (
    Description,
    compare,
    key_without_partitioning,
    qualified,
    same_text,
)
from jobs.repair.engine.tables.key_columns import seems_unique
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value


def mark_moved(session: Session, staged: Staged) -> None:
    """Mark the wrongly inserted or updated rows that seem to be gone, but are in another partition."""
    if staged.live.table.kind != "p":
        return
    is_gone = f"p.pgbr_conflict = {sql.quote(reasons.DELETED_LATER)}"
    lacks_updated = bool(staged.changed) and has_rows(session, f"{staged.plan} p WHERE {is_gone}")
    if not (staged.has_deletes or lacks_updated):
        return
    is_same_row = _same_row(session, staged, is_id=partial(_may_be_id, session, staged.live))
    if not is_same_row:
        return
    has_moved = f"""{staged.plan.owns("p")} AND n.pgbr_n = p.pgbr_n AND EXISTS (
        SELECT FROM {staged.rows} l WHERE {is_same_row} AND NOT EXISTS (
            SELECT FROM {staged.plan} x WHERE {staged.is_row("x", "l", POSITION_IN_ROWS)}))"""
    if staged.has_deletes:
        session.execute(f"""
            UPDATE {staged.plan.table} p SET pgbr_action = 'delete', {set_conflict(reasons.MOVED)}
            FROM {staged.new} n WHERE p.pgbr_action = 'none' AND {has_moved}
            AND NOT EXISTS (SELECT FROM {staged.old} o WHERE o.pgbr_n = p.pgbr_n)""")
    if lacks_updated:
        session.execute(f"""
            UPDATE {staged.plan.table} p SET {set_conflict(reasons.MOVED_LATER)}
            FROM {staged.new} n WHERE {is_gone} AND {has_moved}""")


def find_elsewhere(session: Session, staged: Staged) -> bool:
    """Find the rows to insert whose ID is in another partition, and return whether the search was possible.

    Only a generated ID counts by itself, because each tenant or year may number its own rows from 1.
    """
    live = staged.live
    own_key = key_without_partitioning(session, live) if staged.has_inserts else []
    if len(own_key) != 1 or own_key == live.key:
        return True
    (column,) = (one for one in live.columns if [one.name] == own_key)
    is_same_row = _same_row(session, staged, is_id=lambda _: column.has_default or column.base_type == "uuid")
    if not is_same_row:
        return True
    ((returning,),) = session.execute(f"SELECT count(*) FROM {staged.plan}")
    found = BoundedQueries(session, extra_seconds=returning / ROWS_PER_SECOND).fetch(f"""
        SELECT DISTINCT n.pgbr_n FROM {staged.plan} n JOIN {live.source} l ON {is_same_row}
        WHERE NOT ({live.same_key("l", "n")})
        AND NOT EXISTS (SELECT FROM {staged.new} x WHERE {live.same_key("x", "l")})""")
    if found and seems_unique(session, live, column.name):
        staged.early_conflicts[reasons.ELSEWHERE] = [number for (number,) in found]
    return found is not None


def _same_row(session: Session, staged: Staged, is_id: Callable[[str], bool]) -> str:
    """Return the condition that the live row l is the moved row n, or "" if nothing would show that."""
    live, rest = staged.live, key_without_partitioning(session, staged.live)
    if live.identity is None or not rest:
        return ""
    places = [live.key.index(name) for name in rest]
    operators = [live.identity.operators[place] for place in places]
    same_key = compare(qualified("l", rest), operators, qualified("n", rest), [""] * len(rest))
    if len(rest) == 1 and is_id(rest[0]):
        return same_key
    # The rest of a key such as (sensor, time) identifies no row.
    values = [name for name in staged.names if name not in live.key]
    return f"{same_key} AND {same_text('l', 'n', values)}" if values else ""


def _may_be_id(session: Session, live: Description, name: str) -> bool:
    """Any one sign is enough, because a wrong guess only reports a conflict."""
    has_default = any(column.name == name and column.has_default for column in live.columns)
    return has_default or name.lower() == "id" or seems_unique(session, live, name)
