"""The objects included in an ownership transfer."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Q, QuerySet

from jobs.models import (
    BackupCopy,
    BackupJob,
    Database,
    MigrationJob,
    QueuedJob,
    RestoreJob,
    Storage,
    Upload,
    UsageSample,
)
from jobs.models.queue import IN_QUEUE
from schedules.models import Schedule, ScheduleStorage


@dataclass(frozen=True)
class Scope:
    """Selected databases of the user `old`, with everything that belongs to them.

    `chosen` holds the database ids. None selects everything the user owns.
    """

    old: User
    chosen: frozenset[UUID] | None = None

    @property
    def is_everything(self) -> bool:
        return self.chosen is None

    def databases(self) -> QuerySet[Database]:
        return self._of(Database.objects.all(), Q(id__in=self.chosen or ()))

    def schedules(self) -> QuerySet[Schedule]:
        return self._of(Schedule.objects.all(), Q(database__in=self.chosen or ()))

    def backups(self) -> QuerySet[BackupJob]:
        return self._of(BackupJob.objects.all(), Q(database__in=self.chosen or ()))

    def restores(self) -> QuerySet[RestoreJob]:
        """Return the restores into the selected databases, since the target is where they are undone."""
        return self._of(RestoreJob.objects.all(), Q(database__in=self.chosen or ()))

    def migrations(self) -> QuerySet[MigrationJob]:
        return self._of(MigrationJob.objects.all(), Q(target_database__in=self.chosen or ()))

    def jobs(self) -> QuerySet[QueuedJob]:
        ids = self._texts()
        ours = Q(payload__database_id__in=ids) | Q(payload__target_database_id__in=ids)
        return self._of(QueuedJob.objects.all(), ours)

    def uploads(self) -> QuerySet[Upload]:
        return self._of(Upload.objects.all(), Q(pk__in=()))

    def samples(self) -> QuerySet[UsageSample]:
        names = self.databases().values("name")
        return self._of(UsageSample.objects.all(), Q(database_name__in=names))

    # Storages

    def moving_storages(self) -> list[Storage]:
        """Return the storages to transfer: those that the old owner's remaining objects do not use."""
        own = Storage.objects.filter(user=self.old)
        if self.is_everything:
            return list(own)
        return [row for row in own.filter(id__in=self._storages) if row.id not in self._needed]

    def shared_storages(self) -> list[Storage]:
        """Return the old owner's storages that both transferred and remaining objects use."""
        if self.is_everything:
            return []
        return list(Storage.objects.filter(user=self.old, id__in=self._storages & self._needed))

    @cached_property
    def _storages(self) -> set[UUID]:
        """Return the ids of storages that the transferred objects use."""
        copies = BackupCopy.objects.filter(backup__in=self.backups())
        targets = ScheduleStorage.objects.filter(schedule__in=self.schedules())
        return _ids(copies, targets, self.databases()) | _named(self.jobs())

    @cached_property
    def _needed(self) -> set[UUID]:
        """Return the ids of storages that the old owner's remaining objects use."""
        copies = BackupCopy.objects.filter(backup__user=self.old).exclude(backup__in=self.backups())
        targets = ScheduleStorage.objects.filter(schedule__user=self.old)
        targets = targets.exclude(schedule__in=self.schedules())
        databases = Database.objects.filter(user=self.old).exclude(id__in=self.chosen or ())
        uploads = Upload.objects.filter(user=self.old)
        jobs = QueuedJob.objects.filter(user=self.old).exclude(id__in=self.jobs().values("id"))
        return _ids(copies, targets, databases, uploads) | _named(jobs)

    # Blockers

    def crossing(self) -> list[QueuedJob]:
        """Return unfinished jobs that need both a transferred object and a remaining one."""
        if self.is_everything:
            return []
        unfinished = QueuedJob.objects.filter(user=self.old, status__in=IN_QUEUE)
        mine = set(self._texts())
        backups = {str(pk) for pk in self.backups().values_list("id", flat=True)}
        return [job for job in unfinished if len(_sides(job.payload, mine, backups)) > 1]

    def _of(self, rows: QuerySet[Any], which: Q) -> QuerySet[Any]:
        rows = rows.filter(user=self.old)
        return rows if self.is_everything else rows.filter(which)

    def _texts(self) -> list[str]:
        return [str(pk) for pk in self.chosen or ()]


def _sides(payload: Any, databases: Collection[str], backups: Collection[str]) -> set[bool]:
    """Return a set with True if the job needs a transferred object, and False if it needs another."""
    found = payload if isinstance(payload, dict) else {}
    ends = [found.get(key) for key in ("database_id", "source_database_id", "target_database_id")]
    sides = {str(end) in databases for end in ends if end}
    if found.get("backup_id"):
        sides.add(str(found["backup_id"]) in backups)
    return sides | ({False} if found.get("upload_id") else set())


def _ids(*found: QuerySet[Any]) -> set[UUID]:
    return {pk for rows in found for pk in rows.values_list("storage_id", flat=True).distinct() if pk}


def _named(jobs: Iterable[QueuedJob]) -> set[UUID]:
    """Return the ids of the storages specified in the payloads of unfinished jobs."""
    found: set[UUID] = set()
    for job in jobs:
        if job.status in IN_QUEUE and isinstance(job.payload, dict):
            try:
                found.add(UUID(str(job.payload["storage_id"])))
            except (KeyError, ValueError):
                continue
    return found
