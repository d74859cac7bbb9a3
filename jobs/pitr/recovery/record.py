"""The `recovery` column of a restore, which holds what was requested and, later, what was recovered.

Its keys are public, because a job's JSON includes it. Times are in ISO 8601.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any
from uuid import UUID

from jobs.errors import NotFound, ServiceError
from jobs.models import PitrServer, RecoveryPoint, RestoreJob
from jobs.pitr.points.recovery_points import find_point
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


def recorded_target(recovery: Any) -> tuple[PitrServer, str, datetime | None, RecoveryPoint | None]:
    """Return the arguments that `describe_request` was given. Raise `ServiceError` if one is gone."""
    try:
        server_id, name, source = UUID(recovery["server_id"]), recovery["server"], recovery["source_database"]
        before = recovery["before"]
        at = None if before else datetime.fromisoformat(recovery["at"])
    except (LookupError, TypeError, ValueError, AttributeError):
        raise ServiceError("The job does not say what to recover. Start a new recovery.") from None
    server = PitrServer.objects.select_related("storage", "user").filter(id=server_id).first()
    if server is None:
        raise NotFound(f"The point-in-time recovery data of {name!r} has been deleted.")
    return server, str(source), at, find_point(server, str(before)) if before else None
