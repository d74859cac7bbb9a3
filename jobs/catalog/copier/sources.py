"""The valid copies that a new copy is read from, verified against the checksum during the read."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from uuid import UUID

from jobs.catalog import copies
from jobs.catalog.manifest import MAX_STORED_GLOBALS_BYTES
from jobs.catalog.storages import store_for
from jobs.crypto.fernet import CannotDecrypt
from jobs.db.connections import release_connection
from jobs.models import BackupJob, Storage
from jobs.storage.base import StopCheck, Store, StoreError, StoreInterrupted, limit_chunks
from jobs.storage.keys import globals_key

# Limit retries of an unreachable storage: the copy is retried later anyway, and others are waiting.
RETRY_SECONDS = 60.0


class UnusableSource(Exception):
    """A source copy is unreadable or differs from what was stored. The message gives the reason."""


@dataclass(frozen=True)
class ExpectedContent:
    """The size in bytes and the SHA-256 that every copy of a backup must have."""

    size: int
    sha256: str

    def size_mismatch(self, size: int) -> str | None:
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
class SourceCopy:
    """A valid copy of a backup from which another copy can be made."""

    copy_id: UUID
    storage: Storage
    key: str
    has_globals: bool
    record: ExpectedContent

    @cached_property
    def store(self) -> Store:
        """Return the `Store` of this copy. Raise `UnusableSource` if its secret cannot be decrypted."""
        try:
            return store_for(self.storage, retry_seconds=RETRY_SECONDS)
        except CannotDecrypt as error:
            raise UnusableSource(str(error)) from error

    def read(self, *, stop: StopCheck) -> Iterator[bytes]:
        """Yield the whole backup file in chunks.

        Raise `UnusableSource` if it cannot be read or, after the last chunk, if it differs from what was
        stored. Raise `StoreInterrupted` if `stop` interrupts the read.
        """
        digest, size = hashlib.sha256(), 0
        try:
            self._require_size()
            for chunk in limit_chunks(self.record.size, self.store.read(self.key, stop=stop)):
                digest.update(chunk)
                size += len(chunk)
                yield chunk
        except StoreInterrupted:
            raise
        except StoreError as error:
            raise UnusableSource(str(error)) from error
        if problem := self.record.difference(size, digest.hexdigest()):
            self._fail_as_corrupt(problem)

    def globals_sql(self, sha256: str | None, *, stop: StopCheck) -> bytes:
        """Return the contents of the globals file. Raise `UnusableSource` if it is unreadable or corrupt.

        `sha256` is the recorded checksum, or None if none was recorded.
        """
        key = globals_key(self.key)
        try:
            content = b"".join(limit_chunks(MAX_STORED_GLOBALS_BYTES, self.store.read(key, stop=stop)))
        except StoreInterrupted:
            raise
        except StoreError as error:
            raise UnusableSource(str(error)) from error
        if sha256 is not None and hashlib.sha256(content).hexdigest() != sha256:
            raise UnusableSource(f"{self.store.name}, {key}: not what was stored.")
        return content

    def _require_size(self) -> None:
        if problem := self.record.size_mismatch(self.store.stat(self.key).size):
            self._fail_as_corrupt(problem)

    def _fail_as_corrupt(self, problem: str) -> None:
        """Mark this source copy as corrupt, so that nothing relies on it, and raise `UnusableSource`."""
        message = f"{self.store.name}, {self.key}: {problem}. The object was changed or cut short."
        with release_connection():
            copies.mark_damaged(self.copy_id, message)
        raise UnusableSource(message)


def source_copies(backup: BackupJob) -> list[SourceCopy]:
    """Return the valid copies of a backup as sources, the preferred one first."""
    record = ExpectedContent(backup.size or 0, backup.sha256 or "")
    return [
        SourceCopy(copy.id, copy.storage, copy.storage_key, copy.has_globals, record)
        for copy in copies.good_copies(backup)
    ]
