"""Validate and enqueue restores."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import models, transaction

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role, visible_to
from jobs.access.secrets import encrypt
from jobs.catalog import expired_runs
from jobs.catalog.encryption import require_key
from jobs.catalog.usable_copies import no_survivor_message
from jobs.connections.conninfo import conninfo_for
from jobs.databases.admission_rules import target_need
from jobs.errors import NotFound, ServiceError
from jobs.kinds import RESTORE
from jobs.models import BackupJob, Database, RestoreJob, Upload
from jobs.models.base import Queue
from jobs.models.history import Status
from jobs.models.storage import CopyState
from jobs.queue.admission import need_columns
from jobs.queue.enqueue import enqueue
from jobs.restore.held import find_holder
from jobs.restore.token_limits import require_allowed_target
from jobs.runtime.acceptance import accepted_risks, require_checks
from jobs.target import names
from jobs.target.protection import protected_by_address
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import mode_problems
from pgbr.postgres.restore.options import MODES


@dataclass(frozen=True)
class RestoreOrder:
    """A request to restore `backup` or `upload` into the database `target_name`.

    The restore uses the server and credentials of `database`. `mode` is one of `MODES`, and `flags` are those
    of `RestoreFlags`. `keys` are private keys for an encrypted source. `accept` names accepted risks.
    """

    database: Database
    mode: str
    target_name: str
    flags: Mapping[str, Any] = field(default_factory=dict)
    backup: BackupJob | None = None
    upload: Upload | None = None
    keys: Sequence[str] = field(default=(), repr=False)
    accept: Sequence[str] = ()
    is_loaded: bool = False  # A stopped job holds the loaded database, so no key is needed.


@transaction.atomic
def enqueue_restore(order: RestoreOrder, *, by: User) -> UUID:
    """Enqueue a restore for the database's owner and return the job's id.

    Raises `InvalidFlags` with every problem, `NotFound` or `ServiceError`.
    """
    require_role(by, Role.OPERATOR)
    require_visible(order.database, by)
    validate_target(order.mode, order.target_name)
    flags = RestoreFlags.from_dict(order.flags)
    if problems := mode_problems(flags, order.mode, plain=True):
        raise InvalidFlags(problems)
    conninfo = conninfo_for(order.database)
    require_allowed_target(by, conninfo, order.target_name, order.mode)
    refuse_protected(conninfo, order.target_name)
    payload = {
        "database_id": str(order.database.id),
        "database_name": order.database.name,
        "target_name": order.target_name,
        "mode": order.mode,
        "flags": require_checks(flags.for_new_job(order.mode).to_dict(), order.mode),
    } | _source_payload(order, by)
    accepted = accepted_risks(order.accept)
    payload |= accepted
    needs = need_columns([target_need(order.database.user_id, conninfo, order.target_name)])
    # The keys are erased when the job ends, whatever its final status (see `jobs.queue.sql`).
    job_id = enqueue(
        Queue.RESTORE,
        order.database.user_id,
        payload,
        kind=RESTORE,
        sealed_key=encrypt("\n".join(order.keys)),
        **needs,
    )
    record_action(
        by, "restore", order.database, job=str(job_id), mode=order.mode, target=order.target_name, **accepted
    )
    return job_id


def rerun_restore(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a restore like an earlier one. Raises `ServiceError` if its source or target is gone."""
    if row.database is None:
        raise ServiceError(f"The database {row.database_name!r} has been removed from pgbr.")
    if row.stored_backup is None and row.upload is None:
        raise ServiceError(f"The source of job {row.id}, {row.source_name!r}, no longer exists.")
    order = RestoreOrder(row.database, row.mode, row.target_name, row.flags, row.backup, row.upload)
    return enqueue_restore(replace(order, is_loaded=find_holder(row) is not None), by=by)


def require_visible(row: models.Model, by: User) -> None:
    if not visible_to(by, type(row)._default_manager.filter(pk=row.pk)).exists():
        raise NotFound(f"There is no {row._meta.verbose_name} {row.pk}.")


def validate_target(mode: str, name: str) -> None:
    if mode not in MODES:
        raise ServiceError(f"The restore mode must be one of {', '.join(MODES)}.")
    if problem := names.name_problem(name):
        raise ServiceError(problem)


def refuse_protected(conninfo: Conninfo, name: str) -> None:
    """Raise `ServiceError` if a restore's target has the address of a protected database.

    The worker also checks the database's identity once it has connected.
    """
    if reason := protected_by_address(conninfo, name):
        raise ServiceError(f"Cannot restore into this target: {reason}")


def _source_payload(order: RestoreOrder, by: User) -> dict[str, Any]:
    source = order.backup or order.upload
    if source is None:
        raise ServiceError("Select a backup or an uploaded file to restore.")
    if isinstance(source, BackupJob):
        found = backup_payload(source, by)
        require_same_owner(source, order.database)
    else:
        found = _upload_payload(source, order.database, by)
    if not order.is_loaded:
        require_key(source, order.keys)
    return found


def backup_payload(backup: BackupJob, by: User) -> dict[str, Any]:
    """Return the job payload fields that identify the backup to restore.

    The backup is locked against deletion for this transaction. Raises `NotFound`, or `ServiceError` if the
    backup cannot be restored.
    """
    require_visible(backup, by)
    require_dump(backup)
    _lock_backup(backup)
    if backup.status != Status.COMPLETED:
        raise ServiceError(
            f"The backup {backup.id} is {backup.get_status_display().lower()}. Only a completed backup can "
            "be restored."
        )
    return {"backup_id": str(backup.id), "source_name": describe_backup(backup), "source_size": backup.size}


def describe_backup(backup: BackupJob) -> str:
    """Return a job's `source_name`, such as "shop, 2026-01-02 03:04 UTC"."""
    moment = backup.started_at or backup.created_at
    scope = "" if backup.scope.is_full else f" ({backup.scope.label})"
    return f"{backup.database_name}, {moment:%Y-%m-%d %H:%M} UTC{scope}"


def require_dump(source: BackupJob | Upload) -> None:
    """Raise `ServiceError` for a base backup, which only a point-in-time recovery can use."""
    if isinstance(source, BackupJob) and source.is_base_backup:
        raise ServiceError(
            f"Backup {source.id} is a base backup of the server {source.database_name!r}, not a dump. "
            f"Recover with `{command('recover')}`, or test it with `{command('pitr drill')}`."
        )


def _lock_backup(backup: BackupJob) -> None:
    """Lock the backup, and raise `ServiceError` if it is being deleted or has no surviving copy.

    Deletion takes the same lock before it looks for jobs that need the backup.
    """
    locked = BackupJob.with_expired.select_for_update(no_key=True).filter(id=backup.id)
    if (row := locked.defer("log", "manifest").first()) and row.expired_at:
        raise ServiceError(expired_runs.explain(row))
    copies = set(backup.copies.values_list("state", flat=True))
    if CopyState.DELETING in copies and CopyState.GOOD not in copies:
        raise ServiceError(f"The backup {backup.id} is being deleted. Select another backup.")
    if message := no_survivor_message(backup):
        raise ServiceError(message)


def _upload_payload(upload: Upload, database: Database, by: User) -> dict[str, Any]:
    require_visible(upload, by)
    # Deletion takes the same lock before it looks for jobs that need the upload.
    upload = Upload.objects.select_for_update().get(pk=upload.pk)
    if upload.state != CopyState.GOOD:
        raise ServiceError(f"The upload {upload.name!r} is incomplete. Upload the file again.")
    require_same_owner(upload, database)
    return {"upload_id": str(upload.id), "source_name": upload.name, "source_size": upload.size}


def require_same_owner(source: BackupJob | Upload, database: Database) -> None:
    if source.user_id != database.user_id:
        raise ServiceError(
            f"The database {database.name!r} and the backup or upload belong to different users or teams. "
            "Add the database for the owner of the backup or upload."
        )
