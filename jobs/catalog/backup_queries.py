"""Queries for successful, damaged, drilled and finished backups."""

from __future__ import annotations

from datetime import datetime

from django.db.models import Exists, OuterRef, QuerySet, Subquery

from jobs.catalog.usable_copies import has_survivor, not_lost, only_in, surviving_copies, uncounted_storages
from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.history import Status
from jobs.models.scope_queries import preferred_value
from jobs.models.storage import CopyState


def good_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Filter backups to those that completed, have an intact copy that counts and are not in the trash."""
    return rows.filter(has_survivor(), status=Status.COMPLETED, trashed_at=None)


def damage_error() -> Subquery:
    """Return a subquery for the error of a backup's damaged copy, or NULL if any copy is intact.

    It skips the storages that were declared lost, because their problems need no further action.
    """
    return Subquery(_damaged_copies().filter(not_lost()).order_by("error").values("error")[:1])


def damaged_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Filter backups to those that would be good if their files were not corrupt or missing."""
    return rows.filter(Exists(_damaged_copies()), status=Status.COMPLETED, trashed_at=None)


def unseen_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Filter backups to those that would be good if a worker had run on their host within a day."""
    unseen = uncounted_storages().filter(lost_at=None)
    return rows.filter(only_in(unseen), status=Status.COMPLETED, trashed_at=None)


def _damaged_copies() -> QuerySet[BackupCopy]:
    """Return the outer backup's failed copies that were once intact, unless another copy still is."""
    intact = surviving_copies().filter(backup=OuterRef("backup"))
    were_good = BackupCopy.objects.filter(backup=OuterRef("pk"), completed_at__isnull=False)
    return were_good.filter(~Exists(intact), state=CopyState.FAILED)


def drilled_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Return the successful backups that have a drill result."""
    return good_backups(rows).filter(proof__isnull=False)


def finished_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Filter backups to those that either completed or failed, leaving out cancelled ones."""
    return rows.filter(status__in=[Status.COMPLETED, Status.FAILED], completed_at__isnull=False)


def annotate_backups(databases: QuerySet[Database]) -> QuerySet[Database]:
    """Annotate databases with their preferred backup and their last finished run.

    good_id, good_at, good_size and good_flags describe the backup that a restore would use. run_id and
    run_status describe the last run that ended.
    """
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


def taken_at(backup: BackupJob) -> datetime:
    """Return a time up to which the backup has every commit of its source."""
    return backup.started_at or backup.created_at
