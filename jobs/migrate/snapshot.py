"""The session that exports one snapshot to the streams of a parallel migration, and locks their tables.

A snapshot alone is not enough. TRUNCATE and the forms of ALTER TABLE that rewrite a table make it look empty
to older snapshots, so the locks are taken first and held until the last row has been read.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import psycopg

from jobs.migrate.dump_transfer import DumpPipe
from jobs.migrate.parallel_plan import SourceTable, UseSinglePipe
from jobs.runtime.errors import masked_reason
from jobs.runtime.interface import JobFailed
from jobs.target.sessions import cancel_statement
from pgbr.postgres.client.connection.deadline import disconnect_session
from pgbr.postgres.client.connection.session import (
    Session,
    allow_any_names,
    backend_pid,
    decode_name,
    name_bytes,
    read_only_transaction,
)
from pgbr.postgres.client.connection.settings import pin_settings
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.children import find_children
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.selected_objects import FROM, dumped_relations, relations_with_rows
from pgbr.postgres.dump.standby import can_share_snapshot

LOCK_ATTEMPTS = 3
# A table was dropped or renamed after it was listed, or the server chose this session to end a deadlock.
RETRIED_ERRORS = (
    psycopg.errors.UndefinedTable,
    psycopg.errors.InvalidSchemaName,
    psycopg.errors.DeadlockDetected,
)
CAPACITY = """
WITH used AS (SELECT usesysid, datid FROM pg_stat_activity WHERE usesysid IS NOT NULL AND datid IS NOT NULL)
SELECT LEAST(
        current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
            - COALESCE(current_setting('reserved_connections', true)::int, 0) - (SELECT count(*) FROM used),
        CASE WHEN NOT r.rolsuper THEN
            NULLIF(r.rolconnlimit, -1) - (SELECT count(*) FROM used WHERE usesysid = r.oid) END,
        CASE WHEN NOT r.rolsuper THEN
            NULLIF(d.datconnlimit, -1) - (SELECT count(*) FROM used WHERE datid = d.oid) END),
    current_setting('max_locks_per_transaction')::bigint * current_setting('max_connections')::int
FROM pg_roles r, pg_database d WHERE r.rolname = session_user AND d.datname = current_database()
"""
# Such a function may read other tables while rows are loaded, and would depend on the order of the streams.
# IMMUTABLE is not enforced. Before version 15, the column depends on the function, not its expression.
READING_FUNCTION = f"""
WITH generated AS (
    SELECT e.oid, e.adrelid, e.adnum FROM pg_attrdef e
    JOIN pg_attribute a ON (a.attrelid, a.attnum) = (e.adrelid, e.adnum) WHERE a.attgenerated = 's'
), caller (classid, objid, objsubid) AS (
    SELECT 'pg_constraint'::regclass, oid, 0 FROM pg_constraint WHERE contype = 'c' AND convalidated
    UNION ALL SELECT 'pg_attrdef'::regclass, oid, 0 FROM generated
    UNION ALL SELECT 'pg_class'::regclass, adrelid, adnum FROM generated
)
SELECT {name_bytes("p.proname")} FROM caller JOIN pg_depend d USING (classid, objid, objsubid)
JOIN pg_proc p ON d.refclassid = 'pg_proc'::regclass AND p.oid = d.refobjid
JOIN pg_language l ON l.oid = p.prolang
WHERE l.lanname NOT IN ('c', 'internal') AND (p.provolatile <> 'i' OR p.prosrc ~* '[[:<:]]from[[:>:]]')
LIMIT 1
"""  # noqa: S608  # Only constants are interpolated.
IN_EXTENSION = """EXISTS (
    SELECT FROM pg_depend x WHERE x.classid = 'pg_class'::regclass AND x.objid = c.oid AND x.deptype = 'e')"""
LOCKED = "SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation' AND granted"
# The server cannot detect this deadlock: a stream waits behind a statement that waits for this job's locks,
# and the job releases them only after the stream has ended.
DEADLOCKED = """
WITH RECURSIVE ours AS (
    SELECT pid FROM pg_stat_activity WHERE application_name = %s AND datname = current_database()
), chain (pid, blocker) AS (
    SELECT pid, unnest(pg_blocking_pids(pid)) FROM ours
    UNION SELECT blocker, unnest(pg_blocking_pids(blocker)) FROM chain
)
SELECT pid FROM chain WHERE blocker = pg_backend_pid() OR blocker IN (SELECT pid FROM ours) LIMIT 1
"""


@dataclass
class SharedSnapshot:
    """An exported snapshot, with the locked `tables` and how many `streams` the source can serve."""

    pipe: DumpPipe
    session: Session
    id: str
    tables: list[SourceTable]
    streams: int
    has_spare_connection: bool

    def check(self) -> None:
        """Raise `JobFailed` if the locks were lost, or if they keep a stream waiting forever."""
        try:
            self.session.execute("SELECT pg_stat_clear_snapshot()")
            waiting = self.session.execute(DEADLOCKED, [self.pipe.application_name]).fetchone()
        except psycopg.Error as error:
            self.pipe.control.check()
            reason = masked_reason(error, self.pipe.source.conninfo.secrets).rstrip(".")
            raise JobFailed(f"The session that held the source's snapshot was lost: {reason}.") from error
        if waiting:
            raise JobFailed(
                f"Session {waiting[0]} on the source is waiting to change a table that the migration has yet "
                "to read, so neither could continue. Run the migration again after that change."
            )


@contextmanager
def share_snapshot(pipe: DumpPipe, jobs: int) -> Iterator[SharedSnapshot]:
    """Lock the tables to be dumped, export a snapshot for up to `jobs` streams, and hold both in the block.

    Raises `UseSinglePipe` if that is impossible or unwise.
    """
    conninfo, control = pipe.source.conninfo, pipe.control
    with ExitStack() as stack:
        try:
            session = control.run_interruptibly(lambda: conninfo.connect(pipe.folder, pipe.application_name))
            stack.callback(session.close)
            stack.enter_context(control.kill_on_stop(lambda: _interrupt(session)))
            snapshot = _export(pipe, session, jobs)
        except (psycopg.Error, PgToolsError) as error:
            control.check()
            reason = masked_reason(error, conninfo.secrets)
            raise UseSinglePipe(f"no snapshot could be shared: {reason}") from error
        yield snapshot


def _interrupt(session: Session) -> None:
    cancel_statement(session)  # A server that waits for a lock does not notice a closed connection.
    disconnect_session(session)


def _export(pipe: DumpPipe, session: Session, jobs: int) -> SharedSnapshot:
    if backend_pid(session) != session.info.backend_pid:
        raise UseSinglePipe("the source is behind a pooler, which may have too few connections")
    pin_settings(session)
    if not can_share_snapshot(session):
        raise UseSinglePipe("a shared snapshot can corrupt a standby on this PostgreSQL release")
    free, lock_slots = session.execute(CAPACITY).fetchone() or (0, 0)
    streams = min(jobs, free // 2)  # The other half is left to the application.
    if streams < 2:
        raise UseSinglePipe("the source has too few free connections")
    if function := session.execute(READING_FUNCTION).fetchone():
        name = decode_name(function[0])
        raise UseSinglePipe(f"a check constraint or generated column calls {name}, which may read tables")
    if pipe.flags.role:
        session.execute("SELECT set_config('role', %s, false)", [pipe.flags.role])
    for _ in range(LOCK_ATTEMPTS):
        with read_only_transaction(session):
            tables = _list_tables(session, pipe.flags)
            (shown,) = session.execute("SELECT current_setting('pgbr.shown')").fetchone() or ("",)
        if 2 * len(tables) > lock_slots:  # This session and pg_dump each lock every table.
            raise UseSinglePipe("the source's max_locks_per_transaction is too low for this many tables")
        if exported := _lock_and_export(session, pipe.flags, tables, shown):
            if find_children(session, pipe.flags) != pipe.flags.children:
                break  # A single pipe starts again with the current ones.
            return SharedSnapshot(pipe, session, *exported, streams, free // 2 > streams)
        session.execute("ROLLBACK")
    raise UseSinglePipe("tables were being created or dropped on the source")


def _lock_and_export(
    session: Session, flags: DumpFlags, tables: list[SourceTable], shown: str
) -> tuple[str, list[SourceTable]] | None:
    """Return a snapshot's id and its tables, or None if some of them were not locked before it was taken."""
    # Neither SET nor LOCK takes the transaction's snapshot. The first SELECT does.
    lock_timeout = f"SET LOCAL lock_timeout = {flags.lock_wait_timeout * 1000:d}"
    session.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {lock_timeout}")
    allow_any_names(session)
    if tables:
        try:
            session.execute(
                b"LOCK %b IN ACCESS SHARE MODE" % b", ".join(b"ONLY " + one.sql for one in tables)
            )
        except RETRIED_ERRORS:
            return None
    session.execute("SET LOCAL client_encoding = UTF8")
    (exported,) = session.execute("SELECT pg_export_snapshot()").fetchone() or ("",)
    session.execute("SELECT set_config('pgbr.shown', %s, true)", [shown])
    locked = {oid for (oid,) in session.execute(LOCKED)}
    visible = _list_tables(session, flags)
    return (str(exported), visible) if all(table.oid in locked for table in visible) else None


def _list_tables(session: Session, flags: DumpFlags) -> list[SourceTable]:
    dumped, dumped_values = dumped_relations(flags)
    with_rows, row_values = relations_with_rows(flags)
    names = ", ".join(map(name_bytes, ("n.nspname", "c.relname")))
    query = (
        f"SELECT c.oid, {names}, c.relkind = 'r' AND NOT {IN_EXTENSION} AND {with_rows} "
        f"{FROM} WHERE c.relkind IN ('r', 'p') AND {dumped} ORDER BY c.oid"
    )
    return [SourceTable(*row) for row in session.execute(query, [*row_values, *dumped_values])]
