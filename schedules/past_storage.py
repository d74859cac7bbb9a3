"""Importing a versioned bucket as it was at an earlier time, which makes its storage read-only.

This is above `jobs`, because it is refused while schedules write to the storage.
"""

from __future__ import annotations

from datetime import datetime

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.catalog.importing.importer import require_may_import
from jobs.catalog.shown_versions import check_versions, clear_marks, set_marks
from jobs.catalog.storages import find_default_storage, store_for
from jobs.catalog.sweep.orphans import same_location_ids
from jobs.catalog.sweep.report import SweepReport
from jobs.catalog.sweep.task import recheck_missing, request_sweep
from jobs.errors import Conflict, ServiceError
from jobs.models import BackupCopy, PitrServer, Storage
from pgbr.invocation import command
from pgbr.storage.object_names import normalize_prefix
from pgbr.util.text import format_names, format_utc, iso_time
from schedules.models import Schedule


def show_past(storage: Storage, as_of: datetime, *, by: User, dry_run: bool = False) -> None:
    """Make `storage` read its bucket as it was at `as_of`. A dry run changes only the given object.

    Files that were found missing or corrupt count again if they were intact at that time. Raise
    `ServiceError`, `StoreError` or `CannotDecrypt`.
    """
    require_may_import(storage, by)
    if as_of > timezone.now():
        raise ServiceError(f"{format_utc(as_of, seconds=True)} is in the future. Check the time zone.")
    if not store_for(storage).keeps_versions(normalize_prefix(storage.prefix)):
        raise Conflict(
            f"The storage {storage.name!r} has no versions of its files, so it cannot be read at an earlier "
            "time. That needs an S3 bucket with versioning or Object Lock. Check the bucket and the prefix."
        )
    _require_unused(storage)
    _require_only_owner_of_files(storage)
    if dry_run:
        storage.as_of = as_of
    else:
        _switch(storage, as_of, by)


def show_present(storage: Storage, *, by: User) -> int:
    """Make `storage` writable again, and read the newest version of each file.

    Return how many files are corrupt in that version. Raise like `show_past`.
    """
    require_may_import(storage, by)
    if storage.as_of is None:
        raise Conflict(f"The storage {storage.name!r} already shows the current files.")
    return _switch(storage, None, by)


def _switch(storage: Storage, as_of: datetime | None, by: User) -> int:
    """Save the time together with the marks of the files that it shows, and return how many are corrupt."""
    previous, storage.as_of = storage.as_of, as_of
    found = check_versions(storage, previous)
    with transaction.atomic():
        Storage.objects.select_for_update().filter(pk=storage.pk).exists()
        if as_of:
            _require_unused(storage)  # The check may have taken a long time.
        _save(storage, by)
        clear_marks(storage, found.intact)
        set_marks(storage, found.corrupt)
    recheck_missing(storage, store_for(storage), SweepReport())
    return len(found.corrupt)


def _save(storage: Storage, by: User) -> None:
    # Earlier tests and scans describe another state, and a read-only access key fails the test.
    Storage.objects.filter(pk=storage.pk).update(
        as_of=storage.as_of, test_result=None, tested_at=None, swept=None
    )
    request_sweep(storage)
    record_action(by, "change", storage, changed=["as_of"], as_of=iso_time(storage.as_of))


def _require_unused(storage: Storage) -> None:
    inherited = Q(database__storage=storage)
    if storage == find_default_storage():
        inherited |= Q(database__storage=None)
    schedules = Schedule.objects.filter(Q(storages=storage) | (Q(storages=None) & inherited), enabled=True)
    names = set(schedules.values_list("name", flat=True))
    if names:
        raise Conflict(
            f"The storage {storage.name!r} would become read-only, but these schedules write to it: "
            f"{format_names(names)}. Select another storage for them, or disable them."
        )
    servers = PitrServer.objects.filter(Q(storage=storage) | Q(second_storage=storage), enabled=True)
    names = set(servers.values_list("name", flat=True))
    if names:
        raise Conflict(
            f"The storage {storage.name!r} would become read-only, but these servers stream WAL to it: "
            f"{format_names(names)}. Stop that with `{command('pitr disable')}`, and keep the recovery data."
        )


def _require_only_owner_of_files(storage: Storage) -> None:
    """Refuse a second storage for the same files, because the records of the first would not follow it."""
    others = [pk for pk in same_location_ids(storage) if pk != storage.pk]
    prefix = normalize_prefix(storage.prefix)
    copies = BackupCopy.objects.filter(storage__in=others, storage_key__startswith=prefix)
    servers = PitrServer.objects.filter(storage__in=others, folder__startswith=prefix)
    if copies.exists() or servers.exists():
        raise Conflict(
            f"Another storage has the records of the files in {storage.name!r}. Import that storage instead."
        )
