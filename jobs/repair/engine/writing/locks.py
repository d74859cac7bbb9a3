"""Holding back the writers of some tables without making one of them the victim of a deadlock."""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import cycle

from jobs.repair.engine.tables.catalog import SOURCE, Reference
from jobs.repair.engine.tables.errors import LOCK_ERRORS
from jobs.target.tables.batches import run_together
from jobs.target.tables.transaction import LockTimeout
from jobs.target.tables.triggers import refuse_during_repack
from pgbr.postgres.client.connection.session import Session

# Far below the default deadlock_timeout, after which a waiting writer would look for a deadlock.
BRIEF_WAIT = "50ms"
AT_ONCE = ("EXCLUSIVE",)
# A writer that is checking a foreign key passes the weaker lock, and can then finish.
IN_STEPS = ("SHARE ROW EXCLUSIVE", "EXCLUSIVE")
ATTEMPTS = (AT_ONCE, AT_ONCE, IN_STEPS, IN_STEPS)  # the lock modes of each attempt, in a cycle
SET_TIMEOUT = "SELECT set_config('lock_timeout', %s, true)"
LOCKABLE = f"""
SELECT {SOURCE.format("c")} FROM pg_class c
WHERE c.oid = ANY (%s::oid[]) AND has_table_privilege(c.oid, 'UPDATE, DELETE, TRUNCATE') ORDER BY c.oid
"""  # noqa: S608


def lock_out_writers(
    session: Session,
    oids: Sequence[int],
    references: Sequence[Reference],
    seconds: int,
    altered: Sequence[int],
) -> None:
    """Lock the tables and their parents against all but plain reads. Raise `LockTimeout` after `seconds`.

    The mode also blocks row locks, so no table can get a new reference to their rows. Only the first lock is
    waited for. If another is not free, its holder may be waiting for us, so all are released, and the
    next attempt starts with that one. The `altered` tables are closed to readers too, because a reader that
    went on to write would deadlock with the later ALTER TABLE.

    Raise `JobFailed` if pg_repack works on one of the tables, because the lock does not stop it.
    """
    own = set(oids)
    parents = [key.parent.root for key in references if key.child.root in own]
    tables = _lockable(session, [*oids, *parents])
    closed = _lockable(session, altered)
    deadline = time.monotonic() + seconds
    for modes in cycle(ATTEMPTS):
        left = max(1, round((deadline - time.monotonic()) * 1000)) if seconds else 0
        busy = _try_locks(session, tables, closed, modes, f"{left}ms")
        if busy is None:
            break
        if seconds and time.monotonic() >= deadline:
            raise LockTimeout(f"Another session holds a lock on {busy.removeprefix('ONLY ')}.")
        tables.remove(busy)
        tables.insert(0, busy)
    session.execute(SET_TIMEOUT, [f"{seconds}s"])
    refuse_during_repack(session, oids)


def _lockable(session: Session, oids: Sequence[int]) -> list[str]:
    if not oids:
        return []
    return [table for (table,) in session.execute(LOCKABLE, [list(oids)])]


def _try_locks(
    session: Session, tables: list[str], closed: list[str], modes: Sequence[str], first_wait: str
) -> str | None:
    """Take all locks and return None, or take none and return the table that was not free."""
    statements = ["SAVEPOINT all_locks"]
    wait = first_wait
    for mode in modes:
        for place, table in enumerate(tables):
            own = "ACCESS EXCLUSIVE" if table in closed else mode
            # The error does not name the table, so a setting from before the inner savepoint records it.
            statements += [
                f"SET LOCAL pgbr.locking = {place}",
                f"SET LOCAL lock_timeout = '{wait}'",
                "SAVEPOINT one_lock",
                f"LOCK TABLE {table} IN {own} MODE",
                "RELEASE one_lock",
            ]
            wait = BRIEF_WAIT
    try:
        run_together(session, [*statements, "RELEASE all_locks"])
    except LOCK_ERRORS:
        _, shown, _, _ = run_together(
            session,
            ["ROLLBACK TO one_lock", "SHOW pgbr.locking", "ROLLBACK TO all_locks", "RELEASE all_locks"],
        )
        ((busy,),) = shown.rows
        return tables[int(busy)]
    return None
