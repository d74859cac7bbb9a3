"""Drop a copy: the new database that a restore, a recovery or a migration created."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

import psycopg
from django.contrib.auth.models import User
from psycopg import sql

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_all_databases, require_role
from jobs.connections.conninfo import server_facts, usable_conninfo
from jobs.errors import Conflict
from jobs.models import Database
from jobs.restore.enqueue import require_visible
from jobs.restore.extensions import timescaledb
from jobs.runtime.control import JobControl
from jobs.runtime.request_limits import interactive_call
from jobs.target.lock import TargetLock, find_database_name
from jobs.target.same_database import is_same_database
from jobs.target.undo_state import TargetJob
from jobs.undo.operations import lock_job_target
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed
from pgbr.postgres.introspect.server import system_identifier

# Without FORCE, the server refuses while anyone is connected, and while a replication slot is active.
DROP = sql.SQL("DROP DATABASE {}")


def has_copy(row: TargetJob) -> bool:
    """Return whether the history shows a copy that can be identified. No server is contacted."""
    return row.status == "completed" and row.mode == "new" and bool(row.landed_server) and not row.dropped_at


def drop_copy(row: TargetJob, *, by: User) -> bool:
    """Permanently drop a job's copy. Return False if it had already been dropped on the server.

    Raise `Conflict` if the database is no longer the one that the job created, has been added to pgbr or has
    connections. Also raise another `ServiceError`, `PgToolsError` or `CannotDecrypt`.
    """
    require_role(by, Role.ADMIN)
    require_visible(row, by)
    require_all_databases(by, "drop a copy")
    if not has_copy(row):
        raise Conflict(f"Job {row.pk} has no copy to drop.")
    with interactive_call(by, "Dropping the copy") as control, lock_job_target(row, control) as lock:
        if _find_copy(lock, row):
            _refuse_registered(lock, control)
        if exists := _find_copy(lock, row):  # Again, because contacting other servers can take long.
            _drop_unless_in_use(lock)
            record_action(by, "drop copy", row, target=row.target_name)
        row.dropped_at = datetime.now(UTC)
        row.save(update_fields=["dropped_at"])
    return exists


def _find_copy(lock: TargetLock, row: TargetJob) -> bool:
    """Return whether the copy exists. Raise `Conflict` if its name or the connection leads elsewhere."""
    row.refresh_from_db(fields=["landed_server"])
    if not row.landed_server:
        raise _refusal(lock, "a switch-over has put it into service")
    if lock.server_identity() != row.landed_server:
        raise _refusal(lock, "the connection now leads to another server or address than the job used")
    name = find_database_name(lock.maintenance_session, row.landed_oid)
    if name == lock.name:
        return True
    if lock.has_database(lock.name):
        raise _refusal(lock, "it is no longer the database that this job created")
    if name is not None:
        raise _refusal(lock, f'it has been renamed to "{name}"')
    return False


def _refuse_registered(lock: TargetLock, control: JobControl) -> None:
    """Refuse a database that any account has added to pgbr under any address, so also a protected one."""
    identifier = system_identifier(lock.maintenance_session)
    for database, conninfo in _namesakes(lock.name):
        control.check()
        if not _is_target(database, conninfo, lock, identifier):
            continue
        if database.protected:
            raise _refusal(lock, "it is protected")
        advice = "If it is only a copy, delete it under Databases first."
        raise _refusal(lock, "it has been added to pgbr, so it may be in service", advice)


def _namesakes(name: str) -> Iterator[tuple[Database, Conninfo | None]]:
    """Yield the databases that have this name on their servers, each with its connection if it is usable."""
    for database in Database.objects.select_related("user").order_by("-protected"):
        conninfo = usable_conninfo(database)
        if server_facts(database).get("dbname") == name or (conninfo and conninfo.dbname == name):
            yield database, conninfo


def _is_target(database: Database, conninfo: Conninfo | None, lock: TargetLock, identifier: str) -> bool:
    """Return whether a namesake is the locked database. If it is unreachable, its saved facts decide."""
    if conninfo and conninfo.server == lock.conninfo.server and conninfo.dbname == lock.name:
        return True
    facts = server_facts(database)
    shares_identifier = bool(identifier) and facts.get("system_identifier") == identifier
    was_here = shares_identifier or facts.get("host") == lock.conninfo.host_label
    try:
        return is_same_database(conninfo, lock.inside, lock.folder) if conninfo and lock.inside else was_here
    except ConnectionFailed:
        return was_here


def _drop_unless_in_use(lock: TargetLock) -> None:
    lock.close_target_session()
    try:
        lock.maintenance_session.execute(DROP.format(sql.Identifier(lock.name)))
    except psycopg.errors.ObjectInUse as error:
        warnings = timescaledb.start_workers(lock)  # TimescaleDB stops them before any DROP DATABASE.
        advice = "If it is only a copy, disconnect its clients and try again."
        raise _refusal(lock, "it is in use", error.diag.message_detail or "", advice, *warnings) from error


def _refusal(lock: TargetLock, reason: str, *sentences: str) -> Conflict:
    first = f'"{lock.name}" on {lock.conninfo.host_label} was not dropped, because {reason}.'
    return Conflict(" ".join(filter(None, [first, *sentences])))
