"""The database that a restore writes into, and how that database becomes the target.

A restore "beside" the target writes into a temporary database, which takes the target's name in one step on
success. A restore "in place" writes into the target itself, normally in a single transaction.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import psycopg
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed, PgToolsError
from jobs.processors.at_target import creation, names, sessions, strays, swap
from jobs.processors.at_target.creation import Properties
from jobs.processors.at_target.lock import Hold, name_of, oid_of
from jobs.processors.at_target.sessions import Session
from jobs.processors.at_target.swap import Rename
from jobs.processors.base import JobFailed
from jobs.processors.control import Control
from jobs.queue import finish
from jobs.queue.connections import borrowed
from jobs.queue.rows import AlreadyEnded, ClaimLost, Job

# A server that has crashed needs time to restart.
ASK_TIMES, ASK_SECONDS = 15, 2.0
NOTHING_KEPT: dict[str, Any] = {"kept_name": None, "kept_oid": None, "kept_until": None}
NOTHING_LANDED: dict[str, Any] = NOTHING_KEPT | {"landed_oid": None}
LEFTOVERS = "SELECT datname FROM pg_catalog.pg_database WHERE pg_catalog.starts_with(datname::text, %s)"

log = logging.getLogger(__name__)


class Undecided(JobFailed):
    """The connection was lost during the swap, and it is unknown whether the swap was committed."""


@dataclass
class Landing:
    """The database that the tools write into, which is reached through `conninfo`.

    `beside` is true for a temporary database. With `single_transaction`, a rollback undoes the whole restore.
    """

    conninfo: Conninfo
    beside: bool
    single_transaction: bool
    land: Callable[[], dict[str, Any]]  # makes it the target; returns columns for the history row
    warnings: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Wish:
    """The options for creating a job's destination and making it the target.

    `settings` are the source database's settings by name. If `look` is given, it is called to inspect the
    restored database, which is then dropped instead of becoming the target.
    """

    mode: str
    beside: bool
    single_transaction: bool
    keep_days: int
    properties: Properties
    # The owner of a new database, or "" for the connecting role. A replaced database keeps its owner.
    owner: str
    settings: Mapping[str, Any]
    look: Callable[[Landing], None] | None = None


def remember(job: Job, control: Control, **columns: Any) -> None:
    """Save columns to the history row, retrying while the metadata database is unreachable.

    Raises `ClaimLost`, without saving anything, if another worker has taken over the job.
    """
    control.patiently(lambda: finish.progress(job, **columns))


def clear_leftovers(hold: Hold, job_id: UUID) -> None:
    """Drop the temporary databases that earlier attempts of this job left behind."""
    if hold.session is None:
        return
    for (name,) in hold.session.execute(LEFTOVERS, [names.temporary_prefix(job_id)]).fetchall():
        creation.drop(hold.session, name)


@contextmanager
def landing(hold: Hold, job: Job, wish: Wish, control: Control) -> Iterator[Landing]:
    """Yield the database to restore into, creating a temporary one if needed.

    On exit the temporary database is dropped. If that fails, its name stays in the history row for later
    cleanup. Raises `JobFailed`.
    """
    if not wish.beside:
        remember(job, control, touched_at=Now())
        strays.end_late(hold.session or hold.inside_or_fail(), hold.name, hold.application_name, hold.pids)
        inside = hold.conninfo.replace_database(hold.name)
        yield Landing(inside, False, wish.single_transaction, dict)
        return
    name = names.temporary(job.id, job.claim_id)
    remember(job, control, temporary_name=name)
    settled = True
    try:
        place = Landing(hold.conninfo.replace_database(name), True, wish.single_transaction, dict)
        owner = wish.owner if wish.mode == "new" else creation.owner_of(hold.orders, hold.name)
        tablespace = "" if wish.mode == "new" else creation.tablespace_of(hold.orders, hold.name)
        with _cancelling(hold.orders, control):
            place.warnings += creation.create(hold.orders, name, wish.properties, owner, tablespace)
        place.land = lambda: _take_place(hold, job, wish, control, name, place.warnings)
        yield place
    except Undecided:
        settled = False
        raise
    finally:
        if _dropped(hold, name) and settled:
            _forget_temporary(job)


def _take_place(
    hold: Hold, job: Job, wish: Wish, control: Control, name: str, warnings: list[str]
) -> dict[str, Any]:
    """Give the restored database the target's name, and return columns for the history row."""
    hold.check()
    session = hold.orders
    old = hold.oid(hold.name)
    if wish.mode == "new" and old is not None:
        raise JobFailed(
            f'A database called "{hold.name}" was created at {hold.conninfo.host_label} meanwhile. It was '
            "left alone. Choose another name."
        )
    landed = hold.oid(name)
    if landed is None:
        raise JobFailed(f'The database "{name}", which was being restored, was dropped or renamed meanwhile.')
    renames = [Rename(name, hold.name, landed)]
    columns: dict[str, Any] = NOTHING_KEPT | {"landed_oid": landed}
    if wish.mode != "new":
        if old is None:
            raise JobFailed(
                f'The database "{hold.name}" was dropped or renamed meanwhile. Restore it as a new one.'
            )
        warnings += creation.take_over(session, hold.name, name)
        kept = names.aside(hold.name, "before", datetime.now(UTC), hold.has)
        renames.insert(0, Rename(hold.name, kept, old))
        until = datetime.now(UTC) + timedelta(days=wish.keep_days) if wish.keep_days else None
        columns |= {"kept_name": kept, "kept_oid": old, "kept_until": until}
    # Save the OIDs before the swap. If this worker dies, the next one uses them to find out whether the swap
    # took place.
    remember(job, control, **columns)
    hold.leave_inside()
    _swap(hold, renames, columns["landed_oid"], control)
    return columns | settle(hold, wish.mode, columns["kept_name"], columns["kept_oid"])


def _swap(hold: Hold, renames: list[Rename], landed_oid: int, control: Control) -> None:
    try:
        swap.swap(hold.orders, renames, hold.open)
    # Nothing was renamed. For example, the server may have run out of connections.
    except PgToolsError as error:
        raise JobFailed(str(error), **NOTHING_LANDED) from error
    except psycopg.Error as error:
        # The COMMIT may have succeeded even though its response was lost.
        if _has_landed(hold, landed_oid, control):
            return
        reason = str(error).strip().partition("\n")[0]
        raise JobFailed(
            f"The server broke off while names were changed, which was not done: {reason}", **NOTHING_LANDED
        ) from error


def _has_landed(hold: Hold, oid: int, control: Control) -> bool:
    """Return whether the swap was committed, retrying while the server may be restarting.

    Raises `Undecided` if the server stays unreachable.
    """
    for _ in range(ASK_TIMES):
        try:
            with hold.open() as session:
                return oid_of(session, hold.name) == oid
        except (psycopg.Error, ConnectionFailed) as error:
            trouble: Exception = error
        if control.wait(ASK_SECONDS):
            break
    raise Undecided(
        f"The connection to {hold.conninfo.host_label} broke while names were changed, and since then nobody "
        f'could ask whether they were: "{hold.name}" is either the database of before or the restored one. '
        "pgbr goes on asking, and will say it here."
    ) from trouble


def settle(hold: Hold, mode: str, kept_name: str | None, kept_oid: int | None) -> dict[str, Any]:
    """Drop the previous database if the mode is "empty", because it holds nothing worth keeping.

    Return the columns to update in the history row.
    """
    if mode != "empty" or kept_name is None:
        return {}
    try:
        if hold.oid(kept_name) == kept_oid:
            creation.drop(hold.orders, kept_name)
    except psycopg.Error as error:  # The restore has succeeded. The database is dropped when it expires.
        log.warning("the emptied database %s is not dropped yet: %s", kept_name, str(error).strip())
        return {}
    return dict(NOTHING_KEPT)


def already_landed(hold: Hold, row: Any) -> bool:
    """Return whether an earlier attempt of the job with the history row `row` completed the swap.

    Checking which database has the target's name is not enough, because another job may have replaced it
    since. Repeating the restore would then overwrite that job's result and lose track of the previous
    database.
    """
    if row.landed_oid is None or hold.session is None:
        return False
    name = name_of(hold.session, row.landed_oid)
    if name is not None:
        return not name.startswith(names.temporary_prefix(row.pk))
    return row.kept_oid is not None and name_of(hold.session, row.kept_oid) == row.kept_name


def replaced_since(hold: Hold, row: Any) -> bool:
    """Return whether another database has taken the target's name since this job's swap."""
    return bool(hold.oid(hold.name) != row.landed_oid)


def _dropped(hold: Hold, name: str) -> bool:
    """Drop the temporary database, and return whether it is gone.

    After a swap no database has that name. The current session may be broken, so a failed drop is retried on
    a new one.
    """
    try:
        try:
            creation.drop(hold.orders, name)
        except psycopg.Error:
            with hold.open() as another:
                # The server may still be running CREATE DATABASE for the broken session, and the database is
                # not visible until that ends. The name is unique to this attempt, so dropping it is safe even
                # if the job's claim was lost.
                sessions.end_own(another, hold.application_name, lambda: None, about=name)
                creation.drop(another, name)
    except (psycopg.Error, PgToolsError, JobFailed) as error:
        log.warning("the temporary database %s may be left behind: %s", name, str(error).strip())
        return False
    return True


def _forget_temporary(job: Job) -> None:
    """Clear the temporary name in the history row. If that fails, upkeep clears it later."""
    with suppress(ClaimLost, AlreadyEnded, Error), borrowed():
        finish.progress(job, temporary_name=None)


@contextmanager
def _cancelling(session: Session, control: Control) -> Iterator[None]:
    """Cancel a long-running statement, such as CREATE DATABASE, when the job is stopped."""
    with control.killing(lambda: sessions.cancel(session)):
        try:
            yield
        except psycopg.errors.QueryCanceled:
            control.check()
            raise
