"""The life cycle of backup copies: their backup_copies rows and stored objects.

A row is created before the first byte is written, and holds everything needed to delete the object. Another
process can therefore find and delete an unfinished object, however its worker ended.

A worker checks its lease before it deletes an object, but it can be paused between the check and the
deletion, and no storage can make a deletion conditional on a database row. The worker therefore checks again
afterwards and records any damage.
"""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import TYPE_CHECKING
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now

from jobs.catalog.storages import find_default_storage, store_for, stored_keys_for, unreachable_storage_ids
from jobs.catalog.usable_copies import is_unseen
from jobs.metadata.connections import shared_connection
from jobs.models import BackupCopy, BackupJob, QueuedJob, Storage
from jobs.models.storage import CopyState
from jobs.queue.job import Job
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import ObjectHidden, ObjectMissing, Store, StoreError
from pgbr.storage.object_names import globals_key, manifest_key
from pgbr.storage.retry import single_attempt

if TYPE_CHECKING:  # Light commands import this module, and run no job.
    from jobs.runtime.control import JobControl

MISSING_PREFIX = "The file is missing"  # The error of every missing copy starts with this.
NOT_FOUND = f"{MISSING_PREFIX} from its storage. It was deleted outside pgbr, or the disk is not mounted."
CORRUPT_RECHECK_DELAY = timedelta(minutes=1)
# How long a request may still reach the storage after its sender has died or timed out.
MAX_IN_FLIGHT_TIME = timedelta(minutes=3)

log = logging.getLogger(__name__)


def start_copy(job: Job, storage: Storage, key: str) -> BackupCopy:
    """Create the row for a copy that is about to be written. This is safe to retry."""
    return BackupCopy.objects.get_or_create(
        storage=storage,
        storage_key=key,
        claim_id=job.claim_id,
        defaults={"backup_id": job.id, "state": CopyState.WRITING},
    )[0]


def save_upload_token(copy: BackupCopy, control: JobControl, token: str) -> None:
    """Save the upload token that the storage assigned to an unfinished object.

    The token is also kept on `copy`, so that a worker that lost its claim can delete its object even after
    the row is gone.
    """
    copy.upload_token = token
    control.retry_on_outage(lambda: BackupCopy.objects.filter(id=copy.id).update(upload_token=token))


def mark_good(copy_id: UUID, *, size: int, sha256: str, has_globals: bool) -> None:
    BackupCopy.objects.filter(id=copy_id).update(
        state=CopyState.GOOD,
        upload_token="",
        size=size,
        sha256=sha256,
        has_globals=has_globals,
        completed_at=Now(),
        verified_at=Now(),
    )


def good_copies(backup: BackupJob) -> list[BackupCopy]:
    """Return a backup's good copies in the preferred order for reading.

    Directories come first, because they are local and cost no traffic, but those on an unseen host come last.
    Ties go to the oldest copy. Copies in a storage that is declared lost are omitted.
    """
    rows = backup.copies.filter(state=CopyState.GOOD).select_related("storage").order_by("created_at")
    readable = (copy for copy in rows if not copy.storage.lost_at)
    return sorted(readable, key=lambda copy: (is_unseen(copy.storage), not copy.storage.is_local))


def private_keys_for(backup: BackupJob) -> list[str]:
    """Return the stored private age keys to try on a backup, or [] if it is not encrypted.

    Keys come from every storage on which the owner can configure encryption, and from every storage that has
    or will get a copy. All copies are identical, and the storage that the key belongs to may be the one that
    was lost. A key that ENCRYPTION_KEY can no longer decrypt is skipped, and a user must then supply it.

    A backup with `hearsay` set was imported from an untrusted manifest and could be anyone's file, so copying
    it to a storage does not give it that storage's keys.
    """
    if not backup.manifest_dict.get("sealed"):
        return []
    storages = Q(id__in=backup.copies.values("storage_id"))
    if backup.schedule_id:  # A schedule keeps the recipients of a lost storage, which gets no copy.
        storages |= Q(lost_at__isnull=False, schedulestorage__schedule_id=backup.schedule_id)
    elif database := backup.database:  # See `jobs.backup.enqueue.inherited_recipients`.
        own = database.storage or find_default_storage()
        storages |= Q(id=own.pk if own else None) | Q(schedulestorage__schedule__database=database)
    storage_ids = [] if backup.hearsay else Storage.objects.filter(storages).values_list("id", flat=True)
    return stored_keys_for(backup.user, storage_ids)


def copy_errors(backup: BackupJob) -> list[str]:
    """Return the error messages of a backup's failed copies."""
    rows = backup.copies.filter(state=CopyState.FAILED, error__isnull=False).order_by("created_at")
    return [copy.error or "" for copy in rows]


def request_verification(copy_ids: list[UUID]) -> None:
    """Request a full checksum verification of these copies (see `jobs.catalog.verify`).

    Only that can distinguish a corrupt copy from an intact one that pgbr cannot parse.
    """
    BackupCopy.objects.filter(id__in=copy_ids).update(verify_wanted=True)


def mark_corrupt(copy_id: UUID, error: str) -> None:
    """Mark a good copy as corrupt, so that it is no longer read.

    `jobs.catalog.copier` checks it again soon. If it is intact after all, it becomes good again. Otherwise it
    is recreated from another good copy, if there is one.
    """
    BackupCopy.objects.filter(id=copy_id, state=CopyState.GOOD).update(
        state=CopyState.FAILED, claim_id=None, error=error, next_attempt_at=Now() + CORRUPT_RECHECK_DELAY
    )


def mark_missing(copy_id: UUID, problem: str = NOT_FOUND) -> None:
    """Stop using a valid copy until its file is back. `problem` starts with `MISSING_PREFIX`."""
    BackupCopy.objects.filter(id=copy_id, state=CopyState.GOOD).update(
        state=CopyState.FAILED, claim_id=None, next_attempt_at=None, error=problem
    )


def describe_missing(error: ObjectMissing) -> str:
    """Return the error to record for a copy whose file is missing."""
    if isinstance(error, ObjectHidden):
        return f"{MISSING_PREFIX} from the bucket's listing. {error}"
    return NOT_FOUND


def discard_unfinished(copy: BackupCopy, *, settled: bool = False) -> bool:
    """Delete the objects of an unfinished copy, and return whether that succeeded.

    `sweep_unfinished` retries after a failure. The copy's state is first checked in the database, so a good
    copy is never deleted, whatever the caller believes.

    `settled` means that the writer has ended and all its requests were answered, so the row is deleted too.
    Otherwise a request from a dead worker may still arrive and create an object with no row. The row is then
    kept until `sweep_unfinished` has deleted the objects again, after any such request must have arrived.
    """
    with shared_connection():
        if BackupCopy.objects.filter(id=copy.id, state=CopyState.GOOD).exists():
            return False
    try:
        store = store_for(copy.storage)
        store.discard(copy.storage_key, copy.upload_token)
        for key in (copy.storage_key, globals_key(copy.storage_key), manifest_key(copy.storage_key)):
            store.discard_all(key)
            store.delete(key)
    except (StoreError, CannotDecrypt) as error:
        log.warning("could not clean up %s: %s", copy.storage_key, error, extra={"job": copy.backup_id})
        with shared_connection():
            BackupCopy.objects.filter(id=copy.id, state=CopyState.WRITING).update(error=str(error))
        return False
    with shared_connection():
        row = BackupCopy.objects.filter(id=copy.id, state=CopyState.WRITING)
        if settled or copy.cleared_at is not None:
            row.delete()
        else:
            row.update(cleared_at=Now(), error=None)
    return True


def leftover_copies(job: Job) -> list[BackupCopy]:
    """Return the unfinished copies that earlier runs of a backup job left and that need deleting."""
    if not BackupCopy.objects.filter(backup_id=job.id).exists():  # usually true, and a much cheaper query
        return []
    return list(abandoned_copies().filter(backup_id=job.id, cleared_at=None))


@single_attempt()  # Waiting for a storage would delay other tasks, and the next round tries again.
def sweep_unfinished() -> int:
    """Delete the unfinished backup copies of runs that have ended; return how many (upkeep task)."""
    due = Q(cleared_at=None) | Q(cleared_at__lte=Now() - MAX_IN_FLIGHT_TIME)
    return sum(
        discard_unfinished(copy)
        for copy in abandoned_copies().filter(due).exclude(storage_id__in=unreachable_storage_ids())
    )


def abandoned_copies() -> QuerySet[BackupCopy]:
    """Return the unfinished primary backup copies whose run has ended, so they can never complete.

    This must ask the queue which runs (claims) are active. Selecting "any claim but mine" would make a worker
    that resumes after losing its job delete its successor's copy.
    """
    writing = QueuedJob.objects.filter(status="active", claim_id=OuterRef("claim_id"))
    rows = BackupCopy.objects.filter(~Exists(writing), state=CopyState.WRITING, is_first=True)
    return rows.select_related("storage")


def recheck_after_lost_lease(store: Store, storage_id: UUID, key: str) -> None:
    """Check that this worker did not delete a valid backup copy after its lease had expired.

    A copy at `key` may have become valid while this worker was paused. If one of its files is gone, it is
    marked as corrupt, and is recreated if another copy exists. Normally there is no such row, and the storage
    is not contacted.
    """
    for copy in BackupCopy.objects.filter(storage_id=storage_id, storage_key=key, state=CopyState.GOOD):
        try:
            store.stat(key)
            _require_sidecars(store, copy)
        except ObjectMissing as error:
            message = f"{error} It was deleted by a worker that resumed after its lease had expired."
            log.warning("%s", message, extra={"job": copy.backup_id})
            mark_corrupt(copy.id, message)
        except StoreError:
            request_verification([copy.id])


def _require_sidecars(store: Store, copy: BackupCopy) -> None:
    """Raise `ObjectMissing` if a copy lacks its globals or its manifest, and the copier can replace them."""
    if copy.has_globals:
        try:
            store.stat(globals_key(copy.storage_key))
        except ObjectMissing:
            if any(other.has_globals and other != copy for other in good_copies(copy.backup)):
                raise
            # The dump must stay usable, so the loss is only reported.
            request_verification([copy.id])
            return
    if copy.backup.manifest is not None:
        store.stat(manifest_key(copy.storage_key))
