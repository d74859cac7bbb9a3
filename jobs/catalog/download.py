"""Access to stored backups from outside a job: opening a copy and testing a storage."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_all_databases, require_role, visible_to
from jobs.catalog import copies
from jobs.catalog.artifact import BackupFile, copy_backup_file
from jobs.catalog.directory_reports import require_visible_to_workers
from jobs.catalog.storages import is_reachable_here, require_destination, store_for, usable_storages
from jobs.catalog.usable_copies import lost_message, no_survivor_message
from jobs.errors import Conflict, NotFound
from jobs.metadata.connections import close_unless_in_transaction
from jobs.models import BackupCopy, BackupJob, Storage
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import StoreError
from pgbr.storage.object_names import ENCRYPTED_SUFFIX, safe_name

# Keep retries of an unreachable storage short: a user is waiting, and occupies a web server thread.
RETRY_SECONDS = 5.0


def require_good_copies(backup: BackupJob) -> list[BackupCopy]:
    """Return a backup's valid copies, the preferred one first. Raise `NotFound` if there is none."""
    found = copies.good_copies(backup)
    if not found:
        raise NotFound(no_survivor_message(backup) or f"Backup {backup.id} has no stored copy.")
    return found


def open_copy(copy: BackupCopy) -> BackupFile:
    """Return a copy's file after checking its size. Raise `StoreError` or `CannotDecrypt`."""
    stored = copy_backup_file(copy, retry_seconds=RETRY_SECONDS)
    stored.require_size()
    return stored


def download_any_copy(
    backup: BackupJob,
    read: Callable[[BackupFile], object],
    on_skip: Callable[[BackupCopy, Exception], None],
    *,
    by: User,
) -> BackupCopy:
    """Call `read` on a backup's copies until one succeeds, record the download, and return that copy.

    `read` raises `StoreError` for a corrupt copy, and `on_skip` is called for each copy that fails. Raise
    `NotFound`, or `StoreError` if all of them fail.
    """
    require_role(by, Role.OPERATOR)
    if not visible_to(by, BackupJob.objects.filter(id=backup.id)).exists():
        raise NotFound(f"There is no backup {backup.id}.")
    for copy in require_good_copies(backup):
        if not is_reachable_here(copy.storage):
            on_skip(copy, StoreError("It is in a directory on another host."))
            continue
        try:
            stored = copy_backup_file(copy)
            close_unless_in_transaction()  # A download can take hours and must not hold a connection.
            stored.require_size()
            with stored.recording_damage():
                read(stored)
        except (StoreError, CannotDecrypt) as error:
            on_skip(copy, error)
        else:
            record_action(by, "download", backup, storage=copy.storage.name, bytes=copy.size)
            return copy
    raise StoreError(f"No copy of backup {backup.id} is readable and intact.")


def download_filename(backup: BackupJob, copy: BackupCopy) -> str:
    """Return a file name such as "shop_20260102T030405Z.dump": database, UTC start time and format."""
    moment = backup.started_at or backup.created_at
    stored = copy.storage_key.rsplit("/", 1)[-1]
    extension = stored.rsplit("_", 1)[-1].partition(".")[2] or "dump"
    return f"{safe_name(backup.database_name)}_{moment:%Y%m%dT%H%M%SZ}.{extension}"


def decryption_command(path: str | None) -> str:
    """Return the command that decrypts a downloaded backup, or its standard input if `path` is None."""
    age = ["age", "--decrypt", "--identity", "KEY_FILE"]
    if path is None:
        return shlex.join(age)
    plain = path.removesuffix(ENCRYPTED_SUFFIX) if path.endswith(ENCRYPTED_SUFFIX) else f"{path}.decrypted"
    return shlex.join([*age, "--output", plain, path])


def probe_storage(storage: Storage, *, by: User) -> dict[str, Any]:
    """Test put, get, list and delete on a storage, and save the result in its row.

    The result maps each operation to None if it worked, or to the error message. The saved result also has
    "keeps_deleted" if the deletion only added a delete marker, and "overwrites" if the storage ignores
    If-None-Match. Raise `NotFound` if the user may not use the storage, and `Conflict` if it is lost or
    disabled.
    """
    require_role(by, Role.OPERATOR)
    require_all_databases(by, "test storages")
    if not (by.is_superuser or usable_storages(by).filter(id=storage.id).exists()):
        raise NotFound(f"There is no storage named {storage.name!r}.")
    if storage.lost_at:
        raise Conflict(lost_message([storage]))
    require_destination(storage)
    notes = {}
    try:
        store = store_for(storage, retry_seconds=RETRY_SECONDS, to_write=True)
        store.prepare()
        require_visible_to_workers(storage)
        result: dict[str, Any] = asdict(store.probe(storage.prefix))
        notes = store.probe_notes()
    except (StoreError, CannotDecrypt) as error:
        result = dict.fromkeys(("put", "get", "list", "delete"), str(error))
    storage.test_result = result | notes
    Storage.objects.filter(id=storage.id).update(test_result=storage.test_result, tested_at=Now())
    record_action(by, "test", storage)
    return result
