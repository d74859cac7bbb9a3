"""The maintenance task that reads the locks in S3 storages, and extends them where that is enabled."""

from __future__ import annotations

import logging
import time
from datetime import UTC, datetime, timedelta
from functools import partial

from django.db.models import F, Q
from django.db.models.functions import Now
from django.utils import timezone

from jobs.catalog.storages import is_disabled, store_for
from jobs.catalog.stored_versions import COLUMNS
from jobs.metadata.lease import Lease, take_until_round_ends
from jobs.models import Storage, StoredVersion
from jobs.models.storage import StorageKind
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import StoreError, StoreInterrupted
from pgbr.storage.s3.locks import NO_DEFAULT, ObjectLocks
from pgbr.storage.s3.retention import LockConfiguration
from pgbr.storage.s3.store import S3Store
from pgbr.util import shutdown
from pgbr.util.text import format_utc, pluralize
from schedules.locks.files import KeptFile, kept_files
from schedules.locks.renewal import INTERVAL, RECHECK_AFTER, NoMatchingVersion, Renewal

LEASE = Lease("locks_checked_at", timedelta(minutes=10), interval=INTERVAL)
LEASE_RENEWAL_SECONDS = 60.0
ROUND_SECONDS = 120.0
RETRY_SECONDS = 5.0
IDLE_INTERVAL = timedelta(days=1)  # for a bucket that has no Object Lock, or that may not be asked
RECORD_GRACE = timedelta(hours=1)  # A version is recorded before the row of its backup or WAL file is.
MAX_FAILURES = 20  # in a row, after which the cause is unlikely to be a single file
BATCH_SIZE = 5000
LONG_AGO = datetime(1970, 1, 1, tzinfo=UTC)
BEHIND = "pgbr cannot renew them fast enough. Check the storage's latency, or use a longer period."

log = logging.getLogger(__name__)


def check_due() -> None:
    """Read and extend the locks in the storages that are due (upkeep task)."""
    is_due = Q(locks_checked_at=None) | Q(locks_checked_at__lte=Now() - INTERVAL)
    due = Storage.objects.filter(is_due, kind=StorageKind.S3, lost_at=None, wiped_at=None)
    due = due.order_by(F("locks_checked_at").asc(nulls_first=True))
    for storage in take_until_round_ends(partial(LEASE.take_next, due, no_key=True), ROUND_SECONDS):
        check_storage(storage)


def check_storage(storage: Storage, seconds: float = ROUND_SECONDS) -> None:
    """Make one pass over a storage's files for about `seconds`, and save the result on its row."""
    _Pass(storage, seconds).run()


class _Pass:
    def __init__(self, storage: Storage, seconds: float) -> None:
        self._storage = storage
        self._extends = storage.extend_locks and not is_disabled(storage)
        # Saving the storage's settings clears the column, which discards this pass's result.
        self._row = Storage.objects.filter(pk=storage.pk, locks_checked_at__isnull=False)
        self._renewed_at = time.monotonic()
        self._deadline = self._renewed_at + seconds
        self._delay = INTERVAL if self._extends else IDLE_INTERVAL
        self._has_object_lock = storage.has_object_lock
        self._files: list[tuple[KeptFile, StoredVersion]] = []

    def run(self) -> None:
        LEASE.renew(Storage.objects.filter(pk=self._storage.pk))
        try:
            error = self._check()
        except StoreInterrupted:
            return
        except (StoreError, CannotDecrypt) as failure:
            error = str(failure)
            if getattr(failure, "transient", False):
                self._delay = INTERVAL
        summary = self._summarize(error) if self._extends else ""
        if summary:
            log.warning("could not extend the locks in %r: %s", self._storage.name, summary)
        LEASE.retry_later(self._row, self._delay, has_object_lock=self._has_object_lock, lock_error=summary)

    def _check(self) -> str:
        """Do the work that is due. Return an error that concerns the whole storage, or ""."""
        try:
            store = store_for(self._storage, retry_seconds=RETRY_SECONDS)
            assert isinstance(store, S3Store)  # noqa: S101
            configuration = store.locks.configuration()
        except StoreError, CannotDecrypt:
            self._has_object_lock = self._has_object_lock or None
            self._load_files(timedelta(0))
            raise
        self._has_object_lock = configuration.is_enabled
        if not configuration.is_enabled:
            StoredVersion.objects.filter(storage=self._storage).delete()
            return NO_DEFAULT
        self._delay = INTERVAL
        error = self._update_files(store.locks, configuration)
        return error if configuration.default else NO_DEFAULT

    def _load_files(self, period: timedelta) -> None:
        """Pair each file with its record, and remove the records of deleted and superseded files."""
        now = timezone.now()
        records = StoredVersion.objects.filter(storage=self._storage)
        rows = {row.key: row for row in records}
        for file in {file.key: file for file in kept_files(self._storage, now + period)}.values():
            row = rows.pop(file.key, None) or StoredVersion(
                storage=self._storage, key=file.key, recorded_at=now
            )
            self._files.append((file, row))
        unused = [row.pk for row in rows.values()]
        old = records.filter(recorded_at__lt=now - RECORD_GRACE)
        for start in range(0, len(unused), BATCH_SIZE):
            old.filter(pk__in=unused[start : start + BATCH_SIZE]).delete()

    def _update_files(self, locks: ObjectLocks, configuration: LockConfiguration) -> str:
        default = configuration.default if self._extends else None
        period = default.period if default else timedelta(0)
        self._load_files(period)
        renewal, failures = Renewal(locks, default, self._keep_alive), 0
        due = sorted((pair for pair in self._files if renewal.is_due(*pair)), key=_urgency)
        for file, row in due:
            if time.monotonic() > self._deadline:
                self._delay = timedelta(0)
                is_late = row.locked_until and row.locked_until < timezone.now() + period / 4
                return BEHIND if is_late and renewal.new_end(file, row) else ""
            failures = 0 if self._update(renewal, file, row) else failures + 1
            if failures == MAX_FAILURES:
                self._delay = INTERVAL if self._extends else IDLE_INTERVAL
                return row.error
        return ""

    def _update(self, renewal: Renewal, file: KeptFile, row: StoredVersion) -> bool:
        """Update one file's lock and record. Return False if the service refused a request."""
        self._keep_alive()
        row.error, row.retry_at, is_answered = "", None, True
        try:
            renewal.update(file, row)
        except StoreInterrupted:
            raise
        except NoMatchingVersion as error:
            row.error, row.retry_at = str(error), timezone.now() + RECHECK_AFTER
        except StoreError as error:
            row.error, row.retry_at, is_answered = str(error), timezone.now(), False
            if error.transient:
                _save(row)  # The next pass tries the other files first.
                raise
        _save(row)
        return is_answered

    def _keep_alive(self) -> None:
        if shutdown.is_requested():
            raise StoreInterrupted("pgbr is shutting down.")
        if time.monotonic() - self._renewed_at > LEASE_RENEWAL_SECONDS:
            self._renewed_at = time.monotonic()
            if not LEASE.renew(self._row):
                raise StoreInterrupted("The storage's settings have changed.")

    def _summarize(self, error: str) -> str:
        """Describe what failed and when the first affected lock ends, or return ""."""
        now = timezone.now()
        # A damaged copy is a problem of its own.
        wanted = [
            row for file, row in self._files if file.expiry and file.expiry > now and not file.is_damaged
        ]
        failed = [row for row in wanted if row.error]
        sentences = [error]
        if failed and not error:
            sentences = [f"This affects {pluralize(len(failed), 'file')}.", failed[0].error]
        ends = [row.locked_until for row in (wanted if error else failed) if row.locked_until]
        if ends:
            verb = "ends" if min(ends) > now else "ended"
            sentences.append(f"The first lock {verb} at {format_utc(min(ends))}.")
        return " ".join(sentences)


def _urgency(pair: tuple[KeptFile, StoredVersion]) -> tuple[datetime, bool, datetime]:
    """Order files so that neither failures nor downloads hold up the locks that end first."""
    _, row = pair
    return row.retry_at or LONG_AGO, not row.version_id, row.locked_until or LONG_AGO


def _save(row: StoredVersion) -> None:
    """Save a record, unless pgbr has written another version of the file since it was loaded."""
    if row._state.adding:
        StoredVersion.objects.bulk_create([row], ignore_conflicts=True)
    else:
        same = StoredVersion.objects.filter(pk=row.pk, recorded_at=row.recorded_at)
        same.update(**{name: getattr(row, name) for name in COLUMNS})
