"""Rerunning of a finished job as a new job."""

from __future__ import annotations

from dataclasses import asdict
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.audit import record_action
from jobs.backup.enqueue import enqueue_backup
from jobs.catalog.expiry import KeepOptions
from jobs.catalog.storages import usable_storages
from jobs.drill.enqueue import rerun_drill
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.migrate.enqueue import rerun_migration
from jobs.models import BackupCopy, BackupJob, HistoryRow, MigrationJob, QueuedJob, RestoreJob, WritingRow
from jobs.models.history import HISTORY
from jobs.pgtools.restore.options import DESTRUCTIVE_MODES
from jobs.pitr.base_backup.enqueue import rerun_base_backup
from jobs.pitr.recovery.drill import rerun_pitr_drill
from jobs.pitr.recovery.enqueue import rerun_recovery
from jobs.restore.enqueue import rerun_restore
from jobs.roles import Role, require_role, visible_to


class Unconfirmed(ServiceError):
    """The rerun would change a database that contains data, and needs confirmation.

    `name` is the name of that database.
    """

    def __init__(self, row: WritingRow) -> None:
        self.name = row.target_name
        self.what = f'This {row._meta.verbose_name} modifies the database "{self.name}" (mode: {row.mode})'
        advice = "Confirm by typing that name on the job's page, or use rerun_job --yes."
        super().__init__(f"{self.what}. {advice}")


@transaction.atomic
def rerun_job(job_id: UUID, *, by: User, confirmed: bool = False) -> UUID:
    """Enqueue a new job with the payload of a finished one, and return its id.

    `confirmed` means that the user has agreed to replace or change the target again. Raise `NotFound`,
    `Unconfirmed` or `ServiceError`.
    """
    require_role(by, Role.OPERATOR)
    row = _find_history_row(job_id, by)
    if row.status in {"pending", "running"}:
        raise Conflict(f"Job {job_id} has not finished. Cancel it or wait for it to finish.")
    if isinstance(row, WritingRow) and row.mode in DESTRUCTIVE_MODES and not confirmed:
        raise Unconfirmed(row)
    new = _enqueue_again(row, by)
    record_action(by, "rerun", row, job=str(new))
    return new


def _enqueue_again(row: HistoryRow, by: User) -> UUID:
    if isinstance(row, RestoreJob) and row.recovery is not None:
        return rerun_pitr_drill(row, by=by) if row.is_drill else rerun_recovery(row, by=by)
    if isinstance(row, RestoreJob):
        return rerun_drill(row, by=by) if row.is_drill else rerun_restore(row, by=by)
    if isinstance(row, MigrationJob):
        return rerun_migration(row, by=by)
    assert isinstance(row, BackupJob)  # noqa: S101  # The third kind of history row.
    if row.is_base_backup:
        return rerun_base_backup(row, by=by)
    database = row.database
    if database is None:
        raise ServiceError(f"The database {row.database_name!r} of job {row.id} has been removed from pgbr.")
    storage = None  # If the job specified no storage, the rerun uses the database's current one.
    if storage_id := _original_storage_id(row.id):
        storage = usable_storages(database.user).filter(id=storage_id).first()
        if storage is None:
            raise ServiceError(
                f"The storage selected for job {row.id} no longer exists. Start a new backup of "
                f"{database.name!r} and select another storage."
            )
    seal_to, keep = _original_recipients(row), asdict(KeepOptions.for_rerun(row))
    return enqueue_backup(database, row.flags, by=by, storage=storage, seal_to=seal_to, **keep)


def _original_recipients(row: BackupJob) -> list[str]:
    """Return the public keys that a backup job specified as encryption recipients, for its rerun.

    If its queue row has been purged, return the keys that the backup was encrypted to.
    """
    payload = QueuedJob.objects.filter(id=row.id).values_list("payload", flat=True).first()
    if payload is None:
        found = row.manifest_dict.get("sealed")
    else:
        found = payload.get("seal_to") if isinstance(payload, dict) else None
    return [str(key) for key in found] if isinstance(found, list) else []


def _original_storage_id(job_id: UUID) -> UUID | None:
    queued = QueuedJob.objects.filter(id=job_id).values_list("payload", flat=True)
    if not queued:  # The queue row was purged, so use the storage that holds the backup.
        return BackupCopy.objects.filter(backup_id=job_id).values_list("storage_id", flat=True).first()
    try:
        return UUID(str(queued[0]["storage_id"]))
    except (KeyError, TypeError, ValueError):
        return None


def _find_history_row(job_id: UUID, by: User) -> HistoryRow:
    for model in HISTORY.values():
        row = visible_to(by, model.objects.filter(id=job_id)).first()
        if row is not None:
            return row
    raise NotFound(f"Job {job_id} was not found in the history.")
