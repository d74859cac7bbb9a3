"""The server that replaces a lost one: adding it, and finding the restores that Switch over can follow."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q

from jobs.access.roles import Role, require_role, visible_or_all
from jobs.catalog.backup_queries import good_backups, taken_at
from jobs.databases.editing import unique_name
from jobs.databases.registration import register
from jobs.models import BackupJob, Database, MigrationJob, PitrServer, RestoreJob
from jobs.models.history import Status
from jobs.models.pitr import WalFile
from jobs.pitr.servers import addresses_of, default_targets, recorded_server, server_covering
from jobs.restore.check import list_database_names

WHOLE_MODES = ("new", "empty", "replace")
MAX_RESTORES = 50
MAX_MOVES = 5  # Each takes several queries.


@dataclass(frozen=True)
class Move:
    """A job that restored `source` onto another server, which it reached through the entry `target`."""

    job: RestoreJob
    source: Database
    target: Database

    @property
    def until(self) -> datetime | None:
        """The time up to which the restored database has every commit of its source, if that is known."""
        if self.job.backup:
            return taken_at(self.job.backup)
        return self.job.recovery_record.includes_until

    def has_newer_data(self) -> bool:
        """Return whether a backup or the WAL may have commits of the source that the job did not restore."""
        if self.until is None:
            return True
        if good_backups(BackupJob.objects.filter(database=self.source, started_at__gt=self.until)).exists():
            return True
        server = server_covering(self.source)
        return bool(server) and WalFile.objects.filter(server=server, last_commit_at__gt=self.until).exists()

    def leaves_target_unused(self) -> bool:
        """Return whether pgbr added the entry `target` for this job, and nothing else needs it."""
        entry = self.target
        if not (entry.added_for_restore and entry.target_only):
            return False
        if entry.protected or entry.watch or entry.managed_by or entry.schedules.exists():
            return False
        unfinished = Q(status__in=[Status.PENDING, Status.RUNNING])
        keeps_previous = Q(kept_name__isnull=False) | Q(temporary_name__isnull=False)
        awaits_switch = Q(status=Status.COMPLETED, switched_at=None) & ~Q(target_name=self.job.target_name)
        users = (
            RestoreJob.objects.filter(unfinished | keeps_previous | awaits_switch, database=entry),
            MigrationJob.objects.filter(Q(source_database=entry) | Q(target_database=entry)),
            BackupJob.objects.filter(database=entry),
            PitrServer.objects.filter(database=entry),
        )
        return not any(rows.exists() for rows in users)


def add_replacement(lost: Database, url: str, *, by: User) -> Database:
    """Register a URL for the owner of `lost`, if its server answers. Its database need not exist.

    The entry only carries the restore, so it needs no backups. Raise `ServiceError` or `PgToolsError`.
    """
    require_role(by, Role.ADMIN)
    list_database_names(url, by=by)
    taken = set(Database.objects.filter(user_id=lost.user_id).values_list("name", flat=True))
    with transaction.atomic():
        added = register(lost.user, unique_name(f"{lost.name}-new", taken), url, by=by)
        added.target_only = added.added_for_restore = True
        added.save(update_fields=["target_only", "added_for_restore"])
    return added


def moves_into(ids: Collection[UUID], by: User | None) -> list[Move]:
    """Return the moves among the latest restores into these databases, newest first."""
    jobs = visible_or_all(by, RestoreJob.objects.filter(status=Status.COMPLETED, mode__in=WHOLE_MODES))
    jobs = jobs.filter(switched_at=None).defer("log").order_by("-created_at")
    found = [pk for pk, target in jobs.values_list("pk", "database_id")[:MAX_RESTORES] if target in ids]
    moves = [move_of(job, by) for job in jobs.filter(pk__in=found[:MAX_MOVES])]
    return [move for move in moves if move]


def move_of(job: RestoreJob, by: User | None) -> Move | None:
    """Return the move that a job may have begun, for as long as both entries exist."""
    target = job.database
    is_whole = job.status == Status.COMPLETED and job.mode in WHOLE_MODES
    if not is_whole or job.undone_at or job.dropped_at or job.switched_at or target is None:
        return None
    visible = visible_or_all(by, Database.objects.all())
    if not (addresses_of(target) and visible.filter(pk=target.pk, refreshed_by=None).exists()):
        return None
    source = _left_behind(job, target)
    # An imported entry has no URL to switch. It is reported as lacking one.
    if source is None or not source.sealed_url or not visible.filter(pk=source.pk).exists():
        return None
    return Move(job, source, target)


def _left_behind(job: RestoreJob, target: Database) -> Database | None:
    """Return the job's source, if its URL leads to another server than the target's."""
    sources = [job.backup.database] if job.backup and job.backup.database else []
    record = job.recovery_record
    if server := recorded_server(record):
        sources = default_targets(server, record.source_database)
    if any(addresses_of(each) & addresses_of(target) for each in sources):
        return None
    # Another owner's entry must not get the target's connection, and the old one of a switch stays behind.
    return next((each for each in sources if each.user_id == target.user_id and not each.target_only), None)
