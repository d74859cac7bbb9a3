"""Refuse a repair whose one transaction would fill the server's lock table.

The application's statements would then fail too, so this is estimated before the locks are taken.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from typing import NamedTuple

from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.errors import MORE_LOCKS
from jobs.repair.engine.tables.partitions import MEMBERS
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.introspect.lock_table import LOCK_BUDGET, lock_capacity
from pgbr.util.text import pluralize

# ruff: noqa: S608  the query is built from constants

# A new table takes a lock for itself, for its TOAST table and for that one's index.
POOL_LOCKS = 10  # for the four temporary tables that each pool has
TABLE_LOCKS = 10  # for a live table's sequence, its two undo tables, and the two that an Undo reads
LOGGING_LOCKS = 14  # SET LOGGED creates and drops a copy of both undo tables.
COMPARING_LOCKS = 36  # for the temporary tables in which a period compares one table
# The relations that a repair will lock, together with those that any session has locked.
USE = f"""
WITH repaired AS (SELECT member FROM {MEMBERS}), tables AS (
    TABLE repaired
    UNION SELECT confrelid FROM pg_constraint WHERE contype = 'f' AND conrelid IN (TABLE repaired))
SELECT count(*), {LOCK_BUDGET}, current_setting('max_locks_per_transaction')::int FROM (
    TABLE tables UNION SELECT indexrelid FROM pg_index WHERE indrelid IN (TABLE tables)
    UNION SELECT COALESCE(relation, objid) FROM pg_locks) AS locked
"""


class _Room(NamedTuple):
    """`used` includes the locks on the repaired tables. `setting` is max_locks_per_transaction."""

    used: int
    budget: int
    setting: int
    capacity: int

    @classmethod
    def around(cls, session: Session, oids: Sequence[int]) -> _Room:
        ((used, budget, setting),) = session.execute(USE, [list(oids)])
        return cls(used, budget, setting, lock_capacity(budget, session.info.server_version // 10_000))

    def require(self, further: int, tables: int) -> None:
        needed = self.used + further
        if needed > self.capacity:
            advice = MORE_LOCKS.format(f"to {ceil(self.setting * needed / self.budget)} or more")
            raise JobFailed(
                f"A repair of {pluralize(tables, 'table')} needs about {needed:,} locks, and the server has "
                f"room for {self.capacity:,}. {advice}"
            )


def require_room(session: Session, tables: Sequence[Staged]) -> None:
    """Raise `JobFailed` unless the rest of the repair, and its Undo, fit into the lock table."""
    room = _Room.around(session, [staged.live.table.oid for staged in tables])
    needed = POOL_LOCKS * len({staged.plan.pool for staged in tables if not staged.plan.pool.created})
    needed += TABLE_LOCKS * len(tables)
    logging = LOGGING_LOCKS * len(tables)
    if room.used + needed + logging > room.capacity and _makes_tables_logged(session):
        needed += logging
    room.require(needed, len(tables))


def require_room_to_compare(session: Session, oids: Sequence[int]) -> None:
    """Raise `JobFailed` unless a period can hold both states of these tables at the same time."""
    _Room.around(session, oids).require(COMPARING_LOCKS * len(oids), len(oids))


def _makes_tables_logged(session: Session) -> bool:
    """Return whether the undo tables are filled while unlogged, and then changed, as `journal.save` does."""
    return queries.may_be_decoded(session) and not queries.list_publications(session, [], [])
