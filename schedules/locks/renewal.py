"""Reading and extending the lock of one file, after establishing which of its versions is pgbr's."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.utils import timezone

from jobs.catalog.manifest import MAX_MANIFEST_BYTES, MAX_STORED_GLOBALS_BYTES
from jobs.models import StoredVersion
from pgbr.storage.base import ObjectMissing, StoreError, limit_chunks
from pgbr.storage.s3.locks import NOT_APPLIED, ObjectLocks
from pgbr.storage.s3.retention import COMPLIANCE, DefaultRetention, Retention
from schedules.locks.files import KeptFile

INTERVAL = timedelta(hours=1)  # between two passes over a storage
RECHECK_AFTER = timedelta(days=7)  # A privileged key can remove a lock in governance mode.


class NoMatchingVersion(StoreError):
    """No version of a file has the content that pgbr recorded."""


@dataclass(frozen=True)
class Renewal:
    """The lock work in one bucket. `default` is None if locks are only read.

    `keep_alive` is called between requests and chunks, and may raise to interrupt a long download.
    """

    locks: ObjectLocks
    default: DefaultRetention | None
    keep_alive: Callable[[], None]

    def new_end(self, file: KeptFile, row: StoredVersion) -> datetime | None:
        """Return the time to which a file's lock should be extended now, or None."""
        if self.default is None or file.expiry is None:
            return None
        now, period = timezone.now(), self.default.period
        current = max(row.locked_until or now, now)
        if current - now > period / 2 + INTERVAL:  # The next pass would still be in time.
            return None
        end = min(now + period, file.expiry).replace(microsecond=0)
        return end if end > current else None

    def is_due(self, file: KeptFile, row: StoredVersion) -> bool:
        now = timezone.now()
        if file.expiry is None or (row.retry_at and row.retry_at > now):
            return False
        if row.error or row.checked_at is None or not row.is_known(now) or self.new_end(file, row):
            return True
        return row.checked_at <= now - RECHECK_AFTER

    def update(self, file: KeptFile, row: StoredVersion) -> None:
        """Read a file's lock into the unsaved `row`, and extend it if that is due. Raise `StoreError`."""
        if row.version_id:
            try:
                _set_lock(row, self.locks.retention(file.key, row.version_id))
            except ObjectMissing:
                row.version_id = ""
                _set_lock(row, None)
        if not row.version_id:
            self._establish_version(file, row)
        end = self.new_end(file, row)
        if end and self.default and row.version_id:
            mode = self.default.mode
            if row.mode == COMPLIANCE and row.locked_until and row.locked_until > timezone.now():
                mode = COMPLIANCE  # It cannot be weakened.
            self.locks.extend(file.key, row.version_id, Retention(mode, end))
            # Some services accept requests that they do not implement.
            _set_lock(row, self.locks.retention(file.key, row.version_id))
            if row.locked_until is None or row.locked_until < end:
                raise StoreError(NOT_APPLIED.format(key=file.key))

    def _establish_version(self, file: KeptFile, row: StoredVersion) -> None:
        """Find the oldest version with the recorded content.

        Downloads cost money, so an unlocked version is read only if its lock is about to be extended.
        """
        will_extend = self.new_end(file, row) is not None
        for version, size in self.locks.versions(file.key):
            self.keep_alive()
            if file.size not in (None, size):
                continue
            with suppress(ObjectMissing):
                lock = self.locks.retention(file.key, version)
                is_locked = lock is not None and lock.until > timezone.now()
                if (will_extend or is_locked) and self._matches(file, version):
                    row.version_id = version
                    _set_lock(row, lock)
                    return
        _set_lock(row, None)
        if will_extend:
            raise NoMatchingVersion(
                f"No version of {file.key} has the content that pgbr recorded. Take a new backup, and delete "
                "the one that this file belongs to."
            )

    def _matches(self, file: KeptFile, version: str) -> bool:
        chunks = self.locks.read(file.key, version)
        if file.entries is None:
            digest = hashlib.sha256()
            for chunk in limit_chunks(file.size or MAX_STORED_GLOBALS_BYTES, chunks):
                self.keep_alive()
                digest.update(chunk)
            return digest.hexdigest() == file.sha256
        try:
            content = json.loads(b"".join(limit_chunks(MAX_MANIFEST_BYTES, chunks)))
        except ValueError, RecursionError:
            return False
        expected = file.entries()
        return bool(expected) and _contains(content, expected)


def _contains(content: Any, expected: Any) -> bool:
    """Return whether a JSON value equals `expected`, apart from further entries in its objects."""
    if isinstance(content, dict) and isinstance(expected, dict):
        return all(_contains(content.get(name), value) for name, value in expected.items())
    return bool(content == expected)


def _set_lock(row: StoredVersion, lock: Retention | None) -> None:
    row.mode, row.locked_until, row.checked_at = "", None, timezone.now()
    if lock:
        row.mode, row.locked_until = lock.mode, lock.until
