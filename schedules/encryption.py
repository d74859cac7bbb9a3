"""How encryption affects a schedule: its keys, its drills and the backups that it cannot copy."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from django.db.models import Exists, OuterRef, Q, QuerySet

from jobs.catalog.encryption import NO_STORED_KEY
from jobs.catalog.storages import optional_default_storage, stored_keys_for
from jobs.models import BackupCopy, BackupJob, Database, Storage
from jobs.models.history import Status
from jobs.models.storage import ENCRYPTED, CopyState
from pgbr.crypto import age
from schedules.models import Schedule
from schedules.spec import encryption_recipients


def destinations(schedule: Schedule, default: Storage | None) -> list[Storage]:
    """Return the storages that receive a schedule's backups.

    `default` is the instance's default storage, used if neither the schedule nor its database has one.
    """
    return list(schedule.storages.all()) or list(filter(None, [schedule.database.storage or default]))


def recipients_of(schedule: Schedule) -> list[str]:
    """Return the public keys to which a schedule's next backup will be encrypted."""
    return encryption_recipients(schedule, destinations(schedule, optional_default_storage()))


def has_encrypted_dumps(database: Database) -> bool:
    """Return whether the database's own storage or one of its schedules encrypts its backups."""
    if database.storage and database.storage.seal_to:
        return True
    return any(map(recipients_of, database.schedules.all()))


def schedules_writing_to(storage: Storage) -> Iterator[tuple[Schedule, list[str]]]:
    """Yield the schedules whose backups go to the storage, each with its recipients."""
    default = optional_default_storage()
    rows = Schedule.objects.filter(Q(storages=storage) | Q(storages=None)).order_by("name")
    for schedule in rows.select_related("database__storage").prefetch_related("storages"):
        storages = destinations(schedule, default)
        if storage in storages:
            yield schedule, encryption_recipients(schedule, storages)


def drill_warning(schedule: Schedule) -> str:
    """Return a warning if the schedule has drills and pgbr could not decrypt its next backup, or ""."""
    has_drills = schedule.drill_every or schedule.drill_days
    return NO_STORED_KEY if has_drills and lacks_stored_key(schedule) else ""


def lacks_stored_key(schedule: Schedule) -> bool:
    """Return whether pgbr could not decrypt the schedule's next backup."""
    return not can_decrypt(schedule.database, list(schedule.storages.all()), schedule.seal_to)


def can_decrypt(database: Database, storages: Sequence[Storage], own_recipients: str) -> bool:
    """Return whether pgbr could read the backups of a schedule that has these storages and public keys."""
    if not storages:
        storages = list(filter(None, [database.storage or optional_default_storage()]))
    recipients = encryption_recipients(Schedule(seal_to=own_recipients), storages)
    if not recipients:
        return True
    stored = stored_keys_for(database.user, [storage.pk for storage in storages])
    return not set(recipients).isdisjoint(map(age.public_key, stored))


def avoids_encryption(database: Database, storages: Sequence[Storage], own_recipients: str) -> bool:
    """Return whether a schedule's backups would be readable, although the database's storage is encrypted."""
    if not storages or encryption_recipients(Schedule(seal_to=own_recipients), storages):
        return False
    own = database.storage or optional_default_storage()
    return bool(own and own.seal_to)


def skipped_storages(backup: BackupJob, schedule: Schedule) -> list[Storage]:
    """Return the schedule's encrypted storages that do not receive this backup because it is unencrypted."""
    this = BackupJob.objects.filter(pk=backup.pk)
    return [storage for storage in _encrypted_storages(schedule) if _skipped_backups(this, storage).exists()]


def skipped_warnings(schedule: Schedule) -> list[str]:
    """Return a message for each encrypted storage that does not receive some of the schedule's backups."""
    backups, found = BackupJob.objects.filter(schedule_id=schedule.pk), []
    for storage in _encrypted_storages(schedule):
        if count := _skipped_backups(backups, storage).count():
            subject = "1 unencrypted backup is" if count == 1 else f"{count} unencrypted backups are"
            found.append(
                f"{subject} not copied to the encrypted storage {storage.name!r}. New backups of this "
                "schedule are encrypted and are copied there."
            )
    return found


def _encrypted_storages(schedule: Schedule) -> QuerySet[Storage]:
    return schedule.storages.exclude(seal_to="")


def _skipped_backups(backups: QuerySet[BackupJob], storage: Storage) -> QuerySet[BackupJob]:
    good = BackupCopy.objects.filter(backup_id=OuterRef("pk"), state=CopyState.GOOD)
    completed = backups.filter(status=Status.COMPLETED, trashed_at=None)
    return completed.filter(~ENCRYPTED, Exists(good), ~Exists(good.filter(storage=storage)))
