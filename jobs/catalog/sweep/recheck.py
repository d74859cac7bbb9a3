"""Repeated checks of storages whose last test or scan failed, so that a failure does not outlive its cause.

The times of the last and the next check are added to the failed result, as Unix times. A new result therefore
starts without them.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from django.conf import settings
from django.db.models.functions import Now
from django.utils import timezone

from jobs.catalog import deletion
from jobs.catalog.storages import store_for, unreachable_storage_ids
from jobs.catalog.sweep import task
from jobs.catalog.sweep.report import SweepReport
from jobs.metadata.connections import release_connection
from jobs.models import Storage
from jobs.models.notification import longest_delay, notification_delay
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import StoreError
from pgbr.storage.object_names import normalize_prefix
from pgbr.util import shutdown

LONG_OUTAGE_INTERVAL = timedelta(minutes=5)
# A storage that answers with an error is asked rarely. Servers ban a client after a few refused logins.
REFUSAL_INTERVAL = timedelta(hours=1)

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Failure:
    """A storage's failed test or scan. `column` holds its result, and `at` is its time, if known."""

    column: str
    result: dict[str, Any]
    at: datetime | None

    @property
    def confirmed_at(self) -> datetime | None:
        """When the storage was last seen to fail."""
        return self.time("rechecked_at") or self.at

    def time(self, key: str) -> datetime | None:
        with suppress(KeyError, TypeError, ValueError, OverflowError, OSError):
            return datetime.fromtimestamp(self.result[key], UTC)
        return None


def failure_of(storage: Storage) -> Failure | None:
    """Return why a storage is unhealthy: its test could not write or read, or its scan had an error."""
    test = storage.test_result
    if isinstance(test, dict) and (test.get("put") or test.get("get")):
        return Failure("test_result", test, storage.tested_at)
    if task.last_sweep_error(storage) and isinstance(storage.swept, dict):
        return Failure("swept", storage.swept, task.last_sweep_time(storage))
    return None


def recheck_due() -> int:
    """Check unhealthy storages and missing copies again, and return how many storages recovered.

    This upkeep task makes no request to a healthy storage that has all its files.
    """
    incomplete = set(task.missing_copies().values_list("storage_id", flat=True).distinct())
    storages = [
        row for row in Storage.objects.filter(wiped_at=None) if failure_of(row) or row.pk in incomplete
    ]
    if not storages:
        return 0
    with release_connection():
        elsewhere = unreachable_storage_ids()
    recovered = 0
    for storage in (row for row in storages if row.pk not in elsewhere):
        if shutdown.is_requested():
            break
        if failure := failure_of(storage):
            recovered += _recheck(storage, failure)
        else:
            _look_for_missing(storage)
    return recovered


def _recheck(storage: Storage, failure: Failure) -> bool:
    """Repeat a failed test or scan if that is due and the storage answers. Return whether it passed."""
    now = timezone.now()
    if (failure.time("recheck_due") or now) > now:
        return False
    leased = failure.result | {"recheck_due": (now + longest_delay()).timestamp()}
    if not _replace(storage, failure.column, failure.result, leased):  # Another worker was faster.
        return False
    try:
        store = store_for(storage, retry_seconds=0)
        next(iter(store.list(normalize_prefix(storage.prefix))), None)
    except (StoreError, CannotDecrypt) as error:
        is_outage = storage.is_local or (isinstance(error, StoreError) and error.transient)
        _postpone(storage, failure, leased, refused=not is_outage)
        return False
    if failure.column == "test_result":
        result = _test_again(storage, leased)
    else:
        result = None if not (report := task.sweep_storage(storage)).error else report.as_json()
    if result is not None:
        _postpone(storage, failure, result, refused=True)
        return False
    log.info("the storage %s works again", storage.name)
    return True


def _test_again(storage: Storage, saved: dict[str, Any]) -> dict[str, Any] | None:
    """Repeat a storage test without creating its bucket or directory. Return `saved` if it still fails."""
    try:
        with release_connection():
            store = store_for(storage, retry_seconds=deletion.RETRY_SECONDS, to_write=True)
        probe = store.probe(storage.prefix)
    except StoreError:
        return saved
    if probe.put or probe.get:
        return saved
    result = asdict(probe) | store.probe_notes()
    _replace(storage, "test_result", saved, result, tested_at=Now())
    return None


def _postpone(storage: Storage, failure: Failure, saved: dict[str, Any], *, refused: bool) -> None:
    """Record that the storage still fails, and when to check it next."""
    now = timezone.now()
    if shutdown.is_requested():  # The check was interrupted, so the next worker repeats it.
        _replace(storage, failure.column, saved, failure.result)
        return
    if not refused:
        is_recent = failure.at is not None and now - failure.at < longest_delay()
        delay = timedelta(0) if is_recent else LONG_OUTAGE_INTERVAL
    elif failure.time("rechecked_at"):
        delay = REFUSAL_INTERVAL
    else:  # The second check is the one that the notification waits for.
        delay = notification_delay() + timedelta(seconds=2 * settings.HEARTBEAT_SECONDS)
    times = {"rechecked_at": now.timestamp(), "recheck_due": (now + delay).timestamp()}
    _replace(storage, failure.column, saved, saved | times)


def _replace(storage: Storage, column: str, old: dict[str, Any], new: dict[str, Any], **more: Any) -> bool:
    """Save a result unless it has changed meanwhile, and return whether it was saved."""
    with release_connection():
        return bool(Storage.objects.filter(id=storage.id, **{column: old}).update(**{column: new}, **more))


def _look_for_missing(storage: Storage) -> None:
    """Check one missing copy, and all of them if it is back, as after a remount."""
    with release_connection():
        copy = task.missing_copies().filter(storage=storage).order_by("?").first()
    try:
        store = store_for(storage, retry_seconds=0)
        if copy is not None and task.check_object(store, copy) is None:
            task.recheck_missing(storage, store, SweepReport())
    except (StoreError, CannotDecrypt) as error:
        log.debug("could not recheck the missing files in %s: %s", storage.name, error)
