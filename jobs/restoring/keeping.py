"""Undo and redo restores and migrations, and drop the previous databases or rows that they keep."""

from __future__ import annotations

import logging
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from typing import Any

import psycopg
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models.functions import Now

from jobs.crypto import CannotDecrypt
from jobs.models import MigrationJob, QueuedJob, RestoreJob
from jobs.models.queue import IN_QUEUE
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed, PgToolsError
from jobs.pgtools.server import system_identifier
from jobs.processors.at_target import creation, names
from jobs.processors.at_target.lock import Hold, held, oid_of
from jobs.processors.at_target.protection import why_protected
from jobs.processors.at_target.sessions import Session
from jobs.processors.at_target.swap import Rename, swap
from jobs.processors.base import HandBack, JobFailed
from jobs.processors.control import Control
from jobs.processors.own import directly
from jobs.restoring.kept_rows import drop_rows, switch_rows
from jobs.restoring.orders import refuse_protected, require_visible
from jobs.restoring.remembering import (
    PUT_ASIDE,
    Act,
    Row,
    begin,
    calm,
    keeps_nothing,
    recognise,
    remember,
    settle,
)
from jobs.roles import Role, require
from jobs.secrets import unseal
from jobs.services import ServiceError, record, visible_to
from jobs.targets import conninfo_for, parse
from jobs.waiting import TookTooLong, awaited, scratch_folder, within
from pgbr.invocation import command

# Upkeep's time limits for one database and for all databases of one user. The server finishes a DROP DATABASE
# even if the client stops waiting.
EACH_SECONDS, ACCOUNT_SECONDS = 120.0, 300

log = logging.getLogger(__name__)


def kept(user: User) -> list[Row]:
    """Return the jobs that still keep a previous database according to the history, newest first."""
    rows: list[Row] = []
    for model in (RestoreJob, MigrationJob):
        rows += visible_to(user, model.objects.exclude(kept_name=None))
    return sorted(rows, key=lambda row: row.created_at, reverse=True)


def undo(row: Row, *, by: User, unlimited: bool = False) -> None:
    """Bring back the database or the rows that the job replaced, and keep what was restored.

    Swapping databases takes seconds. Copying rows back takes as long as restoring them, and is abandoned
    after a minute unless `unlimited` is true. Raises `NotFound`, `ServiceError` or `PgToolsError`. After an
    error, either nothing has changed or the next attempt detects the change.
    """
    if row.kept_name is not None and row.undone_at is not None:
        raise ServiceError(f"Job {row.pk} is undone already. What it had restored is kept: it can be redone.")
    _swap(row, by, "undo", unlimited=unlimited)


def redo(row: Row, *, by: User, unlimited: bool = False) -> None:
    """Reverse an undo: bring back what was restored, and keep what it replaces.

    Raises the same errors as `undo`.
    """
    if row.kept_name is not None and row.undone_at is None:
        raise ServiceError(f"Job {row.pk} was not undone, so there is nothing to redo.")
    _swap(row, by, "redo", unlimited=unlimited)


def _swap(row: Row, by: User, act: Act, *, unlimited: bool) -> None:
    require(by, Role.OPERATOR)
    require_visible(row, by)
    if row.kept_name is None:
        raise ServiceError(
            f"Job {row.pk} keeps no replaced database (any more), so there is nothing to go back to."
        )
    _refuse_unfinished(row)
    refuse_protected(_conninfo(row), row.target_name)
    doing = "Undoing it" if act == "undo" else "Redoing it"
    limit = nullcontext(Control()) if unlimited and row.keeps_rows else awaited(by, doing)
    try:
        with limit as control, holding(row, control) as hold:
            _refuse_protected(hold, row.target_name, hold.inside)
            if row.keeps_rows:
                switch_rows(hold, row, act, control)
            else:
                _swap_names(hold, row, act)
    except TookTooLong as error:
        if not row.keeps_rows:
            raise
        instead = command(f"undo_restore {row.pk}{' --redo' if act == 'redo' else ''}")
        raise TookTooLong(f"{doing} took too long for a web request. Run `{instead}`.") from error
    record(by, act, row, target=row.target_name)


def undone(row: Row) -> str:
    """Return the message that confirms an undo."""
    if row.keeps_rows:
        return f"The selected tables in {row.target_name} are back in their state before the restore."
    return f"{row.target_name} is again what it was before."


def redone(row: Row) -> str:
    """Return the message that confirms a redo."""
    if row.keeps_rows:
        return f"The selected tables in {row.target_name} have the restored rows again."
    return f"{row.target_name} is again what was restored."


def drop_kept(row: Row, *, by: User) -> None:
    """Permanently drop the previous database or rows that a job keeps.

    Raises `NotFound`, `ServiceError` or `PgToolsError`.
    """
    require(by, Role.ADMIN)
    require_visible(row, by)
    _refuse_unfinished(row)
    with awaited(by, "Dropping it") as control:
        _drop(row, control)
    record(by, "drop kept", row, target=row.target_name)


@transaction.atomic
def forget(row: Row, *, by: User) -> None:
    """Delete a job from the history.

    Raises `NotFound`. Raises `ServiceError` if the job is unfinished or still has a previous or temporary
    database, which would otherwise be orphaned.
    """
    require(by, Role.ADMIN)
    require_visible(row, by)
    _refuse_unfinished(row)
    if row.kept_name is not None:
        raise ServiceError(f'Job {row.pk} still keeps "{row.kept_name}": drop that first.')
    if row.temporary_name is not None:
        raise ServiceError(
            f'Job {row.pk} may have left "{row.temporary_name}" behind, which pgbr drops as soon as the '
            "server can be reached: delete the job after that."
        )
    record(by, "delete", row, target=row.target_name)
    row.delete()


def drop_expired() -> int:
    """Drop the previous databases that have expired, and return how many were dropped.

    This is an upkeep task. Failures are retried on its next run.
    """
    count = 0
    rows: list[Row] = []
    for model in (RestoreJob, MigrationJob):
        rows += model.objects.filter(kept_until__lt=Now()).exclude(kept_name=None)
    for row in in_turns(rows):
        try:
            _refuse_unfinished(row)
            with within(EACH_SECONDS, "Dropping it") as control:
                _drop(row, control)
            count += 1
        except (ServiceError, PgToolsError, CannotDecrypt) as error:
            log.warning("the kept database %s is not dropped yet: %s", row.kept_name, error)
    return count


def in_turns(rows: Sequence[Row]) -> Iterator[Row]:
    """Yield the rows in random order, skipping a user's rows once they have used ACCOUNT_SECONDS.

    This keeps one user's unreachable servers from delaying the task for everyone else.
    """
    spent: Counter[int] = Counter()
    for row in random.sample(rows, len(rows)):  # nosec B311  # The order is not security-sensitive.
        if spent[row.user_id] < ACCOUNT_SECONDS:
            started = time.monotonic()
            yield row
            spent[row.user_id] += round(time.monotonic() - started)


def _swap_names(hold: Hold, row: Row, act: Act) -> None:
    if recognise(hold, row, act):
        return
    now, back = hold.oid(row.target_name), hold.oid(row.kept_name or "")
    if now is None or now != row.landed_oid or back is None or back != row.kept_oid:
        raise ServiceError(
            f'The databases "{row.target_name}" and "{row.kept_name}" at {hold.conninfo.host_label} are '
            "not those that this job left there: somebody renamed, dropped or replaced them since. Nothing "
            "was done."
        )
    aside = names.aside(row.target_name, PUT_ASIDE[act], datetime.now(UTC), hold.has)
    begin(row)
    hold.leave_inside()
    renames = [Rename(row.target_name, aside, now), Rename(row.kept_name or "", row.target_name, back)]
    try:
        swap(hold.orders, renames, hold.open)
    except psycopg.Error as error:
        # The COMMIT may have succeeded even though its response was lost.
        with hold.open() as another:
            if oid_of(another, row.target_name) != back:
                calm(row)
                raise ServiceError(f"The server broke off, and nothing was changed: {error}") from error
    remember(row, aside, now, act)


def _drop(row: Row, control: Control) -> None:
    _kept_name(row)
    with holding(row, control) as hold:
        if row.keeps_rows:
            drop_rows(hold, row, control)
            return
        if settle(hold, row):
            _refuse_another(row)
            return
        name = _kept_name(row)  # The previous holder of the lock may have dropped it.
        found = hold.oid(name)
        if found is not None and found != row.kept_oid:
            raise ServiceError(
                f'"{name}" at {hold.conninfo.host_label} is not the database that this job kept: '
                "it was left alone."
            )
        if found is not None:
            refuse_protected(hold.conninfo, name)
            with suppress(ConnectionFailed), hold.open(name) as inside:
                _refuse_protected(hold, name, inside)
        begin(row)
        creation.drop(hold.orders, name)
        keeps_nothing(row)


def _kept_name(row: Row) -> str:
    """Return the name of the previous database. Raises `ServiceError` if there is none."""
    if row.kept_name is None:
        raise ServiceError(f"Job {row.pk} keeps no replaced database (any more).")
    return row.kept_name


def _refuse_another(row: Row) -> None:
    if row.kept_name is not None:
        raise ServiceError(
            f"An undo or redo of job {row.pk} had been cut off and was done all the same: what it keeps now "
            f'is "{row.kept_name}". Nothing was dropped; look again.'
        )


def _refuse_unfinished(row: Row) -> None:
    if QueuedJob.objects.filter(id=row.pk, status__in=IN_QUEUE).exists():
        raise ServiceError(f"Job {row.pk} has not ended yet: wait for it, or cancel it.")


def _refuse_protected(hold: Hold, name: str, inside: Session | None) -> None:
    identifier = system_identifier(hold.session or hold.inside_or_fail())
    if reason := why_protected(hold.conninfo, name, identifier, inside, hold.folder, directly):
        raise ServiceError(f"Nothing was done: {reason}")


@contextmanager
def holding(row: Row, control: Control) -> Iterator[Hold]:
    """Lock the job's target as a worker does. Raises `ServiceError` if a job is writing to it."""
    conninfo = _conninfo(row)
    try:
        with (
            scratch_folder("undo") as folder,
            held(conninfo, row.target_name, folder, row.pk, row.created_at, control) as hold,
        ):
            yield hold
    except HandBack as busy:
        raise ServiceError(f"Not now: {busy}") from busy
    except JobFailed as error:
        raise ServiceError(str(error)) from error
    except psycopg.Error as error:
        raise ServiceError(f"{conninfo.host_label} gave an error: {str(error).strip()}") from error


def _conninfo(row: Row) -> Conninfo:
    if isinstance(row, MigrationJob) and row.target_sealed_url:
        return parse(unseal(row.target_sealed_url, "The URL of the target"), owner=row.user)
    database: Any = row.target_database if isinstance(row, MigrationJob) else row.database
    if database is None:
        raise ServiceError("The connection that this job used is not registered any more: rename it by hand.")
    return conninfo_for(database)
