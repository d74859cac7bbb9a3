"""Parse and validate the payload of a restore job."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from jobs.crypto import CannotDecrypt
from jobs.models import BackupJob, Database, QueuedJob, RestoreJob, Storage, Upload
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import PgToolsError
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.restore_problems import mode_problems
from jobs.processors import copies
from jobs.processors import stored as artifacts
from jobs.processors.at_target.creation import Properties
from jobs.processors.base import JobFailed
from jobs.processors.payload import aim_in, missing_database, uuid_in
from jobs.processors.stored import Stored
from jobs.queue.rows import Job, owner_of
from jobs.secrets import unseal
from jobs.targets import conninfo_for


@dataclass(frozen=True)
class Order:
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
    properties: Properties | None = None

    def storages(self) -> list[Storage]:
        """Return the storages that hold the backup or upload."""
        if self.backup is not None:
            return [copy.storage for copy in copies.good(self.backup)]
        return [self.upload.storage] if self.upload is not None else []

    def open(self) -> list[Stored]:
        """Return the copies to restore from: the preferred one, followed by its fallbacks."""
        if self.backup is not None:
            return artifacts.all_of(self.backup, keys=self.keys)
        assert self.upload is not None  # noqa: S101  # `order_of` guarantees a backup or an upload.
        return [artifacts.of_upload(self.upload, keys=self.keys)]


def order_of(job: Job) -> Order:
    """Resolve the job's payload. Raises `JobFailed` if it is malformed or names a missing object."""
    payload = job.payload
    if not isinstance(payload, dict) or not isinstance(payload.get("flags"), dict):
        raise JobFailed(
            "The job's payload is not of the expected shape (an object with database_id and flags)."
        )
    mode, name = aim_in(payload)
    try:
        flags = RestoreFlags.from_dict(payload["flags"])
        conninfo = conninfo_for(database_of(job, payload))
        keys = _keys(job)
    except (PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error
    if problems := mode_problems(flags, mode, plain=True):
        raise JobFailed(" ".join(problems))
    return Order(conninfo, name, mode, flags, *_source(job, payload), RestoreJob.objects.get(id=job.id), keys)


def _keys(job: Job) -> list[str]:
    """Return the private keys that were supplied for this job only. Raises `CannotDecrypt`."""
    sealed = QueuedJob.objects.filter(id=job.id).values_list("sealed_key", flat=True).get()
    return unseal(sealed, "The key that was given for this restore").splitlines()


def database_of(job: Job, payload: dict[str, Any]) -> Database:
    wanted = uuid_in(payload, "database_id")
    found = Database.objects.select_related("user").filter(id=wanted, user_id__in=owner_of(job)).first()
    if found is None:
        raise JobFailed(f"{missing_database(payload)} Add it again to restore into it.")
    return found


def _source(job: Job, payload: dict[str, Any]) -> tuple[BackupJob | None, Upload | None]:
    if payload.get("backup_id") is not None:
        wanted = uuid_in(payload, "backup_id")
        backup = BackupJob.objects.filter(id=wanted, user_id__in=owner_of(job), status="completed").first()
        if backup is None:
            raise JobFailed(f"The backup {wanted} does not exist any more, or is not complete.")
        return backup, None
    wanted = uuid_in(payload, "upload_id")
    upload = Upload.objects.select_related("storage").filter(id=wanted, user_id__in=owner_of(job)).first()
    if upload is None:
        raise JobFailed(
            f"The upload {wanted} does not exist any more: uploads are kept for a day. Send it again."
        )
    return None, upload
