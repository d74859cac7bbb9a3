"""Recognize a row that has moved to another partition, and so has another key."""

from __future__ import annotations

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.staging.staged import Staged, has_rows, set_conflict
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
    is_same_row = _same_row(session, staged) if staged.has_deletes or lacks_updated else ""
    if not is_same_row:
        return
    has_moved = f"""n.pgbr_n = p.pgbr_n AND EXISTS (
        SELECT FROM {staged.rows} l WHERE {is_same_row} AND NOT EXISTS (
            SELECT FROM {staged.plan} x WHERE (x.pgbr_leaf, x.pgbr_tid) = (l.pgbr_leaf, l.pgbr_tid)))"""
    if staged.has_deletes:
        session.execute(f"""
            UPDATE {staged.plan} p SET pgbr_action = 'delete', {set_conflict(reasons.MOVED)}
            FROM {staged.new} n WHERE p.pgbr_action = 'none' AND {has_moved}
            AND NOT EXISTS (SELECT FROM {staged.old} o WHERE o.pgbr_n = p.pgbr_n)""")
    if lacks_updated:
        session.execute(f"""
            UPDATE {staged.plan} p SET {set_conflict(reasons.MOVED_LATER)}
            FROM {staged.new} n WHERE {is_gone} AND {has_moved}""")


def _same_row(session: Session, staged: Staged) -> str:
    """Return the condition that the live row l is the moved row n, or "" if nothing would show that."""
    live, rest = staged.live, key_without_partitioning(session, staged.live)
    if live.identity is None or not rest:
        return ""
    places = [live.key.index(name) for name in rest]
    operators = [live.identity.operators[place] for place in places]
    same_key = compare(qualified("l", rest), operators, qualified("n", rest), [""] * len(rest))
    if len(rest) == 1 and _may_be_id(session, live, rest[0]):
        return same_key
    # The rest of a key such as (sensor, time) identifies no row.
    values = [name for name in staged.names if name not in live.key]
    return f"{same_key} AND {same_text('l', 'n', values)}" if values else ""


def _may_be_id(session: Session, live: Description, name: str) -> bool:
    """Any one sign is enough, because a wrong guess only reports a conflict."""
    has_default = any(column.name == name and column.has_default for column in live.columns)
    return has_default or name.lower() == "id" or seems_unique(session, live, name)
