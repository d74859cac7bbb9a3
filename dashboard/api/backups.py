"""The operations on existing backups: list, get, edit, pin, delete, undelete and drill."""

from functools import partial
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, JsonResponse
from django.urls import reverse
from ninja import Query, Router, Schema
from pydantic import BaseModel, Field

from dashboard.api.errors import require_confirmation, value_of
from dashboard.api.jobs import start_job
from dashboard.api.paging import Page, PageQuery, paginate
from dashboard.api.requests import caller
from dashboard.api.schemas import Id, Job, JobStatus, RequestBody, Time
from jobs import services
from jobs.access.roles import visible_to
from jobs.catalog import trash
from jobs.catalog.expired_runs import refuse_expired
from jobs.catalog.open_alerts import OpenAlerts
from jobs.catalog.search import matching_backups
from jobs.errors import Conflict, NotFound
from jobs.history import listing
from jobs.models import BackupJob

router = Router(tags=["Backups"])


class BackupAlert(BaseModel):
    backup_id: Id = Field(description="The backup that raised the alert: this one or an earlier one.")
    last_good_id: Id | None = Field(description="The last valid backup from before the alert.")


class Backup(Job):
    """A backup, as `list_backups --json` prints it, with the path of its download."""

    storages: list[str] = Field(description="The storages that hold a valid copy.")
    encrypted: bool
    schedule_id: Id | None
    trashed_at: Time | None
    deletes_at: Time | None = Field(description="When the trash deletes the backup or one of its copies.")
    trash_reason: str | None
    open_alert: BackupAlert | None = Field(description="An unacknowledged anomaly alert on its data.")
    download_url: str | None = Field(description="A path on this server. It needs the operator role.")


class DeletedBackup(Backup):
    deleted: bool = Field(description="True if the backup is gone, and false if it is in the trash.")


class BackupsQuery(PageQuery):
    database: str | None = Field(None, description="The database's name in pgbr, or its former name.")
    status: JobStatus | None = None
    label: str | None = Field(None, description="Only backups with exactly this label.")
    pinned: bool | None = None
    trash: bool = Field(False, description="List the backups in the trash instead of the others.")


class DeleteBackupQuery(Schema):
    confirm: str | None = Field(None, description="The backup's `database`.")
    permanent: bool = Field(False, description="Delete the backup now instead of moving it to the trash.")


class BackupChanges(RequestBody):
    label: str = Field(default_factory=str, description="An empty label removes it.")
    expire_days: int | None = Field(
        None, description="Days from completion until the backup expires (admin role), or null for never."
    )


class DrillRequest(RequestBody):
    at: str | None = Field(None, description="Use this database's server instead of a temporary server.")


@router.get("/backups", response=Page[Backup], url_name="list-backups")
def list_backups(request: HttpRequest, query: Query[BackupsQuery]) -> JsonResponse:
    """List the backups that have started, newest first. Queued ones are listed among the jobs."""
    rows = matching_backups(
        caller(request),
        database=query.database,
        status=query.status,
        label=query.label,
        pinned=query.pinned,
        in_trash=query.trash,
    )
    describe = partial(_describe, alerts=OpenAlerts())
    return JsonResponse(paginate(rows, query, describe, ("-created_at", "-id")))


@router.get("/backups/{id}", response=Backup, url_name="get-backup")
def get_backup(request: HttpRequest, id: UUID) -> JsonResponse:
    """Return a backup, even if it is still queued or in the trash."""
    return JsonResponse(_describe(_find_any(caller(request), id)))


@router.patch("/backups/{id}", response=Backup, url_name="edit-backup")
def edit_backup(request: HttpRequest, id: UUID, body: BackupChanges) -> JsonResponse:
    """Change a backup's label or expiry. Omitted fields stay unchanged."""
    user = caller(request)
    trash.edit_backup(find_backup(user, id), body.model_dump(exclude_unset=True), by=user)
    return get_backup(request, id)


@router.delete("/backups/{id}", response=DeletedBackup, url_name="delete-backup")
def delete_backup(request: HttpRequest, id: UUID, query: Query[DeleteBackupQuery]) -> JsonResponse:
    """Move a backup to the trash, or delete it permanently with `permanent` or if the trash is disabled."""
    user = caller(request)
    backup = find_backup(user, id)
    require_confirmation(query.confirm, backup.database_name)
    gone: dict[str, Any] = _describe(backup) | {"storages": [], "download_url": None, "deleted": True}
    if query.permanent:
        trash.delete_permanently(backup, by=user)
    else:
        trash.move_to_trash(backup, by=user)
    remaining = BackupJob.objects.filter(id=id).first()
    return JsonResponse(_describe(remaining) | {"deleted": False} if remaining else gone)


@router.post("/backups/{id}/undelete", response=Backup, url_name="undelete-backup")
def undelete_backup(request: HttpRequest, id: UUID) -> JsonResponse:
    """Take a backup out of the trash. A scheduled backup is pinned, so that retention keeps it."""
    user = caller(request)
    trash.undelete(find_backup(user, id), by=user)
    return get_backup(request, id)


@router.post("/backups/{id}/pin", response=Backup, url_name="pin-backup")
def pin_backup(request: HttpRequest, id: UUID) -> JsonResponse:
    """Protect a backup from retention, expiry and deletion."""
    user = caller(request)
    trash.set_pinned(find_backup(user, id), True, by=user)
    return get_backup(request, id)


@router.post("/backups/{id}/unpin", response=Backup, url_name="unpin-backup")
def unpin_backup(request: HttpRequest, id: UUID) -> JsonResponse:
    """Remove a backup's pin."""
    user = caller(request)
    trash.set_pinned(find_backup(user, id), False, by=user)
    return get_backup(request, id)


@router.post("/backups/{id}/drills", response={202: Job}, url_name="start-drill")
def start_drill(request: HttpRequest, id: UUID, body: DrillRequest) -> JsonResponse:
    """Queue a test restore of a backup. If one is already queued or running, return that job."""

    def create() -> UUID:
        user = caller(request)
        backup = find_backup(user, id)
        with value_of("at"):
            at = None if body.at is None else services.find_database(user, body.at)
        return services.enqueue_drill(backup, by=user, at=at)

    return start_job(request, create)


def find_backup(user: User, backup_id: UUID) -> BackupJob:
    """Return a backup that has started. Raise `NotFound`, or `Conflict` if it is still queued."""
    backup = _find_any(user, backup_id)
    if backup._state.adding:
        job = reverse("api:get-job", args=[backup_id])
        raise Conflict(f"Backup {backup_id} is still queued. Wait for it with GET {job}?wait=30.")
    return backup


def _find_any(user: User, backup_id: UUID) -> BackupJob:
    # Read the queue first, so that a job that starts in between is found in the history.
    queued = visible_to(user, listing.unstarted_jobs([BackupJob.queue], None).filter(id=backup_id)).first()
    if backup := visible_to(user, BackupJob.objects.filter(id=backup_id)).first():
        return backup
    if queued is None:
        refuse_expired(user, backup_id)
        raise NotFound(f"Backup {backup_id} was not found. GET {reverse('api:list-backups')} lists backups.")
    return listing.unstarted_backup(queued)


def _describe(backup: BackupJob, alerts: OpenAlerts | None = None) -> dict[str, Any]:
    values = listing.backup_as_dict(backup, alerts)
    stored = values["status"] == "completed" and values["storages"]
    return values | {"download_url": reverse("download-backup", args=[backup.id]) if stored else None}
