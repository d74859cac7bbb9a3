"""Warn that an inserted row which seems to be gone may only have another key.

A repair finds rows by their keys, so it cannot tell the edit of (2, 'admin') to (2, 'owner') from a delete.
"""

from __future__ import annotations

from collections.abc import Iterator

from jobs.repair.engine.model.report import TableReport
from jobs.repair.engine.planning.selecting import numbers_of
from jobs.repair.engine.staging.sets import hashed_joins
from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables.catalog import key_without_partitioning, qualified, same_text
from jobs.repair.engine.tables.key_columns import sequence_columns
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

UUID = "^([0-9a-f]{4}-?){8}$"


def warnings(session: Session, staged: Staged, counts: TableReport) -> Iterator[str]:
    """Yield a warning if the finished plan has missed inserted rows whose key people can edit."""
    live = staged.live
    if not (counts.unchanged and staged.has_deletes and live.key):
        return
    with hashed_joins(session):
        rows = _count_missed(session, staged)
    if rows:
        yield (
            f"pgbr did not find {pluralize(rows, 'inserted row')} of {live.name}, and counts such rows as "
            f"already reverted. If someone has edited their key ({', '.join(live.key)}), they may remain "
            "under another key. Check the table's history, and delete any that remain."
        )


def _count_missed(session: Session, staged: Staged) -> int:
    gone = f"{staged.planned('none')} p WHERE pgbr_n IN {numbers_of(staged, 'inserted')}"
    if not has_rows(session, gone):
        return 0
    # A row with another value in a partitioning column is already a conflict.
    own_key = key_without_partitioning(session, staged.live) or staged.live.key
    generated = _generated_columns(session, staged, own_key, gone)
    if set(generated) >= set(own_key):
        return 0
    # An edit leaves the generated part of a key such as (tenant, id) as it is.
    ((rows,),) = session.execute(f"""SELECT count(*) FROM {gone}
        AND EXISTS (SELECT FROM {staged.live.source} l WHERE {same_text("l", "p", generated)})""")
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
