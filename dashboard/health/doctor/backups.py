"""The `doctor` check that each database's latest backup can be restored."""

from __future__ import annotations

from collections.abc import Iterator

from django.db.models import Exists, OuterRef

from dashboard.health import problem_kinds as kinds
from dashboard.health.doctor.finding import failed
from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.history import BASE_BACKUPS, DrillOutcome, Status
from jobs.models.scope_queries import preferred_value
from jobs.models.storage import CopyState
from jobs.runtime.finding import Finding

SUBJECT = "latest backups"


def check_latest_backups() -> Iterator[Finding]:
    """Fail for each database whose latest backup has no intact copy, or failed its drill."""
    dumps = BackupJob.objects.filter(~BASE_BACKUPS, status=Status.COMPLETED, trashed_at=None)
    latest_id = preferred_value(dumps.filter(database=OuterRef("pk")), "id")
    copies = BackupCopy.objects.filter(backup=OuterRef("pk"))
    latest = BackupJob.objects.filter(id__in=Database.objects.values(latest_id=latest_id)).annotate(
        has_failed_copy=Exists(copies.filter(state=CopyState.FAILED)),
        has_good_copy=Exists(copies.filter(state=CopyState.GOOD)),
    )
    for backup in latest.defer("log", "manifest").order_by("database_name"):
        if backup.has_failed_copy and not backup.has_good_copy:
            kind = kinds.BACKUP_CORRUPT
        elif backup.proof == DrillOutcome.FAILED:
            kind = kinds.BACKUP_FAILED_DRILL
        else:
            continue
        yield failed(SUBJECT, f"The database {backup.database_name!r} {kind.one}: {backup.id}.", kind.remedy)
