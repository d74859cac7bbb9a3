"""The size of a server's lock table, which all its transactions share."""

from __future__ import annotations

# The table holds max_locks_per_transaction locks for each backend, including auxiliary ones, and for each
# prepared transaction (NLOCKENTS in lock.c). A single transaction may use all of the free space.
LOCK_BUDGET = """pg_catalog.current_setting('max_locks_per_transaction')::bigint
    * (1 + pg_catalog.current_setting('max_connections')::int
    + pg_catalog.current_setting('max_prepared_transactions')::int
    + pg_catalog.current_setting('max_worker_processes')::int
    + pg_catalog.current_setting('max_wal_senders')::int
    + COALESCE(pg_catalog.current_setting('autovacuum_worker_slots', true),
        pg_catalog.current_setting('autovacuum_max_workers'))::int)"""
FIXED_SIZE_SINCE = 19
GROWTH = 1.5


def lock_capacity(budget: int, major: int) -> int:
    """Return how many locks fit at most, given the value of `LOCK_BUDGET`.

    With default settings, the table of PostgreSQL 14 to 18 holds 1.6 times its budget, because it can grow
    into spare shared memory. That of 19 has a fixed size, and holds 1.007 times its budget.
    """
    return budget if major >= FIXED_SIZE_SINCE else int(budget * GROWTH)
