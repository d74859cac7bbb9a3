"""The valid copies that a new copy is read from, verified against the checksum during the read."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from uuid import UUID

from jobs.copying.lease import briefly
from jobs.crypto import CannotDecrypt
from jobs.models import BackupJob, Storage
from jobs.processors import copies
from jobs.processors.globals import MOST_STORED
from jobs.storage.base import Stop, Stopped, Store, StoreError, not_beyond
from jobs.storage.keys import globals_key
from jobs.stores import store_for

# Limit retries of an unreachable storage: the copy is retried later anyway, and others are waiting.
PATIENCE_SECONDS = 60.0


class Unusable(Exception):
    """A source copy is unreadable or differs from what was stored. The message gives the reason."""


@dataclass(frozen=True)
class Record:
    """The size in bytes and the SHA-256 that every copy of a backup must have."""

    size: int
    sha256: str

    def other_size(self, size: int) -> str | None:
        """Return a message if `size` is not the expected size, or None if it is."""
        return None if size == self.size else f"{size} bytes lie there, {self.size} were stored"

    def difference(self, size: int, sha256: str) -> str | None:
        """Return a message if the size or SHA-256 is not as expected, or None if both are."""
        if (size, sha256) == (self.size, self.sha256):
            return None
        return (
            f"{size} bytes with SHA-256 {sha256[:12]}… lie there, {self.size} bytes with "
            f"{self.sha256[:12]}… were stored"
        )


@dataclass(frozen=True)
class Source:
    """A valid copy of a backup from which another copy can be made."""

    copy_id: UUID
    storage: Storage
    key: str
    has_globals: bool
    record: Record

    @cached_property
    def store(self) -> Store:
        """Return the `Store` of this copy. Raise `Unusable` if its secret cannot be decrypted."""
        try:
            return store_for(self.storage, retry_seconds=PATIENCE_SECONDS)
        except CannotDecrypt as error:
            raise Unusable(str(error)) from error

    def read(self, *, stop: Stop) -> Iterator[bytes]:
        """Yield the whole backup file in chunks.

        Raise `Unusable` if it cannot be read or, after the last chunk, if it differs from what was stored.
        Raise `Stopped` if `stop` interrupts the read.
        """
        digest, size = hashlib.sha256(), 0
        try:
            self._require_size()
            for chunk in not_beyond(self.record.size, self.store.read(self.key, stop=stop)):
                digest.update(chunk)
                size += len(chunk)
                yield chunk
        except Stopped:
            raise
        except StoreError as error:
            raise Unusable(str(error)) from error
        if problem := self.record.difference(size, digest.hexdigest()):
            self._damaged(problem)

    def globals_sql(self, sha256: str | None, *, stop: Stop) -> bytes:
        """Return the contents of the globals file. Raise `Unusable` if it is unreadable or corrupt.

        `sha256` is the recorded checksum, or None if none was recorded.
        """
        key = globals_key(self.key)
        try:
            content = b"".join(not_beyond(MOST_STORED, self.store.read(key, stop=stop)))
        except Stopped:
            raise
        except StoreError as error:
            raise Unusable(str(error)) from error
        if sha256 is not None and hashlib.sha256(content).hexdigest() != sha256:
            raise Unusable(f"{self.store.name}, {key}: not what was stored.")
        return content

    def _require_size(self) -> None:
        if problem := self.record.other_size(self.store.stat(self.key).size):
            self._damaged(problem)

    def _damaged(self, problem: str) -> None:
        """Mark this source copy as corrupt, so that nothing relies on it, and raise `Unusable`."""
        said = f"{self.store.name}, {self.key}: {problem}. The object was changed or cut short."
        with briefly():
            copies.mark_damaged(self.copy_id, said)
        raise Unusable(said)


def sources(backup: BackupJob) -> list[Source]:
    """Return the valid copies of a backup as sources, the preferred one first."""
    record = Record(backup.size or 0, backup.sha256 or "")
    return [
        Source(copy.id, copy.storage, copy.storage_key, copy.has_globals, record)
        for copy in copies.good(backup)
    ]
