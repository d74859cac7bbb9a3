"""Verification of stored copies against their checksums, when due or on request."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import F, Q, QuerySet
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role, visible_to
from jobs.catalog.artifact import BackupFile, BackupFileCorrupt, VerifyingReader, copy_backup_file
from jobs.catalog.copies import describe_missing, good_copies, mark_corrupt, mark_missing, private_keys_for
from jobs.catalog.storages import unreachable_storage_ids
from jobs.catalog.sweep.task import missing_copies, request_sweep
from jobs.catalog.usable_copies import not_lost
from jobs.errors import NotFound, ServiceError
from jobs.metadata.connections import release_connection
from jobs.metadata.lease import Lease, take_until_round_ends
from jobs.models import BackupCopy, BackupJob
from jobs.models.storage import CopyState
from pgbr.crypto.age import NoMatchingKey
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive import inputs
from pgbr.storage.base import ObjectMissing, StopCheck, StoreError, StoreInterrupted, never_stop
from pgbr.util import shutdown

ROUND_SECONDS = 15.0  # After this, the other tasks with the same interval get to run.
LEASE = Lease("verify_after", timedelta(minutes=2))
RENEW_SECONDS = 20.0

RETRY_DELAY = timedelta(hours=1)  # The delay before retrying an unreachable storage.
RETRY_SECONDS = 60.0

log = logging.getLogger(__name__)


def verify_due() -> int:
    """Verify the checksums of the backup copies that are due, and return how many were read.

    This upkeep task reads one copy at a time.
    """
    read, unreachable = 0, unreachable_storage_ids()
    for copy in take_until_round_ends(lambda: _lease_next(unreachable), ROUND_SECONDS):
        try:
            verify_copy(copy, stop=shutdown.is_requested, read=VerifyLease(copy.id).renew)
        except StoreInterrupted:
            with release_connection():
                BackupCopy.objects.filter(id=copy.id).update(verify_after=None)
            break
        read += 1
    return read


def due_copies() -> QuerySet[BackupCopy]:
    """Return the valid copies that are due for verification, the most urgent first.

    A copy is due if verification was requested, or if it has not been verified for VERIFY_DAYS.
    """
    due = Q(verify_wanted=True)
    if settings.VERIFY_DAYS:
        cutoff = Now() - timedelta(days=settings.VERIFY_DAYS)
        due |= Q(verified_at__lte=cutoff) | Q(verified_at=None, created_at__lte=cutoff)
    free = Q(verify_after=None) | Q(verify_after__lte=Now())
    good = BackupCopy.objects.filter(due, free, state=CopyState.GOOD, backup__trashed_at=None)
    return good.order_by("-verify_wanted", F("verified_at").asc(nulls_first=True))


def _lease_next(unreachable: list[UUID]) -> BackupCopy | None:
    """Reserve and return the next backup copy that is due for verification, or None.

    It stays reserved while this worker keeps reading. Storages whose id is in `unreachable` are skipped.
    """
    rows = due_copies().exclude(storage_id__in=unreachable)
    return LEASE.take_next(rows.select_related("backup", "storage").defer("backup__log"))


class VerifyLease:
    """The lease on a copy that is being verified, renewed as the read progresses."""

    def __init__(self, copy_id: UUID) -> None:
        self._copy_id = copy_id
        self._renew_at = time.monotonic() + RENEW_SECONDS

    def renew(self, _: int) -> None:
        if time.monotonic() >= self._renew_at:
            self._renew_at = time.monotonic() + RENEW_SECONDS
            # Do not abandon hours of reading because of a brief database outage.
            with suppress(Error), release_connection():
                LEASE.renew(BackupCopy.objects.filter(id=self._copy_id))


@dataclass(frozen=True)
class VerifyResult:
    """The result of verifying a copy.

    `problem` is "" if the copy is intact. `tables` is the number of tables with data, or None if the format
    does not list them or pgbr has no key to decrypt the file.
    """

    problem: str
    tables: int | None = None


def verify_copy(
    copy: BackupCopy, *, stop: StopCheck = never_stop, read: Callable[[int], None] = lambda _: None
) -> VerifyResult:
    """Verify a backup copy against its checksum by reading all of it; record and return the result.

    `read` is called with the number of bytes read so far. No connection to the metadata database is held
    during the read. Raise `StoreInterrupted` if `stop` interrupts it.
    """
    try:
        result = _read_copy(copy, stop, read)
    except BackupFileCorrupt as error:
        with release_connection():
            mark_corrupt(copy.id, str(error))
        log.warning("a copy is corrupt: %s", error, extra={"job": copy.backup_id})
        return VerifyResult(str(error))
    except ObjectMissing as error:
        return _record_missing(copy, error)
    except StoreInterrupted:
        raise
    except (StoreError, CannotDecrypt) as error:
        return _record_unverified(copy, str(error))
    except PgToolsError as error:  # Reading it again would give the same error.
        result = VerifyResult(f"The checksum is correct, but the backup's contents cannot be listed: {error}")
    _update_copy(copy, verified_at=Now(), verify_error=result.problem, verify_wanted=False, verify_after=None)
    return result


def _read_copy(copy: BackupCopy, stop: StopCheck, read: Callable[[int], None]) -> VerifyResult:
    with release_connection():
        stored = copy_backup_file(copy, keys=private_keys_for(copy.backup), retry_seconds=RETRY_SECONDS)
        is_base_backup = copy.backup.is_base_backup
    if (hidden := stored.require_size().hidden) != copy.hidden:
        copy.hidden = hidden
        _update_copy(copy, hidden=hidden)
    head = VerifyingReader(stored, stop).read_all(read).sha256
    if stored.sealed and head != stored.head_sha256:
        stored = replace(stored, head_sha256=head)
        with release_connection():
            BackupJob.objects.filter(id=copy.backup_id).update(head_sha256=head)
    try:
        if stored.has_globals:
            stored.globals_as_stored()
    except BackupFileCorrupt:
        # The copy stays valid: its data must remain available, and roles can be recreated.
        return VerifyResult(
            "The dump is intact, but its globals file (roles and tablespaces) does not match its checksum. "
            "Run a new backup."
        )
    return VerifyResult("", None if is_base_backup else _count_tables(stored, stop))


def _count_tables(stored: BackupFile, stop: StopCheck) -> int | None:
    try:
        toc = stored.contents(stop=stop).toc
    except NoMatchingKey:
        return None
    except inputs.ArchiveReadCancelled as error:
        raise StoreInterrupted(str(error), transient=True) from error
    return None if toc is None else sum(entry.has_data for entry in toc.entries)


def _record_unverified(copy: BackupCopy, problem: str) -> VerifyResult:
    if copy.state == CopyState.FAILED:
        return VerifyResult(problem)
    if not _update_copy(copy, verify_error=problem, verify_wanted=False, verify_after=Now() + RETRY_DELAY):
        return VerifyResult("The copy was deleted during verification.")
    log.warning("%s could not be verified: %s", copy.storage_key, problem, extra={"job": copy.backup_id})
    return VerifyResult(problem)


def _record_missing(copy: BackupCopy, error: ObjectMissing) -> VerifyResult:
    problem = str(error)
    if copy.state == CopyState.FAILED:
        return VerifyResult(problem)
    with release_connection():
        mark_missing(copy.id, describe_missing(error))
        missing = missing_copies().filter(id=copy.id)
        if not missing.update(verify_error=problem, verify_wanted=False, verify_after=Now() + RETRY_DELAY):
            return VerifyResult("The copy was deleted during verification.")
        if copy.backup.is_base_backup and good_copies(copy.backup):
            problem += " A worker copies it again if the other storage has it intact."
        request_sweep(copy.storage)  # Other files may be missing too.
    log.warning("%s could not be verified: %s", copy.storage_key, error, extra={"job": copy.backup_id})
    return VerifyResult(problem)


def _update_copy(copy: BackupCopy, **columns: Any) -> int:
    """Update the copy's row, unless it is no longer valid, for example because it is being deleted."""
    with release_connection():
        return BackupCopy.objects.filter(id=copy.id, state=CopyState.GOOD).update(**columns)


@transaction.atomic
def request_verification(backup: BackupJob, *, by: User) -> int:
    """Request that a backup's valid copies are verified next, and return their number.

    Raise `NotFound`, or `ServiceError` if the backup is in the trash or has no valid copy.
    """
    require_role(by, Role.OPERATOR)
    if not visible_to(by, BackupJob.objects.filter(id=backup.id)).exists():
        raise NotFound(f"There is no backup {backup.id}.")
    if backup.trashed_at is not None:
        raise ServiceError("This backup is in the trash. Restore it from the trash first.")
    good = BackupCopy.objects.filter(not_lost(), backup_id=backup.id, state=CopyState.GOOD)
    number = good.update(verify_wanted=True, verify_after=None, verify_error="")
    if not number:
        raise ServiceError("This backup has no valid copy to verify.")
    record_action(by, "verify", backup)
    return number
