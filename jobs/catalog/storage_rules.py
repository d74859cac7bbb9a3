"""Who may see and change a storage, and the deletion of one that is no longer used."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import timedelta

from django.conf import settings
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import BooleanField, ExpressionWrapper, Q, QuerySet, Value
from django.db.models.functions import Now

from jobs.access.audit import object_type_of, record_action, record_event
from jobs.access.roles import (
    Role,
    is_backup_only,
    is_database_limited,
    require_all_databases,
    require_role,
    sees_all_users,
)
from jobs.catalog import deletion
from jobs.catalog.copies import abandoned_copies
from jobs.catalog.hosts import live_homes
from jobs.catalog.storages import (
    default_storage_rows,
    encryption_source,
    is_disabled,
    is_reachable_here,
    optional_default_storage,
    stored_private_keys,
)
from jobs.catalog.sweep.report import parse_report
from jobs.errors import Conflict, Forbidden, NotFound
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, Storage, Upload
from jobs.models.pitr import PitrServer, SecondCopy
from jobs.models.queue import QueueStatus
from jobs.models.storage import ENCRYPTED, CopyState, Origin
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.util.text import pluralize

READ_ONLY = "This is an instance-wide storage, which is managed through the server's configuration."
LOST_RECORDS = "The records of the backup copies, uploads and point-in-time recovery data in it."


def visible_storages(user: User, rows: QuerySet[Storage]) -> QuerySet[Storage]:
    """Filter `rows` to those the user may see, annotated with `can_manage` if the user may manage them.

    Everyone may use the instance's storages, but only a superuser may test them or read their errors.
    """
    if is_backup_only(user) or is_database_limited(user):
        rows = rows.none()
    if user.is_superuser:
        return rows.annotate(can_manage=Value(True))
    theirs = ExpressionWrapper(Q(user_id=user.pk, user__isnull=False), BooleanField())
    if not sees_all_users(user):
        rows = rows.filter(Q(user__isnull=True) | Q(user_id=user.pk), wiped_at=None)
    return rows.annotate(can_manage=theirs)


def can_edit(user: User, storage: Storage) -> bool:
    """Return whether a user who has the Admin role may change and delete the storage."""
    return storage.origin == Origin.SAVED and (storage.user_id == user.pk or user.is_superuser)


def can_delete(user: User, storage: Storage) -> bool:
    """Return whether a user who has the Admin role may delete the storage. A lost host's is not editable."""
    if can_edit(user, storage):
        return True
    return user.is_superuser and (
        storage.lost_at is not None or is_disabled(storage) or _is_abandoned(storage)
    )


def _is_abandoned(storage: Storage) -> bool:
    """Return whether this is the built-in storage of a PGBR_HOME that is out of reach and has no worker."""
    return (
        storage.origin == Origin.BUILT_IN
        and not is_reachable_here(storage)
        and storage.home not in live_homes()
    )


def lock_visible(storage: Storage, by: User) -> Storage:
    """Lock and return the storage's current row. Raise `NotFound` if `by` may not see it."""
    row = visible_storages(by, Storage.objects.select_for_update(no_key=True).filter(pk=storage.pk)).first()
    if row is None:
        raise NotFound(f"There is no storage named {storage.name!r}.")
    return row


def count_schedules(storage: Storage) -> int:
    """Count the schedules that use the storage, without importing the higher-level schedules app."""
    links = (link for link in storage._meta.related_objects if link.name == "schedulestorage")
    return sum(link.related_model._default_manager.filter(storage=storage).count() for link in links)


def servers_using(storage: Storage) -> QuerySet[PitrServer]:
    """Return the servers whose point-in-time recovery data is in the storage, or is due to be."""
    copied = SecondCopy.objects.filter(storage=storage).values("server_id")
    return PitrServer.objects.filter(Q(storage=storage) | Q(second_storage=storage) | Q(pk__in=copied))


def deletion_blockers(storage: Storage) -> list[str]:
    """Return the reasons why the storage cannot be deleted now, each with its fix."""
    reasons = usage_blockers(storage)
    if storage.lost_at:
        reasons += _lost_blockers(storage)
    elif storage.origin == Origin.BUILT_IN:
        reasons += _built_in_blockers(storage)
    return reasons


def _interrupted_copies(storage: Storage) -> QuerySet[BackupCopy]:
    """Return the records of partial files that killed workers left in a storage that nobody can clean."""
    return abandoned_copies().filter(storage=storage) if _is_abandoned(storage) else BackupCopy.objects.none()


def usage_blockers(storage: Storage) -> list[str]:
    """Return the `deletion_blockers` about the storage's contents and the objects that select it."""
    backups = BackupCopy.objects.filter(storage=storage).exclude(pk__in=_interrupted_copies(storage)).count()
    uploads, databases = (
        model._default_manager.filter(storage=storage).count() for model in (Upload, Database)
    )
    servers = servers_using(storage).count()
    if storage.lost_at:  # Their records are deleted with it.
        backups = uploads = servers = 0
    counts = (
        (backups, "backup", "It contains {}. Delete its backups first."),
        (uploads, "upload", "It contains {}. Delete its uploads first."),
        (databases, "database", "It is used by {}. Select a different storage there first."),
        (count_schedules(storage), "schedule", "It is used by {}. Remove it from every schedule first."),
        (
            servers,
            "server",
            "It is used for the point-in-time recovery of {}. Disable that and delete its data first. If it "
            "is the second storage, remove it from the settings and wait until its copies are deleted. "
            "That takes TRASH_DAYS, unless you choose to delete them now.",
        ),
    )
    reasons = [reason.format(pluralize(count, noun)) for count, noun, reason in counts if count]
    if servers and servers_using(storage).exclude(second_storage=None).exists():
        declare = f"{command('storage declare-lost')} {shlex.quote(storage.name)}"
        reasons.insert(
            0, f"If it is gone, only run `{declare}`, which keeps the recovery data in the other storage."
        )
    return reasons


def _built_in_blockers(storage: Storage) -> Iterator[str]:
    unfinished = QueuedJob.objects.filter(status__in=(QueueStatus.PENDING, QueueStatus.ACTIVE))
    if unfinished.filter(payload__storage_id=str(storage.pk)).exists():
        yield "A queued or running backup uses it. Wait for that job, or cancel it."
    if (storage.seal_to or storage.sealed_keys) and not _would_regain_encryption(storage):
        start = f"{command('storage encrypt')} {shlex.quote(storage.name)}"
        yield (
            "New hosts inherit its encryption, and backups may need its stored private keys. Make sure that "
            f"you have the keys, then run `{start} --disable` and `{start} --delete-keys`."
        )


def _would_regain_encryption(storage: Storage) -> bool:
    """Return whether a built-in storage would inherit the same recipients and keys if it were recreated."""
    source = encryption_source(storage.home)
    if source is None or source.origin != Origin.BUILT_IN or source.seal_to != storage.seal_to:
        return False
    try:
        return set(stored_private_keys(source)) == set(stored_private_keys(storage))
    except CannotDecrypt:
        return False


def _lost_blockers(storage: Storage) -> Iterator[str]:
    if default_storage_rows().filter(pk=storage.pk).exists():
        yield "It is the default storage. Configure another one first."
    for name in PitrServer.objects.filter(storage=storage, slot_exists=True).values_list("name", flat=True):
        yield (
            f"The replication slot of {name} may still exist. Run "
            f"`{command('pitr disable')} {shlex.quote(name)}` first."
        )
    elsewhere = BackupCopy.objects.filter(ENCRYPTED, state=CopyState.GOOD).exclude(storage=storage)
    if storage.user_id is not None:
        elsewhere = elsewhere.filter(backup__user_id=storage.user_id)
    if storage.sealed_keys and elsewhere.exists():
        yield (
            "Backups in other storages may need its stored private keys. Make sure that you have the keys, "
            f"then delete them on its page or with `{command('storage encrypt')} "
            f"{shlex.quote(storage.name)} --delete-keys`."
        )


def _forget_contents(storage: Storage) -> None:
    """Delete the records of a lost storage's files.

    A backup whose last good copy was there does not expire. If the directory or bucket is ever added again,
    a scan therefore keeps its file, and an import finds it.
    """
    optional_default_storage()  # A new host's directory must inherit the encryption while it can.
    in_it = Q(storage=storage)
    for second in SecondCopy.objects.filter(server__storage=storage):  # An import recreates these.
        in_it |= Q(storage=second.storage, storage_key__startswith=second.folder)
    copies = BackupCopy.objects.filter(in_it)
    held = BackupJob.objects.filter(id__in=copies.values("backup_id"))
    list(deletion.in_lock_order(held).values_list("id"))
    deleted = list(copies.filter(state=CopyState.DELETING).values_list("backup_id", flat=True))
    deletion.forget_copies(copies)
    for backup_id in deleted:
        deletion.purge_if_empty(backup_id)
    Upload.objects.filter(storage=storage).delete()
    PitrServer.objects.filter(storage=storage).delete()
    PitrServer.objects.filter(second_storage=storage).update(second_storage=None)
    SecondCopy.objects.filter(storage=storage).delete()


@transaction.atomic
def delete_storage(storage: Storage, *, by: User) -> None:
    """Remove an unused or lost storage, with its credentials and stored private keys. No file is deleted.

    Raise `Forbidden`, `NotFound` or `Conflict`.
    """
    require_role(by, Role.ADMIN)
    require_all_databases(by, "delete storages")
    if storage.origin == Origin.BUILT_IN:
        _lock_built_in()
    row = lock_visible(storage, by)
    refusal = f"The storage {row.name!r} cannot be deleted."
    if not can_delete(by, row):
        raise Forbidden(f"{refusal} {READ_ONLY}")
    if blockers := deletion_blockers(row):
        raise Conflict(" ".join([refusal, *blockers]))
    if row.lost_at:
        _forget_contents(row)
    record_action(by, "delete", row)
    _interrupted_copies(row).delete()
    row.delete()


def _lock_built_in() -> None:
    """Lock all built-in storages, so that two with the same keys are not each deleted as the spare one."""
    list(Storage.objects.filter(origin=Origin.BUILT_IN).select_for_update(no_key=True).order_by("pk"))


def remove_abandoned() -> int:
    """Delete the unused built-in storages of state directories that are gone; return how many (upkeep task).

    They are kept for as long as the rows of dead workers. A host that returns gets a new one.
    """
    cutoff = Now() - timedelta(seconds=10 * settings.STALE_SECONDS)
    unseen = Storage.objects.filter(origin=Origin.BUILT_IN, lost_at=None, seen_at__lt=cutoff)
    removed = 0
    for candidate in filter(_is_removable, unseen.order_by("created_at")):
        with transaction.atomic():
            _lock_built_in()
            row = unseen.select_for_update(skip_locked=True).filter(pk=candidate.pk).first()
            if row is not None and _is_removable(row):
                record_event("delete", object_type_of(row), row.name, by=None, object_id=str(row.pk))
                _interrupted_copies(row).delete()
                row.delete()
                removed += 1
    return removed


def _is_removable(storage: Storage) -> bool:
    scan = parse_report(storage.swept)
    if scan and scan.strays.count:  # These may be backups that have not been imported yet.
        return False
    return _is_abandoned(storage) and not deletion_blockers(storage)
