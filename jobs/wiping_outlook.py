"""A preview of wiping a user's data: what would be deleted, what would remain, and any blockers."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from django.contrib.auth.models import User
from django.db.models import Count, Q, QuerySet, Sum
from django.db.models.functions import Now

from jobs.crypto import CannotDecrypt
from jobs.models import (
    ActivityEvent,
    BackupCopy,
    BackupJob,
    Database,
    MigrationJob,
    NotificationTarget,
    QueuedJob,
    RestoreJob,
    Storage,
    Upload,
    UsageSample,
)
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import CopyState, Origin
from jobs.pgtools.errors import InvalidConninfo
from jobs.targets import conninfo_for

MOST_NAMED = 200
BEHIND = "left behind"  # The key, in the wipe's activity entry, that lists the leftover databases.


@dataclass(frozen=True)
class Behind:
    """A previous or temporary database on a server that pgbr would no longer drop after a wipe.

    `kind` and `job` identify the restore or migration that it comes from.
    """

    name: str
    where: str
    kind: str
    job: str

    def __str__(self) -> str:
        return f"{self.name} at {self.where}"


@dataclass
class Outlook:
    """The numbers of rows that a wipe affects.

    `copies` and `bytes` describe the stored copies. `locked` counts those that an object lock still protects.
    """

    databases: int = 0
    schedules: int = 0
    backups: int = 0
    copies: int = 0
    bytes: int = 0
    locked: int = 0
    restores: int = 0
    migrations: int = 0
    uploads: int = 0
    upload_bytes: int = 0
    storages: list[str] = field(default_factory=list)
    kept_storages: list[str] = field(default_factory=list)
    activity: int = 0
    samples: int = 0
    targets: int = 0
    unfinished: int = 0
    behind: list[Behind] = field(default_factory=list)

    def as_detail(self) -> dict[str, Any]:
        """Return the counts for the one activity entry that remains. The caller adds `behind`."""
        names = ("databases", "schedules", "backups", "copies", "bytes", "locked", "restores", "migrations",
                 "uploads")  # fmt: skip
        found: dict[str, Any] = {name: getattr(self, name) for name in names}
        return found | {"storages": len(self.storages)}


def look(user: User) -> Outlook:
    copies = BackupCopy.objects.filter(backup__user=user)
    stored = copies.filter(state__in=[CopyState.GOOD, CopyState.DELETING])
    totals = stored.aggregate(count=Count("id"), bytes=Sum("size"))
    uploads = Upload.objects.filter(user=user).aggregate(count=Count("id"), bytes=Sum("size"))
    storages = list(Storage.objects.filter(user=user, origin=Origin.SAVED, wiped_at=None).order_by("name"))
    shared = {each.name for each in storages if used_by_others(each, user)}
    return Outlook(
        databases=Database.objects.filter(user=user).count(),
        schedules=_schedules(user),
        backups=BackupJob.objects.filter(user=user).count(),
        copies=totals["count"],
        bytes=totals["bytes"] or 0,
        locked=copies.filter(locked_until__gt=Now()).count(),
        restores=RestoreJob.objects.filter(user=user).count(),
        migrations=MigrationJob.objects.filter(user=user).count(),
        uploads=uploads["count"],
        upload_bytes=uploads["bytes"] or 0,
        storages=[each.name for each in storages if each.name not in shared],
        kept_storages=sorted(shared),
        activity=ActivityEvent.objects.filter(owner=user).count(),
        targets=NotificationTarget.objects.filter(user=user).count(),
        samples=UsageSample.objects.filter(user=user).count(),
        unfinished=QueuedJob.objects.filter(user=user, status__in=IN_QUEUE).count(),
        behind=[
            *_behind(RestoreJob.objects.filter(user=user).select_related("database", "database__user")),
            *_behind(MigrationJob.objects.filter(user=user).select_related("target_database__user")),
        ],
    )


def used_by_others(storage: Storage, user: User) -> bool:
    """Return whether another user's data is in the storage or is configured to be sent there."""
    if BackupCopy.objects.filter(storage=storage).exclude(backup__user=user).exists():
        return True
    owned: list[Any] = [Upload, Database]
    return any(
        model._default_manager.filter(storage=storage).exclude(user=user).exists() for model in owned
    ) or any(link.filter(storage=storage).exclude(schedule__user=user).exists() for link in _links())


def _links() -> list[QuerySet[Any]]:
    """Return the schedule-storage links, found by introspection since `jobs` cannot import `schedules`."""
    found = [link for link in Storage._meta.related_objects if link.name == "schedulestorage"]
    return [link.related_model._default_manager.all() for link in found]


def _schedules(user: User) -> int:
    found = [link for link in Database._meta.related_objects if link.name == "schedules"]
    return sum(link.related_model._default_manager.filter(database__user=user).count() for link in found)


def _behind(rows: QuerySet[Any]) -> list[Behind]:
    left = rows.filter(Q(kept_name__isnull=False) | Q(temporary_name__isnull=False)).defer("log")
    return [
        Behind(str(name), _where(row), str(row._meta.verbose_name), str(row.pk))
        for row in left[:MOST_NAMED]
        for name in (row.kept_name, row.temporary_name)
        if name
    ]


def _where(row: Any) -> str:
    database = row.target_database if isinstance(row, MigrationJob) else row.database
    try:
        return conninfo_for(database).host_label if database is not None else "its server"
    except (CannotDecrypt, InvalidConninfo):
        return "its server"
