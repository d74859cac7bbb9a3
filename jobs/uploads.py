"""Dump files that users upload for a restore. They are streamed, inspected and kept for a day.

The row is created before the first byte is stored, with everything needed to clean up the object.
`keep_until` is the time after which the sweep may delete it. For a finished upload that is its expiry, for
one in progress a lease that the receiver renews, and for one being deleted the time of the next attempt.
"""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import connection, transaction
from django.db.models.functions import Now
from django.db.utils import Error
from django.utils import timezone

from jobs.crypto import CannotDecrypt
from jobs.models import QueuedJob, Storage, Upload
from jobs.models.queue import IN_QUEUE
from jobs.models.storage import CopyState
from jobs.queue.connections import is_outage
from jobs.roles import Role, require
from jobs.secrets import seal
from jobs.services import NotFound, ServiceError, record, visible_to
from jobs.storage.base import Store, StoreError, comes_from_a_store
from jobs.storage.keys import upload_key
from jobs.stores import default_storage, out_of_reach, requires_encryption, store_for
from jobs.upload_contents import facts_of
from jobs.upload_encryption import Digest, write_upload
from jobs.upload_limits import CutOff, InUse, UploadRefused, clean_name, refuse_empty, refuse_large

KEEP = timedelta(hours=24)
LEASE = timedelta(hours=1)
RENEW_SECONDS = 300.0
RETRY = timedelta(hours=1)  # The delay before a failed deletion is retried.
# Limit retries of an unreachable storage or database: a user is waiting, and occupies a web server thread.
PATIENCE_SECONDS = 60.0
CLEARING_SECONDS = 5.0

log = logging.getLogger(__name__)


def receive(owner: User, name: str, chunks: Iterator[bytes], expected: int | None = None) -> Upload:
    """Store `chunks` as an upload that is kept for 24 hours, and return its finished row.

    `expected` is the announced size in bytes, or None if it is unknown. No database connection is held while
    waiting for data. On `UploadRefused` or `StoreError`, anything already stored is removed.
    """
    with _briefly():
        require(owner, Role.OPERATOR)
    name = clean_name(name)
    if expected is not None:
        refuse_large(expected)
        refuse_empty(expected)
    with _briefly():
        storage = default_storage()
        store = store_for(storage, retry_seconds=PATIENCE_SECONDS, to_write=True)
    store.prepare()
    with _briefly():
        upload = _begin(owner, name, storage)
    try:
        _finish(upload, _store(store, upload, chunks, expected), owner)
    except BaseException as why:
        _abandon(upload, late=comes_from_a_store(why))
        raise
    upload.refresh_from_db()
    return upload


def keep(upload: Upload, *, by: User) -> None:
    """Keep an upload until it is deleted. Raise `NotFound`, or `ServiceError` if it is incomplete."""
    require(by, Role.OPERATOR)
    with transaction.atomic():
        row = _found(upload.id, by)
        if row.state != CopyState.GOOD:
            raise ServiceError(f"{row.name} is {row.state}: only a complete upload can be kept.")
        Upload.objects.filter(id=row.id).update(keep_until=None)
        record(by, "keep", row)


def delete(upload: Upload, *, by: User) -> None:
    """Delete an upload's object and then its row.

    Raise `NotFound` or `InUse`. Raise `ServiceError` if the storage fails to delete the object, in which case
    the sweep keeps retrying.
    """
    require(by, Role.OPERATOR)
    with transaction.atomic():
        row = _found(upload.id, by)
        if is_wanted(row.id):
            raise InUse(f"{row.name}: a restore from it waits or runs. Cancel that first.")
        Upload.objects.filter(id=row.id).update(state=CopyState.DELETING, keep_until=Now() + RETRY)
        record(by, "delete", row, storage_key=row.storage_key)
    try:
        _clear(row)
    except (StoreError, CannotDecrypt) as error:
        raise ServiceError(f"It is still in {row.storage.name!r}: {error} pgbr goes on trying.") from error


def sweep() -> int:
    """Delete expired and abandoned uploads, and return how many were deleted (upkeep task)."""
    due = Upload.objects.filter(keep_until__lt=Now()).select_related("storage").order_by("keep_until")
    count, away = 0, set(out_of_reach())
    for upload in list(due):
        if upload.storage_id in away or not _condemn(upload.id):
            continue
        try:
            _clear(upload)
        except (StoreError, CannotDecrypt) as error:
            away.add(upload.storage_id)
            log.warning("could not clear away the upload %s: %s", upload.storage_key, error)
        else:
            count += 1
    return count


def is_wanted(upload_id: UUID) -> bool:
    """Return whether a queued or running restore needs the upload."""
    unfinished = QueuedJob.objects.filter(status__in=IN_QUEUE)
    return unfinished.filter(payload__upload_id=str(upload_id)).exists()


@contextmanager
def _briefly() -> Iterator[None]:
    """Close the database connection when the block exits, unless a transaction is open.

    The next data may take a long time to arrive.
    """
    try:
        yield
    finally:
        if not connection.in_atomic_block:
            connection.close()


def _begin(owner: User, name: str, storage: Storage) -> Upload:
    upload_id = uuid.uuid4()
    return Upload.objects.create(
        id=upload_id,
        user_id=owner.pk,
        name=name,
        storage=storage,
        storage_key=upload_key(storage.prefix, name, timezone.now(), upload_id),
        keep_until=Now() + LEASE,
    )


def _store(store: Store, upload: Upload, chunks: Iterator[bytes], expected: int | None) -> dict[str, Any]:
    """Store and inspect the file. Return the column values that describe it."""
    sent, recipients = Digest(), upload.storage.seal_to.splitlines()
    size_hint = expected + expected // 1000 if expected and recipients else expected  # age adds 0.025 %
    with store.writer(
        upload.storage_key, size_hint=size_hint, on_token=partial(_remember_token, upload)
    ) as writer:
        encrypted = write_upload(writer, _received(upload, chunks, sent), recipients)
        if expected is not None and sent.size != expected:
            raise CutOff(
                f"Only {sent.size} of {expected} bytes arrived: the connection broke. Upload it again."
            )
        refuse_empty(sent.size)
        _extend(upload, size=sent.size)
        writer.commit()
    facts = facts_of(store, upload.storage_key, sent, encrypted)
    key = seal(encrypted.key) if encrypted else ""
    return {"size": sent.size, "sha256": sent.sha256, "facts": facts, "sealed_key": key}


def _received(upload: Upload, chunks: Iterator[bytes], sent: Digest) -> Iterator[bytes]:
    """Yield the chunks while measuring them, enforcing the size limit and renewing the lease."""
    renewed = time.monotonic()
    for chunk in chunks:
        refuse_large(sent.size + len(chunk))
        sent.update(chunk)
        yield chunk
        if time.monotonic() - renewed > RENEW_SECONDS:
            _extend(upload, size=sent.size)
            renewed = time.monotonic()


def _remember_token(upload: Upload, token: str) -> None:
    upload.upload_token = token
    with _briefly():
        Upload.objects.filter(id=upload.id).update(upload_token=token)


def _extend(upload: Upload, **values: Any) -> None:
    """Renew the lease of an upload in progress.

    Raise `UploadRefused` if the upload has been marked for deletion, or if the storage has become encrypted
    since the upload began.
    """
    try:
        with _briefly():
            mine = Upload.objects.filter(id=upload.id, state=CopyState.WRITING)
            alive = mine.update(keep_until=Now() + LEASE, **values)
            if not upload.storage.seal_to and requires_encryption(upload.storage_id):
                raise UploadRefused("The storage was encrypted during the upload. Upload it again.")
    except Error as error:
        if not is_outage(error):
            raise
        log.warning("the database is away while %s is uploaded: %s", upload.storage_key, error)
        return
    if not alive:
        raise UploadRefused(f"{upload.name} was deleted while it was being uploaded.")


def _finish(upload: Upload, columns: dict[str, Any], owner: User) -> None:
    """Mark an upload as complete, retrying during a database outage.

    The update is idempotent, so it is safe to repeat if the reply to a commit was lost.
    """
    until = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            with _briefly(), transaction.atomic():
                return _mark_good(upload, columns, owner)
        except Error as error:
            if not is_outage(error) or time.monotonic() > until:
                raise
        time.sleep(1)


def _mark_good(upload: Upload, columns: dict[str, Any], owner: User) -> None:
    rows = Upload.objects.filter(id=upload.id, state__in=[CopyState.WRITING, CopyState.GOOD])
    finished = {"state": CopyState.GOOD, "upload_token": "", "completed_at": Now(), **columns}
    if not rows.update(keep_until=Now() + KEEP, **finished):
        raise UploadRefused(f"{upload.name} was deleted while it was being uploaded.")
    record(owner, "upload", upload, storage_key=upload.storage_key)


def _abandon(upload: Upload, *, late: bool) -> None:
    """Remove what a failed upload left behind.

    If that fails, or if an abandoned write may still arrive (`late`), the sweep finishes the cleanup later.
    The row is checked first: an upload that is recorded as complete is kept, whatever error the caller saw.
    """
    try:
        with _briefly():
            if Upload.objects.filter(id=upload.id, state=CopyState.GOOD).exists():
                return
            Upload.objects.filter(id=upload.id).update(state=CopyState.DELETING, keep_until=Now() + RETRY)
        if late:
            _remove(upload.storage, upload.storage_key, upload.upload_token)
        else:
            _clear(upload)
    except (StoreError, CannotDecrypt, Error) as error:
        log.warning("could not clear away the upload %s: %s", upload.storage_key, error)


def _condemn(upload_id: UUID) -> bool:
    """Mark an expired upload for deletion, and return whether it was marked.

    Enqueueing a restore from the upload takes the same row lock.
    """
    with transaction.atomic():
        rows = Upload.objects.filter(id=upload_id, keep_until__lt=Now())
        if rows.select_for_update(skip_locked=True).first() is None or is_wanted(upload_id):
            return False
        rows.update(state=CopyState.DELETING)
    return True


def _clear(upload: Upload) -> None:
    """Delete an upload's object and row.

    On `StoreError` or `CannotDecrypt`, schedule a retry by the sweep and re-raise.
    """
    try:
        _remove(upload.storage, upload.storage_key, upload.upload_token)
    except (StoreError, CannotDecrypt):
        with _briefly():
            Upload.objects.filter(id=upload.id).update(keep_until=Now() + RETRY)
        raise
    with _briefly():
        Upload.objects.filter(id=upload.id).delete()


def _remove(storage: Storage, key: str, token: str) -> None:
    store = store_for(storage, retry_seconds=CLEARING_SECONDS)
    store.discard(key, token)
    store.discard_all(key)
    store.delete(key)


def _found(upload_id: UUID, by: User) -> Upload:
    """Lock and return an upload that `by` may see. Raise `NotFound` if there is none."""
    rows = Upload.objects.select_for_update(of=("self",)).select_related("storage")
    row = visible_to(by, rows.filter(id=upload_id)).first()
    if row is None:
        raise NotFound(f"There is no upload {upload_id}.")
    return row
