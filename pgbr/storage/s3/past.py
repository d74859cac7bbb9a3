"""A read-only view of a versioned bucket as it was at an earlier time.

A version cannot be changed and its time cannot be chosen, so every request for a key finds the same one.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, NoReturn

from pgbr.storage.base import ObjectInfo, ObjectMissing, StoreError
from pgbr.storage.s3 import versions
from pgbr.storage.s3.bucket import ObjectMetadata
from pgbr.storage.s3.errors import AccessDenied
from pgbr.storage.s3.store import S3Store
from pgbr.storage.s3.versions import Version

if TYPE_CHECKING:
    from botocore.response import StreamingBody


@dataclass
class _History:
    """What one key's versions and delete markers say about the view's time."""

    current: Version | None = None  # the newest version before that time
    deleted_at: datetime | None = None  # the newest delete marker before that time
    first_later: Version | None = None  # the oldest version since

    def add(self, version: Version, cutoff: datetime) -> None:
        """Take note of the next version. The service lists them newest first, which settles a tie."""
        if version.modified >= cutoff:
            if not version.is_marker and not (
                self.first_later and self.first_later.modified < version.modified
            ):
                self.first_later = version
        elif version.is_marker:
            self.deleted_at = max(self.deleted_at or version.modified, version.modified)
        elif self.current is None or version.modified > self.current.modified:
            self.current = version

    @property
    def was_deleted(self) -> bool:
        return bool(self.current and self.deleted_at and self.deleted_at > self.current.modified)


class PastS3Store(S3Store):
    """An `S3Store` that lists and reads the versions that were current at `as_of`.

    A key that was first written later is not listed, but its first version can be read, because pgbr may have
    a record of it.
    """

    def __init__(self, as_of: datetime, **settings: Any) -> None:
        super().__init__(**settings)
        # S3 truncates times to seconds, so a version from the same second may be later than `as_of`.
        self._cutoff = as_of.replace(microsecond=0)
        self._histories: dict[str, _History] = {}

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        return (info for info in self._objects(prefix) if not info.hidden)

    def list_hidden(self, prefix: str = "") -> Iterator[ObjectInfo]:
        return (info for info in self._objects(prefix) if info.hidden)

    def overwritten_at(self, key: str) -> None:  # noqa: ARG002
        return None

    def _objects(self, prefix: str) -> Iterator[ObjectInfo]:
        for key, history in sorted(self._load(prefix).items()):
            if history.current:
                yield ObjectInfo(key, history.current.size, history.current.modified, history.was_deleted)

    def _load(self, prefix: str) -> dict[str, _History]:
        found: dict[str, _History] = {}
        for version in versions.list_all(self._bucket, prefix):
            found.setdefault(version.key, _History()).add(version, self._cutoff)
        self._histories.update(found)
        return found

    def _find(self, key: str) -> tuple[str, bool]:
        """Return the ID of the version to read, and whether a delete marker hid it."""
        if key not in self._histories:
            self._load(key)
        history = self._histories.get(key, _History())
        version = history.current or history.first_later
        if version is None or (history.was_deleted and not self._finds_hidden):
            raise ObjectMissing(
                f"{self._bucket.describe_location(key)}: the file did not exist at that time."
            )
        return version.id, history.was_deleted

    def _head(self, key: str) -> tuple[ObjectMetadata, bool]:
        version, hidden = self._find(key)
        try:
            return self._bucket.head(key, version), hidden
        except AccessDenied as error:
            raise self._denied(key) from error

    def _open(self, key: str, start: int, end: int | None, etag: str) -> tuple[StreamingBody, str]:
        version, _ = self._find(key)
        try:
            return self._get(key, start, end, etag, version)
        except AccessDenied as error:
            raise self._denied(key) from error

    def _denied(self, key: str) -> AccessDenied:
        where = self._bucket.describe_location(key)
        return AccessDenied(f"{where}: cannot read an earlier version. {versions.PERMISSIONS}.")

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise StoreError(f"Storage {self.name} is read-only, because it shows its bucket at an earlier time.")

    writer = put_bytes = delete = discard = discard_all = discard_stale = prepare = _refuse
