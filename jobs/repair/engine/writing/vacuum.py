"""Vacuuming a table before a mass update is reverted in it, unless autovacuum has done that already.

The index entries of the mistake's dead rows would make the revert, for which writers wait, twice as slow.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress

from psycopg import errors, sql

from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.partitions import rows_by_table
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session, fetch_value

# ruff: noqa: S608  names are quoted, and the only values are numbers

Connect = Callable[[], AbstractContextManager[Session]]

MIN_ROWS = 10_000
MIN_SHARE = 0.2  # of a table's rows, as in autovacuum's default
DUE = """
SELECT oid::regclass::text, reltuples FROM pg_class
WHERE oid = member AND relkind = 'r' AND pg_stat_get_dead_tuples(oid) >= greatest(1, {share} * reltuples)
"""
# Truncating would lock out the application.
VACUUM = "VACUUM (SKIP_LOCKED, TRUNCATE off, PROCESS_TOAST off) {}"


def vacuum_ahead(session: Session, tables: Sequence[Staged], connect: Connect) -> None:
    """Vacuum the partitions and tables in which the repair updates many rows. `connect` opens a session."""
    updated = {staged.live.table.oid: staged for staged in tables if staged.changed}
    names = []
    for oid, due in rows_by_table(session, DUE.format(share=MIN_SHARE), updated).items():
        needed = max(MIN_ROWS, MIN_SHARE * sum(rows for _, rows in due))
        if due and fetch_value(session, f"SELECT count(*) FROM {updated[oid].old}") >= needed:
            names += [name for name, _ in due]
    if not names:
        return
    role = sql.Identifier(fetch_value(session, "SELECT current_user"))
    # The repair works without it. A parallel vacuum needs more shared memory than many containers have.
    lacking = (JobFailed, errors.LockNotAvailable, errors.DiskFull, errors.OutOfMemory)
    with suppress(*lacking), connect() as other:
        # It must not queue behind a session that waits for the repair.
        other.execute(sql.SQL("SET ROLE {}; SET lock_timeout = '100ms'").format(role))
        other.execute(VACUUM.format(", ".join(names)))
