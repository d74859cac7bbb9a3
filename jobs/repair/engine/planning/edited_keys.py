"""An inserted row that seems to be gone may only have another key.

A repair finds rows by their keys, so only the WAL can tell the edit of (2, 'admin') to (2, 'owner') from a
delete. An edit is a conflict, and a row that the WAL does not explain leaves the job unfinished.
"""

from __future__ import annotations

from collections.abc import Iterator

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.table_counts import TableReport
from jobs.repair.engine.planning.selecting import numbers_of
from jobs.repair.engine.staging.sets import hashed_joins
from jobs.repair.engine.staging.staged import Staged, has_rows, number_list, set_conflict
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import key_without_partitioning, qualified, same_text
from jobs.repair.engine.tables.key_columns import sequence_columns
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

UUID = "^([0-9a-f]{4}-?){8}$"


def may_miss(session: Session, staged: Staged) -> bool:
    """Return whether some inserted rows may be gone from under their keys. This needs no lock."""
    if not (staged.has_deletes and staged.live.key):
        return False
    query = f"""SELECT 1 FROM {staged.new} n WHERE pgbr_n IN {numbers_of(staged, "inserted")}
        AND NOT EXISTS (SELECT FROM {staged.live.source} l WHERE {staged.live.same_key("l", "n")}) LIMIT 1"""
    return BoundedQueries(session).fetch(query) != []


def mark_edited(session: Session, staged: Staged) -> None:
    """Mark the inserted rows that were not found, although the WAL shows an update and no delete."""
    if edited := staged.later.updated - staged.later.deleted:
        session.execute(f"""
            UPDATE {staged.plan.table} p SET pgbr_action = 'delete', {set_conflict(reasons.KEY_EDITED)}
            WHERE {staged.plan.owns("p")} AND pgbr_action = 'none' AND pgbr_tid IS NULL
            AND pgbr_n IN ({number_list(edited)}) AND pgbr_n IN {numbers_of(staged, "inserted")}""")


def risks(
    session: Session, staged: Staged, counts: TableReport, first_xid: int | None
) -> Iterator[FoundRisk]:
    """Yield a risk if the finished plan has missed inserted rows whose key people can edit."""
    live = staged.live
    if not (counts.unchanged and staged.has_deletes and live.key):
        return
    with hashed_joins(session):
        rows = _count_missed(session, staged, first_xid)
    if rows:
        message = (
            f"pgbr did not find {pluralize(rows, 'inserted row')} of {live.name}, and counts such rows as "
            f"already reverted. If someone has edited their key ({', '.join(live.key)}), they may remain "
            "under another key."
        )
        yield FoundRisk("edited-keys", message, [live.name], rows)


def _count_missed(session: Session, staged: Staged, first_xid: int | None) -> int:
    gone = f"""{staged.planned("none")} p WHERE pgbr_n IN (
        {numbers_of(staged, "inserted")} EXCEPT {number_list(staged.later.deleted)})"""
    if not has_rows(session, gone):
        return 0
    # A row with another value in a partitioning column is already a conflict.
    own_key = key_without_partitioning(session, staged.live) or staged.live.key
    generated = _generated_columns(session, staged, own_key, gone)
    if set(generated) >= set(own_key):
        return 0
    # An edit leaves the generated part of a key such as (tenant, id) as it is.
    is_edited = same_text("l", "p", generated)
    if first_xid is not None:
        is_edited += f" AND age(l.xmin) < age('{first_xid}'::xid)"
    ((rows,),) = session.execute(f"""SELECT count(*) FROM {gone}
        AND EXISTS (SELECT FROM {staged.live.source} l WHERE {is_edited}
            AND NOT EXISTS (SELECT FROM {staged.new} n WHERE {staged.live.same_key("n", "l")}))""")
    return int(rows)


def _generated_columns(session: Session, staged: Staged, own_key: list[str], rows: str) -> list[str]:
    """Return the columns of the key that the server fills, or in which `rows` have an application's UUIDs."""
    live = staged.live
    generated = {column.name for column in sequence_columns(session, live.table.oid)}
    generated.update(column.name for column in live.columns if column.has_volatile_default)
    referring = {column.name for column in live.columns if column.has_foreign_key}
    # Several UUIDs in one key usually refer to other rows, even without foreign keys.
    if len(own_key) == 1 and own_key[0] not in referring:
        (value,) = qualified("p", own_key)
        if not has_rows(session, f"""{rows} AND {value}::text COLLATE "C" !~* '{UUID}'"""):
            generated.update(own_key)
    return [name for name in live.key if name in generated]
