"""Undo and redo restores and migrations, and drop the previous databases or rows that they keep."""

from __future__ import annotations

import logging
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any
from uuid import UUID

import psycopg
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.access.roles import Role, is_database_limited, require_all_databases, require_role, visible_to
from jobs.access.secrets import decrypt
from jobs.connections.conninfo import conninfo_for, parse_connection
from jobs.connections.metadata_database import run_directly
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.kinds import REFRESH, REPAIRS
from jobs.models import DeletedRepair, MigrationJob, QueuedJob, RestoreJob
from jobs.models.history import Status
from jobs.models.queue import IN_QUEUE
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.planning.policy import Policy
from jobs.restore.enqueue import refuse_protected, require_visible
from jobs.restore.extensions import pg_cron, timescaledb
from jobs.restore.held import drop_held
from jobs.restore.token_limits import require_own_target
from jobs.risks.found import FoundRisk
from jobs.risks.table import Effect
from jobs.runtime.acceptance import accepted_risks, read_accepted
from jobs.runtime.control import JobControl
from jobs.runtime.interface import HandBack, JobFailed
from jobs.runtime.request_limits import TimeLimitExceeded, interactive_call, time_limit, work_directory
from jobs.runtime.risk_log import RiskLog
from jobs.target import create, names, private
from jobs.target.commit import WILL_CHECK, CommitUnknown
from jobs.target.lock import TargetLock, lock_target
from jobs.target.protection import protection_reason
from jobs.target.sequence_handover import SequenceHandover
from jobs.target.swap import Rename, swap_databases
from jobs.target.undo_state import (
    REPLACED_LABELS,
    TargetJob,
    UndoAction,
    clear_previous,
    clear_swap_flag,
    detect_completed_swap,
    reconcile_swap,
    record_swap,
    restore_options,
    set_swap_flag,
)
from jobs.undo.kept_rows import drop_rows, switch_rows
from jobs.undo.swap_risks import require_accepted
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError
from pgbr.postgres.client.server_errors import exception_chain
from pgbr.postgres.introspect.server import system_identifier
from pgbr.util.text import MAX_NAMES_SHOWN, join_first

# Upkeep's time limits for one database and for all databases of one user. The server finishes a DROP DATABASE
# even if the client stops waiting.
PER_DATABASE_SECONDS, PER_USER_SECONDS = 120.0, 300
FOR_REDO = "Anything written since the restore is set aside for Redo."
FOR_UNDO = "Anything written since the Undo is set aside for the next one."

log = logging.getLogger(__name__)


class TargetBusy(Conflict):
    """A job, an Undo, a Redo or a drop is working on the target."""


def list_previous_databases(user: User) -> list[TargetJob]:
    """Return the restores and migrations that still keep what they replaced, newest first.

    Only jobs that the user may see are listed. This reads the history and does not contact the servers.
    """
    rows: list[TargetJob] = []
    for model in (RestoreJob, MigrationJob):
        rows += visible_to(user, model.objects.exclude(kept_name=None))
    return sorted(rows, key=lambda row: row.created_at, reverse=True)


def find_target_job(user: User, job_id: UUID) -> TargetJob:
    """Return a restore or migration that the user may see. Raises `NotFound`."""
    if restore := visible_to(user, RestoreJob.objects.filter(id=job_id)).first():
        return restore
    if migration := visible_to(user, MigrationJob.objects.filter(id=job_id)).first():
        return migration
    raise NotFound(f"Restore or migration {job_id} was not found.")


def undo(
    row: TargetJob,
    *,
    by: User,
    unlimited: bool = False,
    skip_conflicts: bool = False,
    keep_columns: Sequence[str] = (),
    accept: Sequence[str] = (),
) -> None:
    """Bring back the database or the rows that the job replaced, and keep what was restored.

    Swapping databases takes seconds. Copying rows back takes as long as restoring them, and is abandoned
    after a minute unless `unlimited` is true. Raises `NotFound`, `ServiceError` or `PgToolsError`. After an
    error, either nothing has changed or the next attempt detects the change.

    A repair is reversed only in the rows that it changed. If later writes conflict with that, this raises
    `Conflict`, unless `skip_conflicts` or `keep_columns` leave them alone (see `Policy`). It also does
    for risks that are not in `accept`.
    """
    if row.kept_name is not None and row.undone_at is not None:
        raise Conflict(
            f"Job {row.pk} has already been undone. The restored data is kept, so you can redo it."
        )
    policy = Policy(skip_conflicts, keep_columns=tuple(keep_columns))
    _undo_or_redo(row, by, "undo", policy, read_accepted(accept), unlimited=unlimited)


def redo(
    row: TargetJob,
    *,
    by: User,
    unlimited: bool = False,
    skip_conflicts: bool = False,
    keep_columns: Sequence[str] = (),
    accept: Sequence[str] = (),
) -> None:
    """Reverse an undo: bring back what was restored, and keep what it replaces.

    Raises the same errors as `undo`.
    """
    if row.kept_name is not None and row.undone_at is None:
        raise Conflict(f"Job {row.pk} was not undone, so there is nothing to redo.")
    policy = Policy(skip_conflicts, keep_columns=tuple(keep_columns))
    _undo_or_redo(row, by, "redo", policy, read_accepted(accept), unlimited=unlimited)


def _undo_or_redo(
    row: TargetJob, by: User, action: UndoAction, policy: Policy, accepted: list[str], *, unlimited: bool
) -> None:
    require_role(by, Role.OPERATOR)
    require_visible(row, by)
    if row.kept_name is None and row.temporary_name and row.status == Status.FAILED and not row.held_name:
        raise Conflict(f"It is not known yet whether job {row.pk} has changed its target. {WILL_CHECK}")
    if row.kept_name is None:
        raise ServiceError(f"Job {row.pk} has no previous database or rows, so there is nothing to undo.")
    if policy != Policy() and row.kind not in REPAIRS:
        raise ServiceError(f"Job {row.pk} is not a repair, so it has no conflicts to skip.")
    _require_within_token_limit(row, by)
    _refuse_unfinished(row)
    refuse_protected(target_conninfo(row), row.target_name)
    doing = "The undo" if action == "undo" else "The redo"
    limit = nullcontext(JobControl()) if unlimited and row.uses_undo_tables else interactive_call(by, doing)
    try:
        with limit as control, lock_job_target(row, control) as lock:
            _refuse_protected(lock, row.target_name, lock.inside)
            if row.uses_undo_tables:
                control.risks = RiskLog(accepted)
                switch_rows(lock, row, action, control, policy)
            else:
                try:
                    _swap_names(lock, row, action, accepted)
                finally:
                    _add_warnings(row, timescaledb.start_workers(lock))
    except ServiceError as error:
        for cause in exception_chain(error):
            if isinstance(cause, CommitUnknown):
                record_action(by, action, row, target=row.target_name, outcome="unknown")
                raise ServiceError(str(cause)) from error
        if not (isinstance(error, TimeLimitExceeded) and row.uses_undo_tables):
            raise
        alternative = command(f"undo {row.pk}{' --redo' if action == 'redo' else ''}")
        raise TimeLimitExceeded(f"{doing} took too long for a web request. Run `{alternative}`.") from error
    record_action(by, action, row, target=row.target_name, **accepted_risks(accepted))


def _require_within_token_limit(row: TargetJob, by: User) -> None:
    """Refuse a token with a database limit unless it could have started the job itself."""
    if not is_database_limited(by):
        return
    require_own_target(by, target_conninfo(row), row.target_name)
    source = row.backup or row.upload if isinstance(row, RestoreJob) else None
    if source and not visible_to(by, type(source)._base_manager.filter(pk=source.pk)).exists():
        require_all_databases(by, "change a restore of other data")


def undo_message(row: TargetJob) -> str:
    """Return the message that confirms an undo."""
    if isinstance(row, RestoreJob) and row.kind in REPAIRS:
        return _reversal_message(row, "undone")
    if table := _new_table(row):
        return f"The table {table} was removed from {row.target_name}."
    if row.uses_undo_tables:
        return (
            f"The selected tables in {row.target_name} are back in their state before the restore. {FOR_REDO}"
        )
    message = f"{row.target_name} is back in its state before the restore. {FOR_REDO}{_scheduler_note(row)}"
    return f"{message} {row.kind.undo_warning}." if row.kind.undo_warning else message


def redo_message(row: TargetJob) -> str:
    """Return the message that confirms a redo."""
    if isinstance(row, RestoreJob) and row.kind in REPAIRS:
        return _reversal_message(row, "redone")
    if table := _new_table(row):
        return f"The table {table} is back in {row.target_name}."
    if row.uses_undo_tables:
        return f"The selected tables in {row.target_name} have the restored rows again. {FOR_UNDO}"
    return f"{row.target_name} has the restored data again. {FOR_UNDO}{_scheduler_note(row)}"


def _new_table(row: TargetJob) -> object:
    return restore_options(row).get("as_table")


def _reversal_message(row: RestoreJob, verb: str) -> str:
    result = row.repair_record.undo
    tables = join_first(
        [str(table) for table in RepairReport.from_dict(result).tables], MAX_NAMES_SHOWN, "; "
    )
    left = [risk.text for risk in left_by_reversal(row)]
    return " ".join([f"The repair of {row.target_name} was {verb} ({tables}).", *left, *result["warnings"]])


def left_by_reversal(row: TargetJob) -> list[FoundRisk]:
    """Return the damage that the last Undo or Redo of a repair has left."""
    result = row.repair_record.undo if isinstance(row, RestoreJob) else {}
    risks = map(FoundRisk.from_dict, result.get("risks", ()))
    return [risk for risk in risks if risk.effect == Effect.UNFINISHED]


def _scheduler_note(row: TargetJob) -> str:
    """Repeat the job's warning about pg_cron's scheduler, which every swap disconnects."""
    stops = any(str(warning).startswith(pg_cron.SCHEDULER_STOPS) for warning in row.warnings)
    return f" {pg_cron.SCHEDULER_STOPS}." if stops else ""


def _add_warnings(row: TargetJob, found: Sequence[str]) -> None:
    if warnings := [one for one in found if one not in row.warnings]:
        row.warnings = [*row.warnings, *warnings]
        row.save(update_fields=["warnings"])


def drop_previous(row: TargetJob, *, by: User) -> str:
    """Permanently drop the data that a job keeps for Undo or the database that it holds. Return a message.

    Raises `NotFound`, `ServiceError` or `PgToolsError`.
    """
    require_role(by, Role.ADMIN)
    require_visible(row, by)
    _require_within_token_limit(row, by)
    _refuse_unfinished(row)
    with interactive_call(by, "Dropping the previous data") as control:
        if isinstance(row, RestoreJob) and row.held_name:
            with lock_job_target(row, control) as lock:
                message = drop_held(lock, row)
        else:
            _require_previous_name(row)
            with lock_job_target(row, control) as lock:
                message = _drop_previous(lock, row, control)
    record_action(by, "drop kept", row, target=row.target_name)
    return message


@transaction.atomic
def delete_job(row: TargetJob, *, by: User) -> None:
    """Delete a restore or migration job from the history.

    Raises `NotFound`. Raises `ServiceError` if the job is unfinished or still has a previous or temporary
    database, which would otherwise be orphaned.
    """
    require_role(by, Role.ADMIN)
    require_visible(row, by)
    _refuse_unfinished(row)
    if row.kept_name is not None:
        raise ServiceError(f'Job {row.pk} still keeps "{row.kept_name}" for Undo. Drop that first.')
    if row.held_name:
        raise ServiceError(f'Job {row.pk} still holds "{row.held_name}". Drop that first.')
    if row.temporary_name is not None:
        raise ServiceError(
            f'Job {row.pk} may have left "{row.temporary_name}" on the server. pgbr drops it as soon as the '
            "server is reachable. Delete the job after that."
        )
    record_action(by, "delete", row, target=row.target_name)
    DeletedRepair.remember(RestoreJob.objects.filter(id=row.id))
    row.delete()


def drop_expired() -> int:
    """Drop the expired databases and rows that were kept for undo, and return how many were dropped.

    This is an upkeep task. Failures are retried on its next run.
    """
    count = 0
    for row in iterate_fairly(kept_until__lt=Now(), kept_name__isnull=False):
        try:
            expire_previous(row)
            count += 1
        except (ServiceError, PgToolsError, CannotDecrypt) as error:
            log.warning("could not drop the previous database %s: %s", row.kept_name, error)
    return count


def expire_previous(row: TargetJob) -> None:
    """Drop the expired data that a finished job keeps for Undo, without a user's request."""
    _refuse_unfinished(row)
    with (
        time_limit(PER_DATABASE_SECONDS, "Dropping the previous data") as control,
        lock_job_target(row, control) as lock,
    ):
        # An undo or redo restarts the period. It may have run since the row was read, or not be recorded yet.
        if not type(row).objects.filter(pk=row.pk, kept_until__lte=Now(), changing=False).exists():
            raise Conflict(f"An undo, redo or drop of job {row.pk} came first.")
        _drop_previous(lock, row, control)


def iterate_fairly(**filters: object) -> Iterator[TargetJob]:
    """Yield the restores and migrations that match the queryset `filters`, in random order.

    A user's remaining jobs are skipped once the caller has spent PER_USER_SECONDS on that user. This keeps
    one user's unreachable servers from delaying the task for everyone else.
    """
    rows: list[TargetJob] = [*RestoreJob.objects.filter(**filters), *MigrationJob.objects.filter(**filters)]
    spent: Counter[int] = Counter()
    for row in random.sample(rows, len(rows)):  # nosec B311  # The order is not security-sensitive.
        if spent[row.user_id] < PER_USER_SECONDS:
            started = time.monotonic()
            yield row
            spent[row.user_id] += round(time.monotonic() - started)


def _swap_names(lock: TargetLock, row: TargetJob, action: UndoAction, accepted: list[str]) -> None:
    if detect_completed_swap(lock, row, action):
        return
    target_oid, kept_oid = lock.database_oid(row.target_name), lock.database_oid(row.kept_name or "")
    if target_oid is None or target_oid != row.landed_oid or kept_oid is None or kept_oid != row.kept_oid:
        raise ServiceError(
            f'The databases "{row.target_name}" and "{row.kept_name}" on {lock.conninfo.host_label} are no '
            "longer the ones that this job swapped. One of them was renamed, dropped or replaced. Nothing "
            "was changed."
        )
    require_accepted(lock, row, action, accepted)
    lock.reserve_for_swap()
    new_kept_name = names.replaced_name(
        row.target_name, REPLACED_LABELS[action], datetime.now(UTC), lock.has_database
    )
    set_swap_flag(row)
    lock.close_target_session()
    renames = [
        Rename(row.target_name, new_kept_name, target_oid),
        Rename(row.kept_name or "", row.target_name, kept_oid),
    ]
    first = None
    if row.kind is REFRESH:
        first = partial(
            private.switch_connections, lock.maintenance_session, row.target_name, row.kept_name or ""
        )
    sequences = None
    if restore_options(row).get("advance_sequences"):
        sequences = SequenceHandover(lock, advances=True)
    try:
        swap_databases(lock.maintenance_session, renames, lock.open_session, first, sequences, lock)
    except psycopg.Error as error:
        clear_swap_flag(row)
        raise ServiceError(f"The swap failed, and nothing was changed: {error}") from error
    record_swap(row, new_kept_name, target_oid, action)
    if sequences:
        _add_warnings(row, [f"{action.capitalize()}: {warning}" for warning in sequences.warnings])


def _drop_previous(lock: TargetLock, row: TargetJob, control: JobControl) -> str:
    row.refresh_from_db(fields=["kept_name"])
    name = _require_previous_name(row)  # The previous holder of the lock may have dropped it.
    dropped = drop_rows(lock, row, control) if row.uses_undo_tables else _drop_database(lock, row)
    clear_previous(row)
    if dropped:
        return f"Dropped {name}."
    message = (
        f'Nothing was dropped, because "{name}" was not found on {lock.conninfo.host_label}. The job no '
        "longer keeps it. If the database was renamed or moved, drop the kept data there manually."
    )
    _add_warnings(row, [message])
    return message


def _drop_database(lock: TargetLock, row: TargetJob) -> bool:
    """Drop the previous database, and return whether it was found."""
    if reconcile_swap(lock, row):
        _refuse_changed_previous(row)
        return True
    name = _require_previous_name(row)
    found = lock.database_oid(name)
    if found is None:
        return False
    if found != row.kept_oid:
        raise ServiceError(
            f'"{name}" on {lock.conninfo.host_label} is not this job\'s previous database, so it was not '
            "dropped."
        )
    refuse_protected(lock.conninfo, name)
    with suppress(ConnectionFailed), lock.open_session(name) as inside:
        _refuse_protected(lock, name, inside)
    set_swap_flag(row)
    create.drop_database(lock.maintenance_session, name)
    return True


def _require_previous_name(row: TargetJob) -> str:
    """Return the name of the previous database. Raises `ServiceError` if there is none."""
    if row.kept_name is None:
        raise ServiceError(f"Job {row.pk} has no previous database or rows.")
    return row.kept_name


def _refuse_changed_previous(row: TargetJob) -> None:
    if row.kept_name is not None:
        raise ServiceError(
            f"An interrupted undo or redo of job {row.pk} had been applied, so the job now keeps "
            f'"{row.kept_name}". Nothing was dropped. Check the job, then try again.'
        )


def _refuse_unfinished(row: TargetJob) -> None:
    if QueuedJob.objects.filter(id=row.pk, status__in=IN_QUEUE).exists():
        raise Conflict(f"Job {row.pk} has not finished. Wait for it or cancel it.")


def _refuse_protected(lock: TargetLock, name: str, inside: Session | None) -> None:
    identifier = system_identifier(lock.any_session)
    if reason := protection_reason(lock.conninfo, name, identifier, inside, lock.folder, run_directly):
        raise ServiceError(f"Nothing was changed: {reason}")


@contextmanager
def lock_job_target(row: TargetJob, control: JobControl) -> Iterator[TargetLock]:
    """Lock the job's target as a worker does. Raises `TargetBusy` or another `ServiceError`."""
    conninfo = target_conninfo(row)
    try:
        with (
            work_directory("undo") as folder,
            lock_target(
                conninfo, row.target_name, folder, row.pk, row.created_at, control, job_finished=True
            ) as lock,
        ):
            yield lock
    except HandBack as busy:
        raise TargetBusy(f"The target is busy, so try again later. {busy}") from busy
    except JobFailed as error:
        raise ServiceError(str(error)) from error
    except psycopg.Error as error:
        raise ServiceError(f"{conninfo.host_label} returned an error: {str(error).strip()}") from error


def target_conninfo(row: TargetJob) -> Conninfo:
    if isinstance(row, MigrationJob) and row.target_sealed_url:
        return parse_connection(decrypt(row.target_sealed_url, "The target URL"), owner=row.user)
    database: Any = row.target_database if isinstance(row, MigrationJob) else row.database
    if database is None:
        raise ServiceError(
            "The target of this job has been removed from pgbr. Rename or drop the databases on the server "
            "manually."
        )
    return conninfo_for(database)
