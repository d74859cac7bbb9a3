"""The objects included in an ownership transfer."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Model, Q, QuerySet

from jobs.catalog import expired_runs
from jobs.kinds import UNRESTRICTED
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
from jobs.models.pitr import PitrServer
from jobs.models.queue import IN_QUEUE
from schedules.models import Schedule, ScheduleStorage, SkippedSlot


@dataclass(frozen=True)
class TransferScope:
    """The objects in an ownership transfer: databases of the user `old`, and all that belongs to them.

    If `database_ids` is None, the scope is everything the user owns.
    """

    old: User
    database_ids: frozenset[UUID] | None = None

    @property
    def is_everything(self) -> bool:
        return self.database_ids is None

    def databases(self) -> QuerySet[Database]:
        return self._in_scope(Database, Q(id__in=self.database_ids or ()))

    def schedules(self) -> QuerySet[Schedule]:
        return self._in_scope(Schedule, Q(database__in=self.database_ids or ()))

    def backups(self) -> QuerySet[BackupJob]:
        return self._in_scope(BackupJob, Q(database__in=self.database_ids or ()))

    def skips(self) -> QuerySet[SkippedSlot]:
        return self._in_scope(SkippedSlot, Q(database__in=self.database_ids or ()))

    def expired_runs(self) -> QuerySet[BackupJob]:
        rows = expired_runs.records().filter(user=self.old)
        return rows if self.is_everything else rows.filter(database__in=self.database_ids or ())

    def restores(self) -> QuerySet[RestoreJob]:
        """Return the restore jobs to transfer: those whose target is one of the selected databases.

        A restore belongs with its target, because that is where it is undone. A point-in-time recovery
        stays, because only a superuser may own one.
        """
        return self._in_scope(RestoreJob, Q(database__in=self.database_ids or (), kind__in=UNRESTRICTED))

    def migrations(self) -> QuerySet[MigrationJob]:
        return self._in_scope(MigrationJob, Q(target_database__in=self.database_ids or ()))

    def jobs(self) -> QuerySet[QueuedJob]:
        ids = self._database_id_strings()
        ours = Q(payload__database_id__in=ids) | Q(payload__target_database_id__in=ids)
        return self._in_scope(QueuedJob, ours & Q(kind__in=UNRESTRICTED))

    def uploads(self) -> QuerySet[Upload]:
        return self._in_scope(Upload, Q(pk__in=()))

    def pitr_servers(self) -> QuerySet[PitrServer]:
        """Return the servers to transfer. Each covers many databases, so it moves only with all else."""
        return self._in_scope(PitrServer, Q(pk__in=()))

    def samples(self) -> QuerySet[UsageSample]:
        names = self.databases().values("name")
        return self._in_scope(UsageSample, Q(database_name__in=names))

    # Storages

    def used_storages(self) -> list[Storage]:
        """Return the storages that the transferred objects use, including instance-wide ones."""
        return list(Storage.objects.filter(id__in=self._used_storage_ids))

    def exclusive_storages(self) -> list[Storage]:
        """Return the storages to transfer: those that the old owner's remaining objects do not use."""
        own = Storage.objects.filter(user=self.old)
        if self.is_everything:
            return list(own)
        return list(own.filter(id__in=self._used_storage_ids - self._remaining_storage_ids))

    def shared_storages(self) -> list[Storage]:
        """Return the old owner's storages that both transferred and remaining objects use."""
        if self.is_everything:
            return []
        shared = self._used_storage_ids & self._remaining_storage_ids
        return list(Storage.objects.filter(user=self.old, id__in=shared))

    @cached_property
    def _used_storage_ids(self) -> set[UUID]:
        """Return the ids of storages that the transferred objects use."""
        copies = BackupCopy.objects.filter(backup__in=self.backups())
        targets = ScheduleStorage.objects.filter(schedule__in=self.schedules())
        return _storage_ids(copies, targets, self.databases()) | _job_storage_ids(self.jobs())

    @cached_property
    def _remaining_storage_ids(self) -> set[UUID]:
        """Return the ids of storages that the old owner's remaining objects use."""
        copies = BackupCopy.objects.filter(backup__user=self.old).exclude(backup__in=self.backups())
        targets = ScheduleStorage.objects.filter(schedule__user=self.old)
        targets = targets.exclude(schedule__in=self.schedules())
        databases = Database.objects.filter(user=self.old).exclude(id__in=self.database_ids or ())
        uploads = Upload.objects.filter(user=self.old)
        jobs = QueuedJob.objects.filter(user=self.old).exclude(id__in=self.jobs().values("id"))
        servers = PitrServer.objects.all()
        return _storage_ids(copies, targets, databases, uploads, servers) | _job_storage_ids(jobs)

    # Blockers

    def blocking_jobs(self) -> list[QueuedJob]:
        """Return unfinished jobs that block the transfer by needing both moved and remaining objects."""
        if self.is_everything:
            return []
        unfinished = QueuedJob.objects.filter(user=self.old, status__in=IN_QUEUE)
        mine = set(self._database_id_strings())
        backups = {str(pk) for pk in self.backups().values_list("id", flat=True)}
        return [job for job in unfinished if len(_transfer_flags(job.payload, mine, backups)) > 1]

    def split_refreshes(self) -> QuerySet[Schedule]:
        """Return the schedules whose source or refresh target would be transferred without the other."""
        ids = self.databases().values("id")
        refreshes = Schedule.objects.filter(user=self.old, refresh_target__user=self.old).order_by("name")
        return refreshes.filter(Q(database__in=ids) ^ Q(refresh_target__in=ids))

    def _in_scope(self, model: type[Model], condition: Q) -> QuerySet[Any]:
        rows = model._default_manager.filter(user=self.old)
        return rows if self.is_everything else rows.filter(condition)

    def _database_id_strings(self) -> list[str]:
        return [str(pk) for pk in self.database_ids or ()]


def _transfer_flags(payload: Any, databases: Collection[str], backups: Collection[str]) -> set[bool]:
    """Return a set of booleans that says which objects in a job's payload change owner.

    It contains True if the job needs a transferred object, and False if it needs one that is not transferred.
    """
    found = payload if isinstance(payload, dict) else {}
    ends = [found.get(key) for key in ("database_id", "source_database_id", "target_database_id")]
    sides = {str(end) in databases for end in ends if end}
    if found.get("backup_id"):
        sides.add(str(found["backup_id"]) in backups)
    return sides | ({False} if found.get("upload_id") else set())


def _storage_ids(*found: QuerySet[Any]) -> set[UUID]:
    return {pk for rows in found for pk in rows.values_list("storage_id", flat=True).distinct() if pk}


def _job_storage_ids(jobs: Iterable[QueuedJob]) -> set[UUID]:
    """Return the ids of the storages specified in the payloads of unfinished jobs."""
    found: set[UUID] = set()
    for job in jobs:
        if job.status in IN_QUEUE and isinstance(job.payload, dict):
            with suppress(KeyError, ValueError):
                found.add(UUID(str(job.payload["storage_id"])))
    return found
