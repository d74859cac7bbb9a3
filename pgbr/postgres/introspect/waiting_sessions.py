"""Finding the sessions that wait for a dump's table locks.

A dump's locks conflict only with statements such as ALTER TABLE and TRUNCATE, or with their replay on a
standby. But while such a statement waits, every later reader and writer of its table queues behind it.
CREATE INDEX CONCURRENTLY waits for the dump's transaction instead, and holds a lock on its table meanwhile.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_only_transaction
from pgbr.postgres.introspect.blocking_sessions import MAX_NAME_LENGTH

# Waits come from pg_locks, because pg_stat_activity hides those of other roles. pg_blocking_pids() briefly
# locks the lock manager, so it is called only if a session waits for the job. pg_locks has waitstart
# since PostgreSQL 14.
WAITERS = f"""
WITH locks AS (
    SELECT *, pid IN (
        SELECT pid FROM pg_stat_activity WHERE application_name = %(name)s AND datname = current_database()
    ) AS is_ours FROM pg_locks
), first_in_line AS (
    SELECT pid, relation FROM locks
    WHERE NOT granted AND NOT is_ours AND locktype = 'relation' AND mode = 'AccessExclusiveLock'
        AND (database, relation) IN (SELECT database, relation FROM locks WHERE granted AND is_ours)
    UNION ALL
    SELECT pid, min(held.relation) FROM locks wait JOIN locks held USING (pid)
    WHERE NOT wait.granted AND wait.virtualxid IN (SELECT virtualxid FROM locks WHERE granted AND is_ours)
        AND held.mode = 'ShareUpdateExclusiveLock'
    GROUP BY pid
)
SELECT l.pid, pg_blocking_pids(l.pid),
    COALESCE(extract(epoch FROM now() - (to_jsonb(l) ->> 'waitstart')::timestamptz), 0)::float8,
    {name_bytes("n.nspname || '.' || c.relname")}
FROM locks l
LEFT JOIN first_in_line f USING (pid)
LEFT JOIN pg_class c ON c.oid = f.relation
LEFT JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE NOT l.granted AND NOT l.is_ours AND EXISTS (SELECT FROM first_in_line)
"""  # noqa: S608  # Only constants are interpolated.


@dataclass(frozen=True)
class LockQueue:
    """The `sessions` that wait for a job, directly or behind one that does.

    `table` has been requested the longest, for `seconds`. `queued_seconds` is the longest wait behind another
    waiting session, or None if each waits alone. Before PostgreSQL 14, all waits count as 0 seconds.
    """

    table: str
    sessions: int
    seconds: float
    queued_seconds: float | None


class _Waiter(NamedTuple):
    pid: int
    blockers: list[int]
    seconds: float
    table: bytes | None  # Set only if the session waits for the job itself.


def find_lock_queue(session: Session, application_name: str) -> LockQueue | None:
    """Return who waits for the sessions with `application_name` in this database. Raise `QueryFailed`."""
    with read_only_transaction(session, lock_seconds=1):
        waiters = [_Waiter(*row) for row in session.execute(WAITERS, {"name": application_name})]
    direct = [one for one in waiters if one.table is not None]
    if not direct:
        return None
    queued = _queued_behind(direct, waiters)
    first = max(direct, key=lambda one: one.seconds)
    return LockQueue(
        table=decode_name(first.table)[:MAX_NAME_LENGTH],
        sessions=len({one.pid for one in direct + queued}),
        seconds=first.seconds,
        queued_seconds=max((one.seconds for one in queued), default=None),
    )


def _queued_behind(direct: list[_Waiter], waiters: list[_Waiter]) -> list[_Waiter]:
    """Return the waiters that one of `direct` blocks, and those that they block in turn."""
    blocking = {one.pid for one in direct}
    while True:
        queued = [one for one in waiters if not blocking.isdisjoint(one.blockers)]
        pids = {one.pid for one in queued}
        if pids <= blocking:
            return queued
        blocking |= pids
