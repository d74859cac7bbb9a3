"""The database that a restore writes into, and how that database becomes the target.

A restore either writes into a temporary database, which takes the target's name in one step on success (the
swap), or into the target itself, normally in a single transaction.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from uuid import UUID

import psycopg
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.metadata.connections import shared_connection
from jobs.queue import finish
from jobs.queue.job import AlreadyEnded, ClaimLost, Job
from jobs.runtime.control import JobControl
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.target import create, names, private, session_defaults, sessions, swap
from jobs.target.commit import CommitUnknown
from jobs.target.create import DatabaseProperties
from jobs.target.lock import TargetLock, find_database_name
from jobs.target.sequence_handover import SequenceHandover
from jobs.target.settings_plan import SettingsPlan
from jobs.target.swap import Rename
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, backend_pid
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError

NO_PREVIOUS_COLUMNS: dict[str, Any] = {"kept_name": None, "kept_oid": None, "kept_until": None}
NO_SWAP_COLUMNS: dict[str, Any] = NO_PREVIOUS_COLUMNS | {"landed_oid": None}
TEMPORARY_DATABASES = (
    "SELECT datname FROM pg_catalog.pg_database WHERE pg_catalog.starts_with(datname::text, %s)"
)

log = logging.getLogger(__name__)


@dataclass
class Destination:
    """The database that a restore writes into: the target itself or a temporary database.

    `via_swap` is true for a temporary database. `tuned` names the role's defaults that were set in it, which
    must be reset before it becomes the target.
    """

    conninfo: Conninfo
    via_swap: bool
    promote: Callable[[], dict[str, Any]]  # makes it the target; returns columns for the history row
    warnings: list[str] = field(default_factory=list)
    tuned: list[str] = field(default_factory=list)
    is_held: bool = False  # See `jobs.restore.held`.


LoadFunction = Callable[[Destination], None]


@dataclass(frozen=True)
class DestinationSpec:
    """The options for creating the database that a job restores into, and making it the target.

    With `via_swap`, the job restores into a temporary database. If `inspect` is given, it is called with the
    restored database, which is then dropped instead of becoming the target.

    If `scrub` is given, it is called with the name of the loaded temporary database, to which no other role
    can connect before the swap.
    """

    mode: str
    via_swap: bool
    keep_days: int
    properties: DatabaseProperties
    # The owner of a new database, or "" for the connecting role. A replaced database keeps its owner.
    owner: str
    settings: SettingsPlan
    inspect: Callable[[Destination], None] | None = None
    scrub: Callable[[str], None] | None = None
    sequences: SequenceHandover | None = None
    incomplete_tables: Sequence[str] = ()  # See `missing_rows_risks`.
    source: tuple[str, str] = ("", "")  # the system identifier and the name of the source database


def save_history(job: Job, control: JobControl, **columns: Any) -> None:
    """Save columns to the history row, retrying while the metadata database is unreachable.

    Raises `ClaimLost`, without saving anything, if another worker has taken over the job.
    """
    control.retry_on_outage(lambda: finish.save_progress(job, **columns))


def drop_leftovers(lock: TargetLock, job_id: UUID) -> None:
    """Drop the temporary databases that earlier attempts of this job left behind."""
    session = lock.any_session  # A brief outage can leave the lock without a maintenance session.
    for (name,) in session.execute(TEMPORARY_DATABASES, [names.temporary_prefix(job_id)]).fetchall():
        create.drop_database(session, name)


@contextmanager
def open_destination(
    lock: TargetLock,
    job: Job,
    spec: DestinationSpec,
    control: JobControl,
    defaults: Mapping[str, str] | None = None,
) -> Iterator[Destination]:
    """Yield the database to restore into, creating a temporary one if needed.

    `defaults` are settings for this role's sessions in a temporary database.

    On exit the temporary database is dropped, unless it is held. If that fails, its name stays in the history
    row for later cleanup. Raises `JobFailed`.
    """
    if not spec.via_swap:
        save_history(job, control, touched_at=Now(), landed_server=lock.server_identity())
        sessions.terminate_stale_sessions(lock.any_session, lock.name, lock.application_name, lock.pids)
        inside = lock.conninfo.replace_database(lock.name)
        yield Destination(inside, False, dict)
        return
    lock.reserve_for_swap()
    name = names.temporary_database_name(job.id, job.claim_id)
    save_history(job, control, temporary_name=name)
    settled = True
    destination = Destination(lock.conninfo.replace_database(name), True, dict)
    try:
        owner = spec.owner if spec.mode == "new" else create.owner_of(lock.maintenance_session, lock.name)
        tablespace = "" if spec.mode == "new" else create.tablespace_of(lock.maintenance_session, lock.name)
        properties = spec.properties
        if spec.mode == "empty":  # The result must be the same as that of loading the target directly.
            properties = create.properties_of(lock.maintenance_session, lock.name)
        closed = spec.scrub is not None  # An owner could let itself in, so that is set in the swap too.
        with _cancel_on_stop(lock.maintenance_session, control):
            destination.warnings += create.create_database(
                lock.maintenance_session,
                name,
                properties,
                "" if closed else owner,
                tablespace,
                closed=closed,
            )
        if spec.mode == "replace":
            destination.warnings += _locale_warnings(lock, name)
        if closed:
            private.admit_own_role(lock.maintenance_session, name)
        destination.tuned = session_defaults.set_defaults(lock.maintenance_session, name, defaults or {})
        _require_reachable(lock, name)
        destination.promote = lambda: promote(lock, job, spec, control, name)
        yield destination
    except CommitUnknown:
        settled = False
        raise
    finally:
        if not destination.is_held and _drop_temporary(lock, name) and settled:
            _clear_temporary_name(job)


def _locale_warnings(lock: TargetLock, name: str) -> list[str]:
    """Name how the encoding and locale of the temporary database `name` differ from the target's."""
    own = create.properties_of(lock.maintenance_session, lock.name)
    changes = create.properties_of(lock.maintenance_session, name).changes_from(own)
    return [f"The restored database has {changes}. {create.LOCALE_EFFECT}"] if changes else []


def _require_reachable(lock: TargetLock, name: str) -> None:
    """Check that a pooler in front of the server, if there is one, routes connections to the new database."""
    session = lock.maintenance_session
    if backend_pid(session) == session.info.backend_pid:
        return
    try:
        lock.open_session(name).close()
    except ConnectionFailed as error:
        raise JobFailed(
            f"{error} The pooler at {lock.conninfo.host_label} must accept connections to new databases (in "
            "PgBouncer, through a * entry under [databases]). Otherwise use the server's direct address."
        ) from error


def promote(
    lock: TargetLock, job: Job, spec: DestinationSpec, control: JobControl, name: str
) -> dict[str, Any]:
    """Give the restored database the target's name, and return columns for the history row."""
    lock.check()
    old = lock.database_oid(lock.name)
    if spec.mode == "new" and old is not None:
        raise JobFailed(
            f'A database named "{lock.name}" was created on {lock.conninfo.host_label} while the job was '
            "running. It was not changed. Choose another name."
        )
    restored_oid = lock.database_oid(name)
    if restored_oid is None:
        raise JobFailed(f'The temporary database "{name}" was dropped or renamed while the job was running.')
    renames = [Rename(name, lock.name, restored_oid)]
    columns: dict[str, Any] = NO_PREVIOUS_COLUMNS | {"landed_oid": restored_oid}
    if spec.mode != "new":
        if old is None:
            raise JobFailed(
                f'The database "{lock.name}" was dropped or renamed while the job was running. Restore '
                "again with `--mode new`."
            )
        kept = names.replaced_name(lock.name, "before", datetime.now(UTC), lock.has_database)
        renames.insert(0, Rename(lock.name, kept, old))
        until = datetime.now(UTC) + timedelta(days=spec.keep_days) if spec.keep_days else None
        columns |= {"kept_name": kept, "kept_oid": old, "kept_until": until}
    columns["landed_server"] = lock.server_identity()
    # Save the OIDs before the swap. If this worker dies, the next one uses them to find out whether the swap
    # took place.
    save_history(job, control, **columns)
    lock.close_target_session()
    first = partial(private.copy_access, lock.maintenance_session, lock.name, name) if spec.scrub else None
    sequences = spec.sequences if spec.sequences and spec.sequences.advances else None
    _swap(lock, renames, first, sequences)
    return columns | drop_empty_previous(lock, spec.mode, columns["kept_name"], columns["kept_oid"])


def _swap(
    lock: TargetLock,
    renames: list[Rename],
    first: Callable[[], None] | None,
    sequences: SequenceHandover | None,
) -> None:
    try:
        swap.swap_databases(lock.maintenance_session, renames, lock.open_session, first, sequences, lock)
    # Nothing was renamed. For example, the server may have run out of connections.
    except PgToolsError as error:
        raise JobFailed(str(error), **NO_SWAP_COLUMNS) from error
    except psycopg.Error as error:
        message = f"The swap failed, and no database was renamed: {first_line(error)}"
        raise JobFailed(message, **NO_SWAP_COLUMNS) from error


def drop_empty_previous(
    lock: TargetLock, mode: str, kept_name: str | None, kept_oid: int | None
) -> dict[str, Any]:
    """Drop the database that a restore in the mode "empty" replaced, as it holds nothing to keep.

    Return the columns to update in the history row.
    """
    if mode != "empty" or kept_name is None:
        return {}
    try:
        if lock.database_oid(kept_name) == kept_oid:
            create.drop_database(lock.maintenance_session, kept_name)
    except psycopg.Error as error:  # The restore has succeeded. The database is dropped when it expires.
        log.warning("could not drop the empty previous database %s: %s", kept_name, str(error).strip())
        return {}
    return dict(NO_PREVIOUS_COLUMNS)


def was_swapped(lock: TargetLock, row: Any) -> bool:
    """Return whether an earlier attempt of a job gave its restored database the target's name.

    `row` is the job's history row. Checking which database has the target's name is not enough, because
    another job may have replaced it since. Repeating the restore would then overwrite that job's result and
    lose track of the previous database.
    """
    if row.landed_oid is None:
        return False
    name = find_database_name(lock.any_session, row.landed_oid)
    if name is not None:
        return not names.is_temporary_name(name)
    return row.kept_oid is not None and find_database_name(lock.any_session, row.kept_oid) == row.kept_name


def was_target_replaced(lock: TargetLock, row: Any) -> bool:
    """Return whether another database has taken the target's name since this job's swap."""
    return bool(lock.database_oid(lock.name) != row.landed_oid)


def _drop_temporary(lock: TargetLock, name: str) -> bool:
    """Drop the temporary database, and return whether it is gone.

    After a swap no database has that name. The current session may be broken, so a failed drop is retried on
    a new one.
    """
    try:
        try:
            create.drop_database(lock.maintenance_session, name)
        except psycopg.Error:
            with lock.open_session() as another:
                # The server may still be running CREATE DATABASE for the broken session, and the database is
                # not visible until that ends. The name is unique to this attempt, so dropping it is safe even
                # if the job's claim was lost.
                sessions.terminate_own_sessions(another, lock.application_name, lambda: None, about=name)
                create.drop_database(another, name)
    except (psycopg.Error, PgToolsError, JobFailed) as error:
        log.warning("could not drop the temporary database %s: %s", name, str(error).strip())
        return False
    return True


def _clear_temporary_name(job: Job) -> None:
    """Clear the temporary database's name in the job's history row.

    If that fails, the upkeep process clears it later.
    """
    with suppress(ClaimLost, AlreadyEnded, Error), shared_connection():
        finish.save_progress(job, temporary_name=None)


@contextmanager
def _cancel_on_stop(session: Session, control: JobControl) -> Iterator[None]:
    """Cancel a long-running statement, such as CREATE DATABASE, when the job is stopped."""
    with control.kill_on_stop(lambda: sessions.cancel_statement(session)):
        try:
            yield
        except psycopg.errors.QueryCanceled:
            control.check()
            raise
