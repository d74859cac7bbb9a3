"""Detection of two storages that point to the same location.

An object visible through both is one object, not two copies. Deleting it as if it were a second copy would
delete the backup.
"""

from __future__ import annotations

import posixpath
import re
import secrets
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from django.conf import settings

from jobs.catalog.storage_types.registry import type_of
from jobs.catalog.storages import store_for
from jobs.models import BackupCopy, Storage
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import PROBE_NAME, ObjectInfo, Store, StoreError

RETRY_SECONDS = 5.0
PROBE_SIZE = 16
# The end of a test file's name, as in "20270103T092443Z_shop_d72e324f-8b5c.dump.5f0c1a9e.pgbr-probe".
PROBE_SUFFIX = re.compile(rf"\.[0-9a-f]{{8}}{re.escape(PROBE_NAME)}\Z")


class KeyOccupied(StoreError):
    """A backup copy cannot be written, because another object, which is left in place, has its key."""


@dataclass(frozen=True)
class Location:
    """The storage and key at which a copy is stored or will be stored."""

    storage: Storage
    key: str

    def is_same_by_config(self, other: Location) -> bool:
        """Return whether the configuration alone shows that `other` is the same location."""
        if self.storage.is_local and other.storage.is_local:
            homes = {self.storage.home, other.storage.home}
            return _local_path(self) == _local_path(other) and ("" in homes or len(homes) == 1)
        return _object_address(self) == _object_address(other)

    def is_same_by_probe(self, store: Store, key: str) -> bool:
        """Return whether `key` in `store` is this same location, by writing a test file and reading it here.

        If this location is permanently unreachable or denies reads, it is assumed to be a different one.
        Raise `StoreError` for a transient failure.
        """
        # A name that is never used again lets the storage scan delete a leftover file safely.
        suffix = f".{secrets.token_hex(4)}{PROBE_NAME}"
        probe = f"{key}{suffix}"
        content = secrets.token_bytes(PROBE_SIZE)
        store.put_bytes(probe, content, overwrite=True)
        try:
            mine = store_for(self.storage, retry_seconds=RETRY_SECONDS)
            return b"".join(mine.read(f"{self.key}{suffix}", 0, len(content) + 1)) == content
        except (StoreError, CannotDecrypt) as error:
            if getattr(error, "transient", False):
                raise
            return False
        finally:
            with suppress(StoreError):
                store.delete(probe)


def is_probe(info: ObjectInfo) -> bool:
    """Return whether an object is a test file of `Location.is_same_by_probe`."""
    return info.size == PROBE_SIZE and bool(PROBE_SUFFIX.search(info.key))


def same_location_error(name: str, other: Location) -> KeyOccupied:
    """Return the error for a storage `name` that is the same location as `other`."""
    return KeyOccupied(
        f"{name} and the storage {other.storage.name!r} point to the same location, which already has the "
        "backup. Remove one of them from the schedule, or give it a different prefix."
    )


def other_locations(copy: BackupCopy) -> list[Location]:
    """Return the locations of the other copies of the same backup, in any state."""
    rows = BackupCopy.objects.filter(backup_id=copy.backup_id).exclude(id=copy.id).select_related("storage")
    return [Location(row.storage, row.storage_key) for row in rows]


def _local_path(location: Location) -> Path:
    return Path(location.storage.folder or settings.BACKUP_FOLDER, location.key).resolve()


def _object_address(location: Location) -> dict[str, str]:
    found = type_of(location.storage).location(location.storage)
    path = posixpath.join(found.get("folder", ""), location.key)
    return found | {"endpoint": found.get("endpoint", "").rstrip("/").lower(), "folder": path}
