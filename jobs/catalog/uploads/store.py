"""Dump files that users upload for a restore. They are streamed, inspected and kept for a day.

The row is created before the first byte is stored, with everything needed to clean up the object.
`keep_until` is the time after which `purge_expired` may delete it. For a finished upload that is its
expiry, for one in progress a lease that the receiver renews, and for one being deleted the time of the next
attempt.
"""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models.functions import Now
from django.db.utils import Error
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_all_databases, require_role, visible_to
from jobs.access.secrets import encrypt
from jobs.catalog.digest import Digest
from jobs.catalog.storages import fallback_storage, requires_encryption, store_for, unreachable_storage_ids
from jobs.catalog.uploads.encryption import write_upload
from jobs.catalog.uploads.validation import (
    UploadIncomplete,
    UploadInUse,
    UploadRefused,
    check_not_empty,
    check_size_limit,
    clean_name,
    inspect_upload,
)
from jobs.errors import NotFound, ServiceError
from jobs.metadata.connections import is_outage, release_connection
from jobs.metadata.lease import Lease
from jobs.models import QueuedJob, Storage, Upload
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import CopyState
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import Store, StoreError, is_caused_by_store
from pgbr.storage.object_names import upload_key

KEEP_DURATION = timedelta(hours=24)
LEASE = Lease("keep_until", timedelta(hours=1))
RENEW_SECONDS = 300.0
DELETE_RETRY_DELAY = timedelta(hours=1)  # The delay before a failed deletion is retried.
# Limit retries of an unreachable storage or database: a user is waiting, and occupies a web server thread.
RETRY_SECONDS = 60.0
DELETE_RETRY_SECONDS = 5.0

log = logging.getLogger(__name__)


def receive_upload(owner: User, name: str, chunks: Iterator[bytes], expected: int | None = None) -> Upload:
    """Store `chunks` as an upload that is kept for 24 hours, and return its finished row.

    `expected` is the announced size in bytes, or None if it is unknown. No database connection is held while
    waiting for data. On `UploadRefused` or `StoreError`, anything already stored is removed.
    """
    with release_connection():
        require_role(owner, Role.OPERATOR)
    require_all_databases(owner, "upload files")
    name = clean_name(name)
    if expected is not None:
        check_size_limit(expected)
        check_not_empty(expected)
    with release_connection():
        storage = fallback_storage(owner)
        store = store_for(storage, retry_seconds=RETRY_SECONDS, to_write=True)
    store.prepare()
    with release_connection():
        upload = _create_row(owner, name, storage)
    try:
        _finish(upload, _store_file(store, upload, chunks, expected), owner)
    except BaseException as error:
        _abandon(upload, in_flight=is_caused_by_store(error))
        raise
    upload.refresh_from_db()
    return upload


def keep_upload(upload: Upload, *, by: User) -> None:
    """Cancel an upload's expiry, so that it is kept until a user deletes it.

    Raise `NotFound`, or `ServiceError` if it is incomplete.
    """
    require_role(by, Role.OPERATOR)
    with transaction.atomic():
        row = _lock_upload(upload.id, by)
        if row.state != CopyState.GOOD:
            raise ServiceError(
                f"{row.name} is incomplete or being deleted. Only a complete upload can be kept."
            )
        Upload.objects.filter(id=row.id).update(keep_until=None)
        record_action(by, "keep", row)


def delete_upload(upload: Upload, *, by: User) -> None:
    """Delete an upload's object and then its row.

    Raise `NotFound` or `UploadInUse`. Raise `ServiceError` if the storage fails to delete the object, in
    which case `purge_expired` keeps retrying.
    """
    require_role(by, Role.OPERATOR)
    with transaction.atomic():
        row = _lock_upload(upload.id, by)
        if is_in_use(row.id):
            raise UploadInUse(
                f"{row.name} is needed by a queued or running restore. Cancel the restore first."
            )
        LEASE.retry_later(Upload.objects.filter(id=row.id), DELETE_RETRY_DELAY, state=CopyState.DELETING)
        record_action(by, "delete", row, storage_key=row.storage_key)
    try:
        _purge(row)
    except (StoreError, CannotDecrypt) as error:
        raise ServiceError(
            f"The file could not be deleted from {row.storage.name!r}: {error} pgbr will keep retrying."
        ) from error


def purge_expired() -> int:
    """Delete expired and abandoned uploads, and return how many were deleted (upkeep task)."""
    due = Upload.objects.filter(keep_until__lt=Now()).select_related("storage").order_by("keep_until")
    count, unreachable = 0, set(unreachable_storage_ids())
    for upload in list(due):
        if upload.storage_id in unreachable or not _mark_if_expired(upload.id):
            continue
        try:
            _purge(upload)
        except (StoreError, CannotDecrypt) as error:
            unreachable.add(upload.storage_id)
            log.warning("could not clean up the upload %s: %s", upload.storage_key, error)
        else:
            count += 1
    return count


def is_in_use(upload_id: UUID) -> bool:
    """Return whether a queued or running restore needs the upload."""
    unfinished = QueuedJob.objects.filter(status__in=IN_QUEUE)
    return unfinished.filter(payload__upload_id=str(upload_id)).exists()


def _create_row(owner: User, name: str, storage: Storage) -> Upload:
    upload_id = uuid.uuid4()
    return Upload.objects.create(
        id=upload_id,
        user_id=owner.pk,
        name=name,
        storage=storage,
        storage_key=upload_key(storage.prefix, name, timezone.now(), upload_id),
        keep_until=Now() + LEASE.duration,
    )


def _store_file(
    store: Store, upload: Upload, chunks: Iterator[bytes], expected: int | None
) -> dict[str, Any]:
    """Write an uploaded file to the storage, inspect it, and return the values for its row."""
    sent, recipients = Digest(), upload.storage.seal_to.splitlines()
    size_hint = expected + expected // 1000 if expected and recipients else expected  # age adds 0.025 %
    on_token = partial(_save_token, upload)
    with store.writer(upload.storage_key, size_hint=size_hint, on_token=on_token) as writer:
        encrypted = write_upload(writer, _measure_chunks(upload, chunks, sent), recipients)
        if expected is not None and sent.size != expected:
            raise UploadIncomplete(
                f"The connection was lost after {sent.size} of {expected} bytes. Upload the file again."
            )
        check_not_empty(sent.size)
        _renew_lease(upload, size=sent.size)
        writer.commit()
    facts = inspect_upload(store, upload.storage_key, sent, encrypted)
    key = encrypt(encrypted.key) if encrypted else ""
    return {"size": sent.size, "sha256": sent.sha256, "facts": facts, "sealed_key": key}


def _measure_chunks(upload: Upload, chunks: Iterator[bytes], sent: Digest) -> Iterator[bytes]:
    """Yield an upload's chunks while hashing them, enforcing the size limit and renewing its lease."""
    renewed = time.monotonic()
    for chunk in chunks:
        check_size_limit(sent.size + len(chunk))
        sent.update(chunk)
        yield chunk
        if time.monotonic() - renewed > RENEW_SECONDS:
            _renew_lease(upload, size=sent.size)
            renewed = time.monotonic()


def _save_token(upload: Upload, token: str) -> None:
    upload.upload_token = token
    with release_connection():
        Upload.objects.filter(id=upload.id).update(upload_token=token)


def _renew_lease(upload: Upload, **values: Any) -> None:
    """Renew the lease of an upload in progress.

    Raise `UploadRefused` if the upload has been marked for deletion, or if the storage has become encrypted
    since the upload began.
    """
    try:
        with release_connection():
            writing = Upload.objects.filter(id=upload.id, state=CopyState.WRITING)
            alive = LEASE.renew(writing, **values)
            if not upload.storage.seal_to and requires_encryption(upload.storage_id):
                raise UploadRefused(
                    "Encryption was enabled for the storage during the upload. Upload the file again."
                )
    except Error as error:
        if not is_outage(error):
            raise
        log.warning(
            "the metadata database is unreachable during the upload of %s: %s", upload.storage_key, error
        )
        return
    if not alive:
        raise UploadRefused(f"{upload.name} was deleted while it was being uploaded.")


def _finish(upload: Upload, columns: dict[str, Any], owner: User) -> None:
    """Mark an upload as complete, retrying during a database outage.

    The update is idempotent, so it is safe to repeat if the reply to a commit was lost.
    """
    until = time.monotonic() + RETRY_SECONDS
    while True:
        try:
            with release_connection(), transaction.atomic():
                return _mark_good(upload, columns, owner)
        except Error as error:
            if not is_outage(error) or time.monotonic() > until:
                raise
        time.sleep(1)


def _mark_good(upload: Upload, columns: dict[str, Any], owner: User) -> None:
    rows = Upload.objects.filter(id=upload.id, state__in=[CopyState.WRITING, CopyState.GOOD])
    finished = {"state": CopyState.GOOD, "upload_token": "", "completed_at": Now(), **columns}
    if not rows.update(keep_until=Now() + KEEP_DURATION, **finished):
        raise UploadRefused(f"{upload.name} was deleted while it was being uploaded.")
    record_action(owner, "upload", upload, storage_key=upload.storage_key)


def _abandon(upload: Upload, *, in_flight: bool) -> None:
    """Remove what a failed upload left behind.

    If that fails, or if a write may still arrive (`in_flight`), `purge_expired` cleans up later.
    The row is checked first: an upload that is recorded as complete is kept, whatever error the caller saw.
    """
    try:
        with release_connection():
            row = Upload.objects.filter(id=upload.id)
            if row.filter(state=CopyState.GOOD).exists():
                return
            LEASE.retry_later(row, DELETE_RETRY_DELAY, state=CopyState.DELETING)
        if in_flight:
            _delete_object(upload)
        else:
            _purge(upload)
    except (StoreError, CannotDecrypt, Error) as error:
        log.warning("could not clean up the upload %s: %s", upload.storage_key, error)


def _mark_if_expired(upload_id: UUID) -> bool:
    """Mark an expired upload for deletion, and return whether it was marked.

    Enqueueing a restore from the upload takes the same row lock.
    """
    with transaction.atomic():
        rows = Upload.objects.filter(id=upload_id, keep_until__lt=Now())
        if rows.select_for_update(skip_locked=True).first() is None or is_in_use(upload_id):
            return False
        rows.update(state=CopyState.DELETING)
    return True


def _purge(upload: Upload) -> None:
    """Delete an upload's object and row.

    On `StoreError` or `CannotDecrypt`, schedule a retry by `purge_expired` and re-raise.
    """
    try:
        _delete_object(upload)
    except StoreError, CannotDecrypt:
        with release_connection():
            LEASE.retry_later(Upload.objects.filter(id=upload.id), DELETE_RETRY_DELAY)
        raise
    with release_connection():
        Upload.objects.filter(id=upload.id).delete()


def _delete_object(upload: Upload) -> None:
    store = store_for(upload.storage, retry_seconds=DELETE_RETRY_SECONDS)
    store.discard(upload.storage_key, upload.upload_token)
    store.discard_all(upload.storage_key)
    store.delete(upload.storage_key)


def _lock_upload(upload_id: UUID, by: User) -> Upload:
    """Lock and return an upload that `by` may see. Raise `NotFound` if there is none."""
    rows = Upload.objects.select_for_update(of=("self",)).select_related("storage")
    row = visible_to(by, rows.filter(id=upload_id)).first()
    if row is None:
        raise NotFound(f"There is no upload {upload_id}.")
    return row
