"""Writing the `recovery` column of a job, which `jobs.models.records.RecoveryRecord` reads."""

from __future__ import annotations

from datetime import datetime
from typing import Any
from uuid import UUID

from jobs.errors import NotFound, ServiceError
from jobs.models import PitrServer, RecoveryPoint, RestoreJob
from jobs.pitr.points.recovery_points import find_point
from jobs.pitr.servers import recorded_server
from jobs.queue.job import Job
from jobs.runtime.control import JobControl
from jobs.target.destination import save_history
from pgbr.util.text import iso_time

# Known once the replay has ended. `last_commit_at` stays None if no commit is known.
RESULT_KEYS = ("base_backup_id", "timeline", "stop_lsn", "last_commit_at", "unpacked")


def describe_request(
    server: PitrServer, source_database: str, at: datetime | None, point: RecoveryPoint | None
) -> dict[str, Any]:
    return {
        "server_id": str(server.id),
        "server": server.name,
        "source_database": source_database,
        "at": iso_time(at),
        "before": point.public_id if point else None,
        **dict.fromkeys(RESULT_KEYS),
    }


def record_base_backup(job: Job, control: JobControl, backup_id: UUID | str) -> None:
    """Record the base backup that a repair's rows come from, in case it turns out to be unsafe."""
    column = RestoreJob.objects.filter(id=job.id).values_list("recovery", flat=True)
    if recovery := control.retry_on_outage(column.first):
        save_history(job, control, recovery=recovery | {"base_backup_id": str(backup_id)})


def recorded_target(row: RestoreJob) -> tuple[PitrServer, str, datetime | None, RecoveryPoint | None]:
    """Return the arguments that `describe_request` was given. Raise `ServiceError` if one is gone."""
    record = row.recovery_record
    if record.server_id is None or not (record.before or record.at):
        raise ServiceError("The job does not say what to recover. Start a new recovery.")
    server = recorded_server(record)
    if server is None:
        raise NotFound(f"The point-in-time recovery data of {record.server!r} has been deleted.")
    if record.before:
        return server, str(record.source_database), None, find_point(server, str(record.before))
    return server, str(record.source_database), record.at, None
