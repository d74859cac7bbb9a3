"""Deletion of all of a user's data, and its preview. The user and the instance-wide storages remain.

Rows are deleted in one transaction, which also marks the stored objects for deletion. Upkeep tasks then
delete the objects, retrying until they succeed. A backup's row remains, emptied, until its last object is
gone. So does each of the user's storages (`wiped_at`), which accepts no new writes. A crash between the two
steps therefore loses track of nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models import Count, Exists, Model, OuterRef, ProtectedError, Q, QuerySet, Sum
from django.db.models.functions import Now

from jobs.access.audit import record_event
from jobs.access.destructive import one_message
from jobs.access.roles import Role, require_role
from jobs.catalog import deletion, expired_runs
from jobs.catalog.expired_runs import ACCOUNT_DELETION_REASON
from jobs.catalog.storage_rules import servers_using
from jobs.connections.conninfo import usable_conninfo
from jobs.errors import ServiceError
from jobs.history.cancel import cancel_job
from jobs.metadata.sql import delete_in_batches
from jobs.models import ActivityEvent, Database, NotificationTarget, QueuedJob, TimelineLine
from jobs.models.api import ApiToken, IdempotencyKey
from jobs.models.history import BackupJob, MigrationJob, RestoreJob
from jobs.models.pitr import PitrServer, SecondCopy
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import BackupCopy, CopyState, Origin, Storage, Upload, UsageSample
from jobs.pitr.setup.connection_changes import forget_owned, release
from jobs.pitr.setup.teardown import delete_stored

REQUEST_SECONDS = 10.0  # Time spent deleting objects during the request.

MAX_LEFTOVERS = 200
LEFTOVERS_KEY = "left behind"  # The key, in the wipe's activity entry, that lists the leftover databases.


@dataclass(frozen=True)
class LeftoverDatabase:
    """A previous or temporary database on a server that pgbr would no longer drop after a wipe.

    `kind` and `job` identify the restore or migration that it comes from.
    """

    name: str
    server: str
    kind: str
    job: str

    def __str__(self) -> str:
        return f"{self.name} at {self.server}"


@dataclass
class AccountDeletionPreview:
    """The numbers of rows that deleting all of a user's data (a wipe) affects.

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
    tokens: int = 0
    pitr_servers: int = 0
    ended_pitr: int = 0  # Other users' servers that connect through one of the databases.
    unfinished: int = 0
    leftovers: list[LeftoverDatabase] = field(default_factory=list)

    def as_detail(self) -> dict[str, Any]:
        """Return the wipe's counts as a dict for the activity log entry that records it.

        The caller adds the leftover databases.
        """
        names = ("databases", "schedules", "backups", "copies", "bytes", "locked", "restores", "migrations",
                 "uploads")  # fmt: skip
        found: dict[str, Any] = {name: getattr(self, name) for name in names}
        return found | {"storages": len(self.storages)}


def cancel_user_jobs(user: User) -> int:
    """Cancel all of a user's queued and running jobs, and return how many were cancelled."""
    ids = list(QueuedJob.objects.filter(user=user, status__in=IN_QUEUE).values_list("id", flat=True))
    cancelled = 0
    for job_id in ids:
        try:
            cancel_job(job_id, by=user)
        except ServiceError:  # The job has just ended.
            continue
        cancelled += 1
    return cancelled


def delete_account_data(user: User) -> AccountDeletionPreview:
    """Delete all of a user's data, and return a summary of what was deleted.

    Raise `ServiceError` while one of the user's jobs, or a restore from one of their backups or uploads, is
    queued or running.
    """
    require_role(user, Role.ADMIN)
    with transaction.atomic(), one_message():
        found = _delete_rows(user)
    copies = BackupCopy.objects.filter(backup__user=user, backup__trash_reason=ACCOUNT_DELETION_REASON)
    deletion.delete_marked(copies, seconds=REQUEST_SECONDS)
    for server in PitrServer.objects.filter(user=user):
        delete_stored(server, REQUEST_SECONDS)
    delete_wiped_storages()
    return found


def delete_wiped_storages() -> int:
    """Delete the wiped storages that are now empty, and return how many were deleted (upkeep task)."""
    deleted = 0
    for storage in Storage.objects.filter(~_has_objects(), wiped_at__isnull=False):
        try:
            row_count, _by_model = storage.delete()
        except ProtectedError, IntegrityError:  # A row still refers to it, or has just started to.
            continue
        if row_count:
            deleted += 1
    return deleted


def remaining_copies(user: User | None) -> QuerySet[BackupCopy]:
    """Return the backup copies that are still stored after their owner's data was wiped.

    If `user` is None, return those of all users.
    """
    rows = BackupCopy.objects.filter(
        backup__trash_reason=ACCOUNT_DELETION_REASON, backup__trashed_at__isnull=False
    )
    return rows if user is None else rows.filter(backup__user=user)


def _delete_rows(user: User) -> AccountDeletionPreview:
    list(User.objects.select_for_update(no_key=True).filter(pk=user.pk).values_list("pk"))
    found = preview_account_deletion(user)
    databases = Database.objects.filter(user=user)
    locked = list(databases.select_for_update())
    _require_no_jobs(user)
    forget_owned(user)
    release(locked, user)
    databases.delete()  # This deletes their schedules too, so nothing more can be enqueued.
    _require_no_jobs(user)
    for model in (RestoreJob, MigrationJob):
        jobs: QuerySet[Any] = model.objects.filter(user=user)
        delete_in_batches(TimelineLine.objects.filter(job_id__in=jobs.values("id")))
        delete_in_batches(jobs)
    _delete_backups(user)
    expired_runs.erase(expired_runs.records().filter(user=user))
    delete_in_batches(QueuedJob.objects.filter(user=user).exclude(status__in=IN_QUEUE))
    delete_in_batches(UsageSample.objects.filter(user=user))
    delete_in_batches(_related(Database, "skips").filter(user=user))
    ApiToken.objects.filter(user=user).delete()
    delete_in_batches(IdempotencyKey.objects.filter(user=user))
    Upload.objects.filter(user=user).update(state=CopyState.DELETING, keep_until=Now(), name="wiped")
    _delete_storages(user)
    detail: dict[str, Any] = found.as_detail() | _leftovers_detail(user, found)
    delete_in_batches(ActivityEvent.objects.filter(owner=user))
    record_event("wipe", "account", user.get_username(), by=user, owner_id=user.pk, **detail)
    NotificationTarget.objects.filter(user=user).delete()  # The entry above notifies them.
    _require_no_jobs(user)  # Catch jobs enqueued meanwhile, while their database was still visible.
    return found


def _leftovers_detail(user: User, found: AccountDeletionPreview) -> dict[str, list[str]]:
    """Return the activity detail that lists the databases left on servers by this and earlier wipes.

    The activity entry of an earlier wipe is the only record of the databases that it left.
    """
    earlier = ActivityEvent.objects.filter(owner=user, action="wipe").values_list("detail", flat=True)
    recorded = [detail.get(LEFTOVERS_KEY) for detail in earlier.order_by("at") if isinstance(detail, dict)]
    names = [str(name) for listed in recorded if isinstance(listed, list) for name in listed]
    names += map(str, found.leftovers)
    return {LEFTOVERS_KEY: list(dict.fromkeys(names))} if names else {}


def _require_no_jobs(user: User) -> None:
    if QueuedJob.objects.filter(user=user, status__in=IN_QUEUE).exists():
        raise ServiceError("You have queued or running jobs. Cancel them first. Nothing was deleted.")
    others = QueuedJob.objects.filter(status__in=IN_QUEUE)
    uploads = [str(each) for each in Upload.objects.filter(user=user).values_list("id", flat=True)]
    backups = BackupJob.objects.filter(user=user, id__in=deletion.backups_in_use())
    if backups.exists() or others.filter(payload__upload_id__in=uploads).exists():
        raise ServiceError(
            "Another user is restoring from one of your backups or uploads. Wait for that job to finish. "
            "Nothing was deleted."
        )


def _delete_backups(user: User) -> None:
    """Blank the details of the user's backups, trash them and mark their copies for deletion.

    The rows are not deleted here. Timeline entries remain, without their text. A sweep uses them to recognize
    that an orphan was written by this installation.
    """
    owned = BackupJob.objects.filter(user=user)
    ids: list[UUID] = list(deletion.in_lock_order(owned).values_list("id", flat=True))
    # Backdate them past the trash period, so that locked objects are deleted as soon as their lock expires.
    since = Now() - timedelta(days=settings.TRASH_DAYS)
    emptied: dict[str, Any] = {"flags": {}, "log": "", "warnings": [], "pinned": False, "label": ""}
    emptied["sealed_details"] = ""
    emptied |= dict.fromkeys(["error", "manifest", "progress", "alarm", "alarm_holds", "schedule_id", "slot"])
    for batch in deletion.id_batches(ids):
        BackupJob.objects.filter(id__in=batch).update(
            trashed_at=since, trash_reason=ACCOUNT_DELETION_REASON, **emptied
        )
        lines = TimelineLine.objects.filter(job_id__in=batch).exclude(detail="", worker=None)
        lines.update(detail="", worker=None)
        deletion.mark_backups(batch)


def _has_objects() -> Q:
    """Return a filter for storages that contain a backup copy, an upload or a server's WAL."""
    copies = BackupCopy.objects.filter(storage=OuterRef("pk"))
    servers = PitrServer.objects.filter(Q(storage=OuterRef("pk")) | Q(second_storage=OuterRef("pk")))
    others = (model._default_manager.filter(storage=OuterRef("pk")) for model in (Upload, SecondCopy))
    return Q(*map(Exists, (copies, servers, *others)), _connector=Q.OR)


def _delete_storages(user: User) -> None:
    owned = Storage.objects.filter(user=user, origin=Origin.SAVED, wiped_at=None)
    for storage in owned.select_for_update(of=("self",)).annotate(in_use=_has_objects()):
        if is_used_by_others(storage, user):
            continue
        if storage.in_use:
            name = f"{storage.name[:80]} (wiped {storage.id.hex[:6]})"
            Storage.objects.filter(id=storage.id).update(wiped_at=Now(), name=name)
        else:
            storage.delete()


def preview_account_deletion(user: User) -> AccountDeletionPreview:
    """Return a summary of what deleting all of a user's data would delete now, without changing anything."""
    copies = BackupCopy.objects.filter(backup__user=user)
    stored = copies.filter(state__in=[CopyState.GOOD, CopyState.DELETING])
    totals = stored.aggregate(count=Count("id"), bytes=Sum("size"))
    uploads = Upload.objects.filter(user=user).aggregate(count=Count("id"), bytes=Sum("size"))
    storages = list(Storage.objects.filter(user=user, origin=Origin.SAVED, wiped_at=None).order_by("name"))
    shared = {each.name for each in storages if is_used_by_others(each, user)}
    restores = RestoreJob.objects.filter(user=user).select_related("database__user")
    migrations = MigrationJob.objects.filter(user=user).select_related("target_database__user")
    return AccountDeletionPreview(
        databases=Database.objects.filter(user=user).count(),
        schedules=_related(Database, "schedules").filter(database__user=user).count(),
        backups=BackupJob.with_expired.filter(user=user).count(),
        copies=totals["count"],
        bytes=totals["bytes"] or 0,
        locked=copies.filter(locked_until__gt=Now()).count(),
        restores=restores.count(),
        migrations=migrations.count(),
        uploads=uploads["count"],
        upload_bytes=uploads["bytes"] or 0,
        storages=[each.name for each in storages if each.name not in shared],
        kept_storages=sorted(shared),
        activity=ActivityEvent.objects.filter(owner=user).count(),
        targets=NotificationTarget.objects.filter(user=user).count(),
        tokens=ApiToken.objects.filter(user=user, revoked_at=None).count(),
        pitr_servers=PitrServer.objects.filter(user=user, keep_days__gt=0).count(),
        ended_pitr=PitrServer.objects.filter(database__user=user, enabled=True).exclude(user=user).count(),
        samples=UsageSample.objects.filter(user=user).count(),
        unfinished=QueuedJob.objects.filter(user=user, status__in=IN_QUEUE).count(),
        leftovers=_leftover_databases(restores) + _leftover_databases(migrations),
    )


def is_used_by_others(storage: Storage, user: User) -> bool:
    """Return whether another user's data is in the storage or is configured to be sent there."""
    return (
        BackupCopy.objects.filter(storage=storage).exclude(backup__user=user).exists()
        or Upload.objects.filter(storage=storage).exclude(user=user).exists()
        or Database.objects.filter(storage=storage).exclude(user=user).exists()
        or servers_using(storage).exclude(user=user).exists()
        or _related(Storage, "schedulestorage").filter(storage=storage).exclude(schedule__user=user).exists()
    )


def _related(model: type[Model], name: str) -> QuerySet[Any]:
    """Return all rows of the model behind a reverse relation, since `jobs` cannot import `schedules`."""
    related: Any = model._meta.get_field(name).related_model
    return QuerySet(related)


def _leftover_databases(rows: QuerySet[Any]) -> list[LeftoverDatabase]:
    left = rows.filter(Q(kept_name__isnull=False) | Q(temporary_name__isnull=False)).defer("log")
    return [
        LeftoverDatabase(str(name), _server_label(row), str(row._meta.verbose_name), str(row.pk))
        for row in left[:MAX_LEFTOVERS]
        for name in (row.kept_name, row.temporary_name)
        if name
    ]


def _server_label(row: Any) -> str:
    database = row.target_database if isinstance(row, MigrationJob) else row.database
    conninfo = usable_conninfo(database)
    return conninfo.host_label if conninfo else "its server"
