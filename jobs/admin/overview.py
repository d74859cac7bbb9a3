"""What matters most about a database: its newest good backup, and how the last run ended."""

from __future__ import annotations

from django.db.models import Exists, OuterRef, QuerySet, Subquery

from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.history import Status
from jobs.models.selection import preferred_value
from jobs.models.storage import CopyState


def good_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Completed, and still stored somewhere."""
    stored = BackupCopy.objects.filter(backup=OuterRef("pk"), state=CopyState.GOOD)
    return rows.filter(Exists(stored), status=Status.COMPLETED, trashed_at=None)


def drilled(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Good ones of which a drill has found something."""
    return good_backups(rows).filter(proof__isnull=False)


def ended(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Completed or failed: a cancelled one counts neither way."""
    return rows.filter(status__in=[Status.COMPLETED, Status.FAILED], completed_at__isnull=False)


def with_backups(databases: QuerySet[Database]) -> QuerySet[Database]:
    """Add good_id, good_at, good_size and good_flags of the backup that a restore would use, and run_id and
    run_status of the last run that ended."""
    of_this = BackupJob.objects.filter(database=OuterRef("pk"))
    good = good_backups(of_this)
    run = of_this.filter(completed_at__isnull=False).order_by("-completed_at")[:1]
    return databases.annotate(
        good_id=preferred_value(good, "id"),
        good_at=preferred_value(good, "completed_at"),
        good_size=preferred_value(good, "size"),
        good_flags=preferred_value(good, "flags"),
        run_id=Subquery(run.values("id")),
        run_status=Subquery(run.values("status")),
    )
