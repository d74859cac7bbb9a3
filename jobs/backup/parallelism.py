"""The number of parallel jobs for `--jobs auto`, and whether a database would benefit from them."""

from __future__ import annotations

import math
import os
from collections.abc import Collection
from dataclasses import replace
from functools import partial

import psycopg

from jobs.databases.source import SourceConnection, SourceDatabase
from jobs.runtime.control import JobControl
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.flags import AUTO_JOBS, DumpFlags

MAX_JOBS = 8
MIN_PARALLEL_BYTES = 64 * 10**6
MIN_SUGGESTED_BYTES = 10**9
# One job dumps the largest table. Another is added only for at least this much work, relative to that table.
MIN_JOB_SHARE = 0.25
QUERY_SECONDS = 30.0
# The connections left under the limits of the server, the role and the database, and this session's pid.
FREE_CONNECTIONS = """
    WITH sessions AS (SELECT datid, usesysid FROM pg_catalog.pg_stat_activity
        WHERE datid IS NOT NULL AND usesysid IS NOT NULL AND pid <> pg_catalog.pg_backend_pid())
    SELECT LEAST(
        pg_catalog.current_setting('max_connections')::int
            - pg_catalog.current_setting('superuser_reserved_connections')::int
            - COALESCE(pg_catalog.current_setting('reserved_connections', true)::int, 0)
            - (SELECT pg_catalog.count(*) FROM sessions),
        NULLIF(r.rolconnlimit, -1) - (SELECT pg_catalog.count(*) FROM sessions WHERE usesysid = r.oid),
        NULLIF(d.datconnlimit, -1) - (SELECT pg_catalog.count(*) FROM sessions WHERE datid = d.oid)
    ), pg_catalog.pg_backend_pid()
    FROM pg_catalog.pg_roles r, pg_catalog.pg_database d
    WHERE r.rolname = session_user AND d.datname = pg_catalog.current_database()
"""


def useful_jobs(sizes: Collection[int]) -> int:
    """Return how many jobs tables of these sizes in bytes can keep busy. A table cannot be split."""
    total = sum(sizes)
    if total < MIN_PARALLEL_BYTES:
        return 1
    return min(MAX_JOBS, math.floor(total / max(sizes) + 1 - MIN_JOB_SHARE))


def would_benefit(manifest: object) -> bool:
    """Return whether the backup with this manifest is large, not parallel, and would be faster if it were."""
    match manifest:
        case {"fingerprint": {"own_snapshot": True}}:  # This standby is always dumped serially.
            return False
        case {"flags": dict(flags), "database": {"table_bytes": dict(tables)}} if "format" not in flags:
            sizes = [size for size in tables.values() if isinstance(size, int)]
            return sum(sizes) >= MIN_SUGGESTED_BYTES and useful_jobs(sizes) > 1
    return False


def with_chosen_jobs(
    flags: DumpFlags, source: SourceDatabase, connection: SourceConnection, control: JobControl
) -> DumpFlags:
    """Return the dump options with the number of jobs that will run. Raise `Stopped` on a stop request."""
    if not source.can_share_snapshot:
        return replace(flags, jobs=1)
    if flags.jobs != AUTO_JOBS:
        return flags
    jobs = min(useful_jobs(source.weights.values()), worker_cores())
    if jobs > 1:
        free = control.run_interruptibly(partial(_free_connections, connection, control))
        # Half is left for the application. pg_dump's leader and the fingerprint need one connection each.
        jobs = max(1, min(jobs, free // 2 - 2))
    return replace(flags, jobs=jobs)


def worker_cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def count_free_connections(session: Session) -> int:
    """Return how many connections the source accepts once this session has ended, or 0 if that is unknown.

    It is unknown behind a pooler, which invents the pid that it reports at login, and hides its pool size.
    """
    free, pid = session.execute(FREE_CONNECTIONS).fetchone() or (0, 0)
    return free if isinstance(free, int) and pid == session.info.backend_pid else 0


def _free_connections(connection: SourceConnection, control: JobControl) -> int:
    try:
        with connection.borrow(QUERY_SECONDS, control) as session:
            return count_free_connections(session)
    except PgToolsError, psycopg.Error:
        return 0
