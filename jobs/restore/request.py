"""Parse and validate the payload of a restore job."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from jobs.access.secrets import decrypt
from jobs.catalog import artifact, copies
from jobs.catalog.artifact import BackupFile
from jobs.connections.conninfo import conninfo_for
from jobs.models import BackupJob, Database, QueuedJob, RestoreJob, Storage, Upload
from jobs.queue.job import Job, current_owner
from jobs.runtime.interface import JobFailed
from jobs.runtime.payload import missing_database_message, parse_uuid
from jobs.target import names
from jobs.target.create import DatabaseProperties
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import mode_problems
from pgbr.postgres.restore.options import MODES


@dataclass(frozen=True)
class RestoreRequest:
    """A restore job's payload, validated and resolved to database rows.

    `keys` are private keys that were supplied for this job only. `properties` override the source's encoding
    and locale for a new database.
    """

    conninfo: Conninfo
    target_name: str
    mode: str
    flags: RestoreFlags
    backup: BackupJob | None
    upload: Upload | None
    row: RestoreJob
    keys: list[str] = field(default_factory=list, repr=False)
    properties: DatabaseProperties | None = None

    def storages(self) -> list[Storage]:
        """Return the storages that hold the backup or upload."""
        if self.backup is not None:
            return [copy.storage for copy in copies.good_copies(self.backup)]
        return [self.upload.storage] if self.upload is not None else []

    def open(self) -> list[BackupFile]:
        """Return the copies to restore from: the preferred one, followed by its fallbacks."""
        if self.backup is not None:
            return artifact.backup_files(self.backup, keys=self.keys)
        assert self.upload is not None  # noqa: S101  # `load_request` guarantees a backup or an upload.
        return [
            artifact.upload_backup_file(
                self.upload, keys=self.keys, source_database=self.flags.source_database
            )
        ]


def load_request(job: Job) -> RestoreRequest:
    """Validate a restore job's payload and return it as a `RestoreRequest`.

    Raises `JobFailed` if it is malformed or names a missing object.
    """
    payload = job.payload
    if not isinstance(payload, dict) or not isinstance(payload.get("flags"), dict):
        raise JobFailed("The job's payload is invalid: expected an object with database_id and flags.")
    mode, name = parse_target(payload)
    try:
        flags = RestoreFlags.from_dict(payload["flags"])
        conninfo = conninfo_for(load_database(job, payload))
        encrypted_keys = QueuedJob.objects.filter(id=job.id).values_list("sealed_key", flat=True).get()
        keys = decrypt(encrypted_keys, "The private key for this restore").splitlines()
    except (PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error
    if problems := mode_problems(flags, mode, plain=True):
        raise JobFailed(" ".join(problems))
    backup, upload = _load_source(job, payload)
    row = RestoreJob.objects.get(id=job.id)
    return RestoreRequest(conninfo, name, mode, flags, backup, upload, row, keys)


def find_database(job: Job, pk: UUID) -> Database | None:
    """Return the database with this id, or None if the job's owner has none."""
    return Database.objects.select_related("user").filter(id=pk, user_id__in=current_owner(job)).first()


def load_database(job: Job, payload: dict[str, Any]) -> Database:
    found = find_database(job, parse_uuid(payload, "database_id"))
    if found is None:
        raise JobFailed(f"{missing_database_message(payload)} Add it again to restore into it.")
    return found


def load_backup(job: Job, payload: dict[str, Any]) -> BackupJob:
    """Return the completed backup that the payload names. Raises `JobFailed` if there is none."""
    backup_id = parse_uuid(payload, "backup_id")
    found = BackupJob.objects.filter(id=backup_id, user_id__in=current_owner(job), status="completed").first()
    if found is None:
        raise JobFailed(f"The backup {backup_id} no longer exists or is not complete.")
    if found.is_base_backup:
        raise JobFailed(f"The backup {backup_id} is a base backup, which cannot be restored as a dump.")
    return found


def _load_source(job: Job, payload: dict[str, Any]) -> tuple[BackupJob | None, Upload | None]:
    if payload.get("backup_id") is not None:
        return load_backup(job, payload), None
    upload_id = parse_uuid(payload, "upload_id")
    upload = (
        Upload.objects.select_related("storage").filter(id=upload_id, user_id__in=current_owner(job)).first()
    )
    if upload is None:
        raise JobFailed(
            f"The upload {upload_id} no longer exists. Uploads are kept for one day. Upload the file again."
        )
    return None, upload


def parse_target(payload: dict[str, Any]) -> tuple[str, str]:
    """Return the restore mode and target database name. Raise `JobFailed` if either is invalid."""
    mode, name = payload.get("mode"), payload.get("target_name")
    if mode not in MODES or not isinstance(name, str):
        raise JobFailed(f"The job's payload has no valid mode ({', '.join(MODES)}) and target_name.")
    if problem := names.name_problem(name):
        raise JobFailed(f"The job's payload has no valid target_name. {problem}")
    return mode, name
