"""Scheduling and running of sweeps, which scan a storage for orphaned and missing files."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import islice
from uuid import UUID

from django.db.models import Q, QuerySet
from django.db.models.functions import Now
from django.db.utils import Error
from django.utils import timezone

from jobs.catalog import deletion
from jobs.catalog.copier.same_location import is_probe
from jobs.catalog.copies import MISSING_PREFIX, describe_missing, mark_missing
from jobs.catalog.lost_wal import missing_wal
from jobs.catalog.overwrites import earlier_version_advice
from jobs.catalog.storages import is_disabled, store_for, unreachable_storage_ids
from jobs.catalog.sweep.orphans import MIN_ORPHAN_AGE, OrphanScanner
from jobs.catalog.sweep.pitr_objects import PitrScanner, recheck_missing_wal, report_missing_wal
from jobs.catalog.sweep.report import SweepReport
from jobs.metadata.connections import release_connection
from jobs.metadata.lease import Lease
from jobs.metadata.sql import sanitize_text
from jobs.models import BackupCopy, Storage
from jobs.models.storage import CopyState, Origin
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import ObjectInfo, ObjectMissing, Store, StoreError, StoreInterrupted
from pgbr.storage.object_names import is_pitr_key, normalize_prefix
from pgbr.util import shutdown

LEGACY_MISSING_PREFIX = "The object is gone"  # Rows written by earlier versions start with this instead.
SWEEP_INTERVAL, RETRY_INTERVAL = timedelta(days=1), timedelta(hours=1)
LEASE = Lease("swept_at", SWEEP_INTERVAL, interval=SWEEP_INTERVAL)
PAGE_SIZE = 500
MAX_LISTING_SECONDS = 3600.0  # The time limit for a listing, because some never end.

log = logging.getLogger(__name__)


def sweep_due() -> int:
    """Scan the storages that are due for orphaned and missing files, and return how many.

    This upkeep task scans each storage once a day. Missing copies are checked again on every call.
    """
    due = Q(swept_at=None) | Q(swept_at__lte=Now() - SWEEP_INTERVAL)
    count, reachable = 0, Storage.objects.exclude(id__in=unreachable_storage_ids())
    for storage in list(reachable.filter(due).order_by("swept_at")):
        if LEASE.renew(Storage.objects.filter(due, id=storage.id)):  # Only one worker finds it still due.
            sweep_storage(storage)
            count += 1
    copies, wal = missing_copies().values("storage_id"), missing_wal().values("server__storage_id")
    for storage in list(reachable.filter(Q(id__in=copies) | Q(id__in=wal))):
        try:
            recheck_missing(storage, store_for(storage, retry_seconds=deletion.RETRY_SECONDS), SweepReport())
        except (StoreError, CannotDecrypt) as error:
            log.info("could not recheck the missing files in %s: %s", storage.name, error)
    return count


def last_sweep_time(storage: Storage) -> datetime | None:
    """Return when a storage was last scanned for orphaned and missing files, or None.

    After an error, `swept_at` is backdated so that the next scan comes soon. This corrects for that.
    """
    report = storage.swept if isinstance(storage.swept, dict) else {}
    early = SWEEP_INTERVAL - RETRY_INTERVAL if report.get("error") else timedelta(0)
    return storage.swept_at and min(storage.swept_at + early, timezone.now())


def last_sweep_error(storage: Storage) -> str:
    """Return the error of a storage's last scan, or "" if it had none.

    A later storage test clears the error if it could write, read and list. Deletion may be denied on purpose.
    """
    report = storage.swept if isinstance(storage.swept, dict) else {}
    at = last_sweep_time(storage)
    test = storage.test_result if isinstance(storage.test_result, dict) else {}
    passed = not any(test.get(operation) for operation in ("put", "get", "list"))
    if passed and storage.tested_at and at and storage.tested_at > at:
        return ""
    return str(report.get("error") or "")


def request_sweep(storage: Storage) -> None:
    """Request that upkeep scans the storage for orphaned and missing files on its next run."""
    Storage.objects.filter(id=storage.id).update(swept_at=None)


def sweep_storage(storage: Storage) -> SweepReport:
    """Scan one storage for orphaned and missing files, save the report in its row and return it.

    A storage that is unreachable is scanned again in an hour, or when `jobs.catalog.sweep.recheck` finds that
    it answers. Its errors go into the report instead of being raised, so they do not affect other storages.
    """
    report = SweepReport()
    try:
        store = store_for(storage, retry_seconds=deletion.RETRY_SECONDS)
        if storage.origin != Origin.BUILT_IN or BackupCopy.objects.filter(storage=storage).exists():
            _scan(storage, store, report)
        elif not is_disabled(storage):
            store.prepare()  # On a new instance, create the directory as the first backup would.
            _scan(storage, store, report)
    except (StoreError, CannotDecrypt) as error:
        report.error = str(error)
        if shutdown.is_requested():  # This says nothing about the storage. The next worker scans it.
            request_sweep(storage)
            return report
        if BackupCopy.objects.filter(storage=storage).exists():
            log.warning("the scan of storage %s stopped early: %s", storage.name, error)
    except Error:
        raise
    except Exception as error:
        log.exception("the scan of storage %s failed with an internal error", storage.name)
        report.error = f"Internal error in pgbr ({type(error).__name__}). Please report this bug."
    with release_connection():
        for copy in missing_copies().filter(storage=storage).order_by("storage_key"):
            report.lost.add(copy.storage_key, copy.size or 0, copy.error or "", backup=str(copy.backup_id))
        report_missing_wal(storage.id, report)
        for copy in hidden_copies().filter(storage=storage).order_by("storage_key"):
            report.hidden.add(copy.storage_key, copy.size or 0, "", backup=str(copy.backup_id))
        delay = RETRY_INTERVAL if report.error else SWEEP_INTERVAL
        LEASE.retry_later(Storage.objects.filter(id=storage.id), delay, swept=report.as_json())
    return report


def _scan(storage: Storage, store: Store, report: SweepReport) -> None:
    recheck_missing(storage, store, report)
    seen = set[UUID]()
    until = time.monotonic() + MAX_LISTING_SECONDS
    orphans, pitr = OrphanScanner(storage, store, report, until), PitrScanner(storage, store, report)
    try:
        for page in _list_pages(store, normalize_prefix(storage.prefix), until, report):
            _delete_old_probes(store, page)
            files = [info for info in page if not is_probe(info)]
            orphans.scan_page([info for info in files if not is_pitr_key(info.key)])
            pitr.scan_page([info for info in files if is_pitr_key(info.key)])
            with release_connection():
                seen |= _intact_copy_ids(storage, page)
    except StoreError as error:
        if error.transient:
            raise
        report.error = f"The storage cannot be listed, so only known copies were checked. {error}"
    detect_missing(storage, store, seen)
    pitr.finish()


def _delete_old_probes(store: Store, page: list[ObjectInfo]) -> None:
    """Delete the test files that copies left because their worker or their storage failed."""
    for info in filter(is_probe, page):
        if timezone.now() - info.modified < MIN_ORPHAN_AGE:
            continue
        try:
            store.delete(info.key)
        except StoreError as error:  # A storage that allows no deletions must still be scanned.
            if error.transient:
                raise


def _list_pages(store: Store, prefix: str, until: float, report: SweepReport) -> Iterator[list[ObjectInfo]]:
    """Yield a storage's objects page by page, omitting keys that PostgreSQL cannot store.

    Such keys (invalid UTF-8) are counted as foreign objects.
    """
    infos = store.list(prefix)
    while page := list(islice(infos, PAGE_SIZE)):
        if shutdown.is_requested():
            raise StoreInterrupted("The worker was stopped during the scan.", transient=True)
        if time.monotonic() > until:
            raise StoreError(f"The listing did not finish within {MAX_LISTING_SECONDS / 60:.0f} minutes.")
        yield [info for info in page if _has_storable_key(info, report)]


def _has_storable_key(info: ObjectInfo, report: SweepReport) -> bool:
    if sanitize_text(info.key) == info.key:
        return True
    report.foreign.tally(info.size)
    return False


def _intact_copy_ids(storage: Storage, page: list[ObjectInfo]) -> set[UUID]:
    """Return the ids of the valid copies whose object is in `page` with the expected size.

    If the listing takes hours, an object can disappear in the meantime. The next sweep detects that.
    """
    sizes = {info.key: info.size for info in page}
    good = BackupCopy.objects.filter(storage=storage, state=CopyState.GOOD, storage_key__in=sizes)
    rows = good.values_list("id", "storage_key", "size")
    return {copy_id for copy_id, key, size in rows if sizes[key] == size}


# Missing copies


def missing_copies() -> QuerySet[BackupCopy]:
    """Return the copies whose file a scan found missing or of the wrong size, in all storages."""
    missing = Q(error__startswith=MISSING_PREFIX) | Q(error__startswith=LEGACY_MISSING_PREFIX)
    return BackupCopy.objects.filter(
        missing, state=CopyState.FAILED, size__isnull=False, next_attempt_at=None
    )


def hidden_copies() -> QuerySet[BackupCopy]:
    """Return the valid copies whose file was last seen behind a delete marker, in all storages."""
    return BackupCopy.objects.filter(state=CopyState.GOOD, hidden=True)


def detect_missing(storage: Storage, store: Store, seen: set[UUID]) -> None:
    """Mark a storage's valid backup copies as missing if their file is gone or has the wrong size.

    Copies whose id is in `seen` were found in the listing and are not checked. A missing dump is not
    recreated automatically, because that could fill the mount point of an unmounted disk. A copy that is
    readable behind a delete marker stays valid. Raise `StoreError`.
    """
    with release_connection():
        good = BackupCopy.objects.filter(storage=storage, state=CopyState.GOOD)
        ids = [each for each, hidden in good.values_list("id", "hidden") if hidden or each not in seen]
    for copy_id in ids:
        with release_connection():
            copy = good.filter(id=copy_id).first()
        if copy is not None and (problem := check_object(store, copy)):
            with release_connection():
                mark_missing(copy_id, problem)


def recheck_missing(storage: Storage, store: Store, report: SweepReport) -> None:
    """Mark missing copies as valid if they are back, as after a remount. Raise `StoreError`."""
    with release_connection():
        copies = list(missing_copies().filter(storage=storage))
    for copy in copies:
        if check_object(store, copy) is None:
            with release_connection():
                found = missing_copies().filter(id=copy.id).update(state=CopyState.GOOD, error=None)
            if found:
                report.back.add(copy.storage_key, copy.size or 0, "found again", backup=str(copy.backup_id))
    recheck_missing_wal(storage.id, store, report)


def check_object(store: Store, copy: BackupCopy) -> str | None:
    """Return what is wrong with a copy's file, or None. Record whether a delete marker hides it."""
    try:
        info = store.including_hidden().stat(copy.storage_key)
    except ObjectMissing as error:
        return describe_missing(error)
    if info.size != copy.size:
        problem = f"{MISSING_PREFIX} or was modified: it has {info.size} bytes, but {copy.size} were stored."
        return problem + earlier_version_advice(store, copy.storage_key)
    if info.hidden != copy.hidden:
        with release_connection():
            BackupCopy.objects.filter(id=copy.id).update(hidden=info.hidden)
    return None
