"""Copying of one backup to another storage: reading a valid source copy, writing it and verifying it."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from uuid import UUID

from django.db.models.functions import Coalesce, Now

from jobs.catalog import copies
from jobs.catalog.copier.lease import CopyLease, is_recorded
from jobs.catalog.copier.same_location import KeyOccupied, Location, same_location_error
from jobs.catalog.manifest import MAX_STORED_GLOBALS_BYTES, encode_manifest, readable_part
from jobs.catalog.storages import requires_encryption, store_for
from jobs.metadata.connections import release_connection
from jobs.models import BackupJob, Storage
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import (
    AlreadyExists,
    ObjectMissing,
    StopCheck,
    Store,
    StoreError,
    StoreInterrupted,
    Writer,
    limit_chunks,
)
from pgbr.storage.object_names import ENCRYPTED_SUFFIX, globals_key, manifest_key

# Limit retries of an unreachable storage: the copy is retried later anyway, and others are waiting.
RETRY_SECONDS = 60.0


class UnusableSource(Exception):
    """A source copy is unreadable or differs from what was stored. The message gives the reason."""


class NoSource(StoreError):
    """The backup has no valid copy that can be read."""


class Unencrypted(Exception):
    """The backup is not encrypted, and the storage accepts only encrypted data."""


@dataclass(frozen=True)
class ExpectedContent:
    """The size in bytes and the SHA-256 that every copy of a backup must have."""

    size: int
    sha256: str

    def size_mismatch(self, size: int) -> str | None:
        """Return a message if `size` is not the expected size, or None if it is."""
        return None if size == self.size else f"the file has {size} bytes, but {self.size} were stored"

    def difference(self, size: int, sha256: str) -> str | None:
        """Return a message if the size or SHA-256 is not as expected, or None if both are."""
        if (size, sha256) == (self.size, self.sha256):
            return None
        return (
            f"the file has {size} bytes with SHA-256 {sha256[:12]}…, but {self.size} bytes with "
            f"{self.sha256[:12]}… were stored"
        )


@dataclass(frozen=True)
class SourceCopy:
    """A valid copy of a backup from which another copy can be made."""

    copy_id: UUID
    storage: Storage
    key: str
    has_globals: bool
    expected: ExpectedContent

    @cached_property
    def store(self) -> Store:
        """Return the `Store` of this copy. Raise `UnusableSource` if its secret cannot be decrypted."""
        try:
            return store_for(self.storage, retry_seconds=RETRY_SECONDS).including_hidden()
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
            for chunk in limit_chunks(self.expected.size, self.store.read(self.key, stop=stop)):
                digest.update(chunk)
                size += len(chunk)
                yield chunk
        except StoreInterrupted:
            raise
        except StoreError as error:
            if isinstance(error, ObjectMissing):
                with release_connection():
                    copies.mark_missing(self.copy_id, copies.describe_missing(error))
            raise UnusableSource(str(error)) from error
        if problem := self.expected.difference(size, digest.hexdigest()):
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
            raise UnusableSource(f"{self.store.name}, {key}: checksum mismatch.")
        return content

    def _require_size(self) -> None:
        if problem := self.expected.size_mismatch(self.store.stat(self.key).size):
            self._fail_as_corrupt(problem)

    def _fail_as_corrupt(self, problem: str) -> None:
        """Mark this source copy as corrupt, so that nothing relies on it, and raise `UnusableSource`."""
        message = f"{self.store.name}, {self.key}: {problem}. It was modified or truncated."
        with release_connection():
            copies.mark_corrupt(self.copy_id, message)
        raise UnusableSource(message)


def source_copies(backup: BackupJob) -> list[SourceCopy]:
    """Return the valid copies of a backup as sources, the preferred one first."""
    expected = ExpectedContent(backup.size or 0, backup.sha256 or "")
    return [
        SourceCopy(copy.id, copy.storage, copy.storage_key, copy.has_globals, expected)
        for copy in copies.good_copies(backup)
    ]


@dataclass
class Transfer:
    """One attempt to write a copy of a backup to a storage.

    - `token`: the upload token of an earlier, unfinished attempt, or "".
    - `manifest`: the backup's manifest.
    - `has_globals`: whether the copy had a globals file when it was last valid.
    - `others`: the locations of other copies, one of which an object found at `key` could be.
    - `is_repair`: whether the copy was complete before.
    - `written_keys`: the keys of the copy's objects that exist so far.
    """

    lease: CopyLease
    storage_id: UUID
    store: Store
    key: str
    token: str
    expected: ExpectedContent
    manifest: dict[str, Any] | None
    sources: list[SourceCopy]
    has_globals: bool = False
    others: list[Location] = field(default_factory=list)
    is_repair: bool = False
    written_keys: list[str] = field(default_factory=list)

    def run(self) -> None:
        """Write the backup file, its globals and its manifest to the storage.

        Raise `StoreError` on failure, and `LeaseLost` or `StoreInterrupted` when interrupted. Unfinished
        writes are then discarded, but the finished objects in `written_keys` remain. Raise `Unencrypted` if
        the copy must be dropped.
        """
        if not self.is_repair:
            self._require_permitted()
        self.store.prepare()
        self.store.discard(self.key, self.token)
        self.store.discard_all(self.key)
        found = self._is_already_stored()
        self.lease.write(begun_at=Coalesce("begun_at", Now()))
        if not found:
            self._write()
        self._write_sidecars(found=found)
        self.lease.renew()

    def delete_written(self) -> None:
        """Delete the objects written for this copy, the manifest last. Raise `StoreError`."""
        for key in self.written_keys:
            self.store.delete(key)

    def _is_forbidden(self) -> bool:
        with release_connection():
            return not self.key.endswith(ENCRYPTED_SUFFIX) and requires_encryption(self.storage_id)

    def _require_permitted(self) -> None:
        if self._is_forbidden():
            raise Unencrypted

    # The artifact -----------------------------------------------------------------------------------

    def _is_already_stored(self) -> bool:
        """Return whether the destination already holds the complete backup file.

        An earlier attempt may have stored it without recording that. An object that differs from the backup
        is deleted if pgbr provably wrote it and an intact source exists to replace it.
        """
        try:
            size = self.store.stat(self.key).size
        except ObjectMissing:
            return False
        except StoreError as error:
            if error.transient:
                raise
            return False  # The access key may be write-only. The writer will detect an existing object.
        problem = self.expected.size_mismatch(size) or self._read_back_mismatch()
        if problem is None:
            self._require_distinct_location()
            self.written_keys.append(self.key)
            return True
        if size:
            self._require_own_object(problem)
            self._require_intact_source()
        self._remove_corrupt()
        return False

    def _require_distinct_location(self) -> None:
        for other in self.others:
            if other.is_same_by_probe(self.store, self.key):
                raise same_location_error(self.store.name, other)

    def _remove_corrupt(self) -> None:
        self.lease.renew()
        try:
            self.store.delete(self.key)
        except StoreError as error:
            if error.transient:
                raise
            raise KeyOccupied(f"The copy is corrupt and cannot be replaced: {error}") from error

    def _write(self) -> None:
        if self._is_forbidden():
            self._require_intact_source()  # drop a copy only if the backup survives elsewhere
            raise Unencrypted
        try:
            self._from_any_source(self._write_from)
        except AlreadyExists as error:
            if not self._is_already_stored():
                raise KeyOccupied(
                    f"{error} It has since been deleted, so the next attempt will write the copy."
                ) from error

    def _write_from(self, source: SourceCopy) -> None:
        with self.store.writer(
            self.key,
            size_hint=self.expected.size,
            on_token=lambda token: self.lease.write(upload_token=token),
            stop=self.lease.should_stop,
        ) as writer:
            for chunk in source.read(stop=self.lease.should_stop):
                writer.write(chunk)
            self.lease.renew()
            self._require_permitted()
            self._commit(writer)
        self.written_keys.append(self.key)
        if not writer.verified and (problem := self._read_back_mismatch()):
            self.delete_written()
            raise StoreError(
                f"{self.store.name}, {self.key}: the copy failed verification after it was written "
                f"({problem}). It was deleted. Check the storage."
            )

    def _commit(self, writer: Writer) -> None:
        """Commit one of the copy's files. After a failure, keep the file if another attempt may accept it.

        All attempts write to the same keys, and accept an intact file that they find there.
        """
        writer.relied_on = lambda: self.lease.is_taken_over(self.storage_id, self.key)
        try:
            writer.commit()
        except StoreError as error:
            if error.transient:
                # During an outage, a deletion could arrive after the next attempt has accepted the file.
                writer.relied_on = lambda: is_recorded(self.storage_id, self.key)
            raise

    def _read_back_mismatch(self) -> str | None:
        """Read the stored object back and describe how it differs, or return None if it is intact."""
        digest, size = hashlib.sha256(), 0
        for chunk in self._read(self.key, self.expected.size):
            digest.update(chunk)
            size += len(chunk)
        return self.expected.difference(size, digest.hexdigest())

    def _require_own_object(self, problem: str) -> None:
        """Raise `KeyOccupied` unless pgbr wrote the object found at the copy's destination.

        The proof is an identical manifest next to it: no other manifest names this job and this instance.
        """
        manifest = self._manifest_bytes()
        if manifest is None or not self._has_content(manifest_key(self.key), manifest):
            raise KeyOccupied(
                f"{self.store.name}, {self.key}: {problem}. pgbr cannot confirm that it wrote this file and "
                "will not replace it. If the file is not needed, delete it so that the copy can be made."
            )

    # Globals and manifest

    def _write_sidecars(self, *, found: bool) -> None:
        self.has_globals = self.has_globals or any(source.has_globals for source in self.sources)
        if self.has_globals and not (found and self._has_intact_globals()):
            if self._is_forbidden():
                self.has_globals = False
            else:
                sha256, stop = self._globals_sha256, self.lease.should_stop
                content = self._from_any_source(lambda source: source.globals_sql(sha256, stop=stop))
                self._put(globals_key(self.key), content)
        manifest = self._manifest_bytes()
        if manifest is not None:
            self._put(manifest_key(self.key), manifest)

    def _has_intact_globals(self) -> bool:
        digest = hashlib.sha256()
        try:
            for chunk in self._read(globals_key(self.key), MAX_STORED_GLOBALS_BYTES):
                digest.update(chunk)
        except ObjectMissing:
            return False
        if digest.hexdigest() != self._globals_sha256:
            return False
        self.written_keys.append(globals_key(self.key))
        return True

    @property
    def _globals_sha256(self) -> str | None:
        return (self.manifest or {}).get("globals_sha256")

    def _manifest_bytes(self) -> bytes | None:
        if self.manifest is None:
            return None
        whole, readable = encode_manifest(self.manifest), encode_manifest(readable_part(self.manifest))
        # An earlier release stored the whole manifest, and files are never overwritten.
        if whole != readable and self._has_content(manifest_key(self.key), whole):
            return whole
        return readable

    def _put(self, key: str, content: bytes) -> None:
        self.lease.renew()
        try:
            with self.store.writer(key, size_hint=len(content), stop=self.lease.should_stop) as writer:
                writer.write(content)
                self._commit(writer)
        except AlreadyExists as error:
            if not self._has_content(key, content):
                raise KeyOccupied(
                    f"{self.store.name}, {key}: a different file already exists at this path. If it is not "
                    "needed, delete it so that the copy can be completed."
                ) from error
        self.written_keys.append(key)

    def _has_content(self, key: str, content: bytes) -> bool:
        try:
            return b"".join(self._read(key, len(content))) == content
        except ObjectMissing:
            return False

    def _read(self, key: str, max_bytes: int) -> Iterator[bytes]:
        return limit_chunks(max_bytes, self.store.read(key, stop=self.lease.should_stop))

    # Sources ----------------------------------------------------------------------------------------

    def _require_intact_source(self) -> None:
        self._from_any_source(lambda source: _drain(source.read(stop=self.lease.should_stop)))

    def _from_any_source[Result](self, act: Callable[[SourceCopy], Result]) -> Result:
        """Call `act` on each existing copy of the backup until one is usable, and return its result.

        Raise `NoSource` if none is usable.
        """
        errors = []
        for source in self.sources:
            try:
                return act(source)
            except UnusableSource as error:
                errors.append(str(error))
        if not errors:
            raise NoSource("The backup has no valid copy to copy from.")
        raise NoSource(f"No copy of the backup can be read: {' '.join(errors)}")


def _drain(chunks: Iterable[bytes]) -> None:
    for _ in chunks:
        pass
