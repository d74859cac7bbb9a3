"""Collect a restored database's planner statistics, in several sessions if that saves time."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import psycopg
from psycopg import sql

from jobs.runtime.control import JobControl
from jobs.target import sessions
from jobs.target.lock import TargetLock
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError

# What a plain ANALYZE covers, largest first. Partitions are analyzed with their root, whose size is 0.
# A catalog comes with the statistics of its template, which hold until it has grown by a tenth.
TABLES = """
SELECT n.nspname, c.relname, c.relkind = 'p' OR size >= %s
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace,
    pg_catalog.pg_relation_size(c.oid) AS size
WHERE c.relkind IN ('r', 'm', 'p') AND NOT c.relispartition AND c.relpersistence <> 't'
    AND NOT (n.nspname IN ('pg_catalog', 'information_schema')
        AND size <= 1.1 * c.relpages * pg_catalog.current_setting('block_size')::int)
ORDER BY c.relkind = 'p' DESC, size DESC
"""
# Another session pays off for one large table, or for this many small ones.
LARGE_BYTES, SMALL_TABLES = 2**20, 200
BATCH = 50  # small tables in one statement


def analyze_database(lock: TargetLock, name: str, jobs: int, control: JobControl) -> None:
    """Analyze the database `name` in at most `jobs` sessions. Raises `psycopg.Error` or `PgToolsError`."""
    with cancellable_session(lock, name, control) as session:
        try:
            _analyze_by_table(session, lock, name, jobs, control)
        except psycopg.Error, PgToolsError:
            control.check()
            lock.check()
            session.execute("ANALYZE")  # This needs no schema privileges, and no names in UTF-8.
        control.check()
        lock.check()


def _analyze_by_table(first: Session, lock: TargetLock, name: str, jobs: int, control: JobControl) -> None:
    tables = first.execute(TABLES, [LARGE_BYTES]).fetchall()
    jobs = max(min(jobs, sum(large for _, _, large in tables) + len(tables) // SMALL_TABLES), 1)
    pending = deque([sql.Identifier(schema, table)] for schema, table, is_large in tables if is_large)
    small = [sql.Identifier(schema, table) for schema, table, is_large in tables if not is_large]
    pending.extend(small[start : start + BATCH] for start in range(0, len(small), BATCH))

    def work(session: Session) -> None:
        try:
            with suppress(IndexError):  # No table is left.
                while not (control.stopped() or lock.lost):
                    session.execute(sql.SQL("ANALYZE {}").format(sql.SQL(", ").join(pending.popleft())))
        finally:
            pending.clear()

    with ExitStack() as stack, ThreadPoolExecutor(jobs, "analyze") as pool:
        running = [pool.submit(work, first)]
        with suppress(psycopg.Error, PgToolsError):  # At a connection limit, fewer sessions do the work.
            while pending and len(running) < jobs:
                session = stack.enter_context(cancellable_session(lock, name, control))
                running.append(pool.submit(work, session))
        for each in running:
            each.result()


@contextmanager
def cancellable_session(lock: TargetLock, name: str, control: JobControl) -> Iterator[Session]:
    """Open a session whose running statement is cancelled if the job stops or loses its lock."""
    with (
        lock.open_session(name) as session,
        control.kill_on_stop(lambda: sessions.cancel_statement(session)),
        lock.kill_on_loss(lambda: sessions.cancel_statement(session)),
    ):
        yield session
