"""Dump the clones, start the preview when the dumps are complete, and remove the clones' entries.

The dumps are ordinary backups of the clones' own entries, so they never count for the live database.
"""

from __future__ import annotations

import json
import logging
import secrets
from datetime import timedelta
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import QuerySet
from django.db.models.functions import Now

from jobs.access.audit import object_type_of, record_event
from jobs.access.roles import Role, acting_in, is_team_account, person_of, require_role, visible_to
from jobs.access.secrets import decrypt, encrypt
from jobs.backup.enqueue import enqueue_backup
from jobs.databases.editing import MAX_NAME_LENGTH, DatabaseChange
from jobs.errors import NotFound, ServiceError
from jobs.models import BackupJob, CloneRepair, Database, QueuedJob
from jobs.models.history import Status
from jobs.models.queue import IN_QUEUE
from jobs.repair.enqueue import enqueue_repair
from jobs.repair.orders.source import State
from jobs.requests.repair import build_backup_repair, read_repair_choices, until_state
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import PgToolsError
from schedules.clones.check import CloneOrder

KEEP_DAYS = 3
SIDES = ("before", "after")

log = logging.getLogger(__name__)


@transaction.atomic
def start_dumps(order: CloneOrder, *, by: User) -> CloneRepair:
    """Add the clones as databases that need no backups, and enqueue their dumps. Raise `ServiceError`."""
    live = order.database
    # Backups outlive their entry under its name, so no other entry should ever have that name.
    token = secrets.token_hex(3)
    clone_ids, dump_ids = [], []
    for side, connection in zip(SIDES, order.connections, strict=False):
        suffix = f"-{side}-{token}"
        settings = {"name": live.name[: MAX_NAME_LENGTH - len(suffix)] + suffix, "target_only": True}
        clone = DatabaseChange(Database(user=live.user), connection | settings, by=by).save()
        dump_id = enqueue_backup(
            clone,
            {"tables": order.tables},
            by=by,
            storage=order.storage,
            seal_to=order.recipients,
            label=f"Clone from {side} the mistake",
            expire_days=KEEP_DAYS,
        )
        clone_ids.append(clone.id)
        dump_ids.append(dump_id)
    request = CloneRepair.objects.create(
        id=dump_ids[0],
        database_id=live.id,
        requester_id=person_of(by).pk,
        tables=order.tables,
        clone_ids=clone_ids,
        dump_ids=dump_ids,
        sealed_key=encrypt("\n".join(order.keys)),
        sealed_choices=encrypt(json.dumps(order.choices)),
        expires_at=Now() + timedelta(days=KEEP_DAYS),
    )
    request.refresh_from_db()
    return request


def find_clone_repair(user: User, request_id: UUID) -> CloneRepair:
    """Return a request for a database that the user may repair. Raise `Forbidden` or `NotFound`."""
    require_role(user, Role.OPERATOR)
    databases = visible_to(user, Database.objects.all())
    found = CloneRepair.objects.filter(id=request_id, database_id__in=databases.values("id")).first()
    if found is None:
        raise NotFound(f"The repair from clones {request_id} was not found. It lasts {KEEP_DAYS} days.")
    return found


def start_due_previews() -> None:
    """Enqueue the preview of each request whose dumps have ended (upkeep task)."""
    for request_id in list(_waiting().values_list("id", flat=True)):
        start_preview(request_id)


@transaction.atomic
def start_preview(request_id: UUID) -> None:
    """Enqueue a request's preview, or record why there is none. Do nothing until its dumps have ended."""
    request = _waiting().select_for_update().filter(id=request_id).first()
    if request is None or QueuedJob.objects.filter(id__in=request.dump_ids, status__in=IN_QUEUE).exists():
        return
    try:
        request.preview_id = _enqueue_preview(request)
    except (ServiceError, PgToolsError, CannotDecrypt) as error:
        request.error = str(error)
    request.sealed_key = request.sealed_choices = ""
    request.save()


@transaction.atomic
def remove_expired() -> None:
    """Delete the expired requests and their clones' entries, which have the URLs (upkeep task).

    An entry stays if a user has given it a schedule, or no longer marks it as only a target.
    """
    for request in CloneRepair.objects.select_for_update(skip_locked=True).filter(expires_at__lte=Now()):
        for clone in Database.objects.filter(id__in=request.clone_ids, target_only=True, schedules=None):
            kind = object_type_of(Database)
            record_event("delete", kind, clone.name, by=None, object_id=str(clone.id), owner_id=clone.user_id)
            log.info("removed the expired clone %s", clone.name)
            clone.delete()
        request.delete()


def _waiting() -> QuerySet[CloneRepair]:
    return CloneRepair.objects.filter(preview_id=None, error="")


def _enqueue_preview(request: CloneRepair) -> UUID:
    live = request.database_id and Database.objects.filter(id=request.database_id).first()
    if not live:
        raise ServiceError("The live database has been removed from pgbr.")
    earlier, *later = map(_completed_dump, request.dump_ids)
    keys = decrypt(request.sealed_key, "The private key").split()
    given = json.loads(decrypt(request.sealed_choices, "The selection") or "{}")
    choices = read_repair_choices(preview=True, tables=request.tables, keys=keys, **given)
    order = until_state(build_backup_repair(earlier, live, choices), State(later[0]) if later else State())
    return enqueue_repair(order, by=_requester(request, live.user))


def _completed_dump(dump_id: UUID) -> BackupJob:
    dump = BackupJob.objects.defer("log").filter(id=dump_id, status=Status.COMPLETED).first()
    if dump is None:
        raise ServiceError(f"The dump {dump_id} did not complete. Fix the cause, and enter the clones again.")
    return dump


def _requester(request: CloneRepair, owner: User) -> User:
    """Return the user who asked, with the rights that they have now."""
    person = request.requester_id and User.objects.filter(pk=request.requester_id).first()
    if not person:
        raise ServiceError("The user who asked for this repair has been deleted.")
    return acting_in(person, owner.team) if is_team_account(owner) else person
