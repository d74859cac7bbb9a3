"""Reading and verifying an artifact: the stored file of a backup copy or an upload."""

from __future__ import annotations

import base64
import hashlib
import json
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from django.db.utils import Error

from jobs.access.secrets import decrypt
from jobs.catalog import copies
from jobs.catalog.manifest import MAX_STORED_GLOBALS_BYTES, SETTINGS, SETTINGS_KEY
from jobs.catalog.overwrites import earlier_version_advice
from jobs.catalog.storages import is_reachable_here, store_for
from jobs.catalog.usable_copies import lost_message, no_survivor_message
from jobs.metadata.connections import release_connection
from jobs.models import BackupCopy, BackupJob, Upload
from jobs.models.storage import CopyState
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.crypto import age
from pgbr.crypto.age import HeadDigest, NoMatchingKey, read_head
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.outside_objects import OUTSIDE_KEY, OutsideObject, parse_outside_objects
from pgbr.postgres.dumpfiles.archive import limits
from pgbr.postgres.dumpfiles.archive.contents import Contents, inspect_dump
from pgbr.postgres.dumpfiles.archive.inputs import close_chunks
from pgbr.postgres.dumpfiles.normalize.cluster import require_choice
from pgbr.storage.base import (
    ObjectInfo,
    ObjectMissing,
    StopCheck,
    Store,
    StoreError,
    StoreInterrupted,
    limit_chunks,
    never_stop,
)
from pgbr.storage.object_names import globals_key

log = logging.getLogger(__name__)


class BackupFileCorrupt(StoreError):
    """The stored object differs from what was originally written."""


@dataclass(frozen=True)
class BackupFile:
    """A stored file to restore from: a backup copy or an upload.

    `size` and `sha256` are the values recorded when it was stored, and `manifest` is empty for an upload. If
    it is encrypted (`sealed`), `keys` are the private keys to try and `head_sha256` is the SHA-256 of its
    first 64 KiB, which identifies it (see `pgbr.crypto.age`).
    """

    store: Store
    key: str
    size: int
    sha256: str
    manifest: dict[str, Any]
    has_globals: bool = False
    copy: BackupCopy | None = None  # None for an upload
    sealed: bool = False
    keys: Sequence[str] = field(default=(), repr=False)
    head_sha256: str | None = None
    source_database: str | None = None  # the database to restore from a pg_dumpall file; "" for its only one
    recovered: bool = False  # a dump that a point-in-time recovery has just made, which has no `copy` either

    @property
    def is_upload(self) -> bool:
        return self.copy is None and not self.recovered

    @property
    def location(self) -> str:
        """The storage's name and the object's key, for messages."""
        return f"{self.store.name}, {self.key}"

    def overwrite_advice(self) -> str:
        return earlier_version_advice(self.store, self.key)

    def require_size(self) -> ObjectInfo:
        """Check that the stored file has its recorded size, without reading it, and return its metadata.

        Raise `BackupFileCorrupt` if the size differs, or `StoreError` if the file is inaccessible.
        """
        with self.recording_damage():
            info = self.store.stat(self.key)
            if info.size != self.size:
                raise BackupFileCorrupt(
                    f"{self.location}: the file has {info.size} bytes, but {self.size} were stored. It was "
                    f"modified or truncated; do not rely on it.{self.overwrite_advice()}"
                )
        return info

    @contextmanager
    def recording_damage(self) -> Iterator[None]:
        """Stop counting the copy as good if the block finds its file missing or corrupt, and re-raise."""
        try:
            yield
        except (ObjectMissing, BackupFileCorrupt) as error:
            # The reader needs the storage's error. If this write fails, the next scan finds the damage.
            with suppress(Error), release_connection():
                self._record_damage(error)
            raise

    def _record_damage(self, error: StoreError) -> None:
        if self.copy is None or not is_reachable_here(self.copy.storage):
            return
        if isinstance(error, ObjectMissing):
            copies.mark_missing(self.copy.id, copies.describe_missing(error))
        else:
            copies.mark_corrupt(self.copy.id, str(error))

    def read(self, start: int = 0, *, stop: StopCheck = never_stop) -> Iterator[bytes]:
        return self.store.read(self.key, start, stop=stop)

    def decrypt_if_needed(self, chunks: Iterable[bytes], *, stop: StopCheck = never_stop) -> Iterator[bytes]:
        """Return the dump's contents from its stored chunks, decrypting them if necessary.

        Raise `NoMatchingKey` if no key fits, and `BackupFileCorrupt` if encrypted chunks are corrupt or
        belong to another file.
        """
        return self._decrypt(self._verify_head(iter(chunks), stop)) if self.sealed else iter(chunks)

    def _verify_head(self, chunks: Iterator[bytes], stop: StopCheck) -> Iterator[bytes]:
        """Yield an encrypted file's chunks, once the digest of its start has matched the recorded one.

        Raise `BackupFileCorrupt` if it does not match.
        """
        try:
            # Older backups have no recorded head digest.
            recorded = self.head_sha256 or VerifyingReader(self, stop).read_all().sha256
            head_chunks, found = read_head(chunks)
            if found != recorded:
                raise BackupFileCorrupt(
                    f"{self.location}: the start of the file does not match its checksum. It is corrupt or "
                    f"was replaced. Restore from another backup or copy.{self.overwrite_advice()}"
                )
            yield from head_chunks
            yield from chunks
        finally:
            close_chunks(chunks)

    def _decrypt(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        recipients = self.manifest.get("sealed")
        to = " to " + " and ".join(map(str, recipients)) if isinstance(recipients, list) else ""
        encrypted = f"{self.key} is encrypted{to}."
        if not self.keys:
            raise NoMatchingKey(
                f"{encrypted} pgbr stores no key that decrypts it. A restore asks for the private key. A "
                f"drill requires a stored key (`{command('storage encrypt --keep')}`)."
            )
        try:
            yield from age.decrypt_stream(chunks, self.keys)
        except NoMatchingKey as error:
            raise NoMatchingKey(f"{encrypted} None of the available private keys matches.") from error
        except age.CorruptCiphertext as error:
            raise BackupFileCorrupt(
                f"{self.location}: {error} Restore from another backup or copy."
            ) from error

    def contents(self, *, stop: StopCheck = never_stop) -> Contents:
        """Return the dump's table of contents, read from the start of the file.

        A streamed dump does not record the sizes of its entries, so table sizes come from the manifest. May
        raise `StoreError` or `PgToolsError`.
        """
        upload = self.is_upload
        with limits.lifted(not upload):
            decrypted = self.decrypt_if_needed(self.read(stop=stop), stop=stop) if self.sealed else None
            found = inspect_dump(
                partial(self.read, stop=stop) if decrypted is None else lambda _: decrypted,
                self.size,
                seekable=not self.sealed,
                upload=upload,
                source_database=self.source_database,
                stop=stop,
            )
        if found.toc is None or found.sizes:
            return found
        known = self.database.get("table_bytes")
        weights = known if isinstance(known, dict) else {}
        sizes: dict[int, int] = {}
        for entry in found.toc.entries:
            name = f"{entry.schema}.{entry.name}"
            if entry.has_data and name in weights:
                sizes[entry.dump_id] = weights[name]
        return replace(found, sizes=sizes)

    def globals_sql(self) -> bytes:
        """Return the SQL for the roles and tablespaces saved with the backup, decrypted if necessary.

        Raise `StoreError` if it is corrupt.
        """
        content = self.globals_as_stored()
        return b"".join(self._decrypt([content])) if self.sealed else content

    def globals_as_stored(self) -> bytes:
        """Return the globals file after verifying its checksum, without decrypting it."""
        content = b"".join(limit_chunks(MAX_STORED_GLOBALS_BYTES, self.store.read(globals_key(self.key))))
        if hashlib.sha256(content).hexdigest() != self.manifest.get("globals_sha256"):
            raise BackupFileCorrupt(
                f"{self.store.name}, {globals_key(self.key)}: checksum mismatch. The roles cannot be "
                f"created from this file.{earlier_version_advice(self.store, globals_key(self.key))}"
            )
        return content

    @cached_property
    def database(self) -> dict[str, Any]:
        """The source database's properties from the manifest, or {} if there are none.

        If its settings are encrypted, this may raise `NoMatchingKey` or `BackupFileCorrupt`.
        """
        found = self.manifest.get("database")
        database = found if isinstance(found, dict) else {}
        if SETTINGS_KEY not in self.manifest:
            return database
        try:
            settings = self._decrypt_json(self.manifest[SETTINGS_KEY])
            return database | {name: settings[name] for name in SETTINGS}
        except ValueError, TypeError, KeyError, RecursionError:
            raise BackupFileCorrupt(
                f"{self.location}: the settings in its manifest are corrupt. Restore from another backup."
            ) from None

    def outside_objects(self) -> list[OutsideObject]:
        """Return what depends on the dumped schemas. This raises as `database` does."""
        recorded = self.manifest.get(OUTSIDE_KEY)
        if isinstance(recorded, str):
            try:
                recorded = self._decrypt_json(recorded)
            except ValueError, RecursionError:
                message = f"{self.location}: its manifest is corrupt. Restore from another backup."
                raise BackupFileCorrupt(message) from None
        return parse_outside_objects(recorded)

    def _decrypt_json(self, encoded: str) -> Any:
        return json.loads(b"".join(self._decrypt([base64.b64decode(encoded)])))


@dataclass
class VerifyingReader:
    """An iterator over an artifact's bytes that hashes them for comparison with the recorded values."""

    stored: BackupFile
    stop: StopCheck
    count: int = 0  # bytes read so far
    _hash: Any = field(default_factory=hashlib.sha256)
    _chunks: Iterator[bytes] | None = None

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        if self._chunks is None:
            self._chunks = self.stored.read(stop=self.stop)
        chunk = next(self._chunks)
        self._update(chunk)
        return chunk

    def require_intact(self) -> None:
        """Raise `BackupFileCorrupt` unless the bytes read match the recorded size and SHA-256."""
        stored, sha256 = self.stored, self._hash.hexdigest()
        if self.count != stored.size or sha256 != stored.sha256:
            raise BackupFileCorrupt(
                f"{stored.location}: checksum mismatch. Read {self.count} bytes with SHA-256 "
                f"{sha256[:12]}…, expected {stored.size} bytes with {stored.sha256[:12]}…. The file was "
                "modified or truncated; do not rely on it. Restore from another backup or copy."
                f"{stored.overwrite_advice()}"
            )

    def read_all(self, on_progress: Callable[[int], None] = lambda _: None) -> HeadDigest:
        """Read the whole stored file, verify its size and SHA-256, and return the digest of its start.

        `on_progress` is called with the number of bytes read so far. May raise `BackupFileCorrupt` or
        `StoreInterrupted`.
        """
        head = HeadDigest()
        for chunk in self:
            if self.stop():
                raise StoreInterrupted("Reading was interrupted.", transient=True)
            head.update(chunk)
            on_progress(self.count)
        self.require_intact()
        return head

    def read_file(self, path: Path) -> None:
        """Verify the backup by reading its local file at `path`. Raise `BackupFileCorrupt` on a mismatch."""
        with open(path, "rb", buffering=0) as file:
            buffer = memoryview(bytearray(1 << 20))
            while count := file.readinto(buffer):
                if self.stop():
                    return
                self._update(buffer[:count])
        self.require_intact()

    def _update(self, chunk: bytes | memoryview) -> None:
        self._hash.update(chunk)
        self.count += len(chunk)
        if self.count > self.stored.size:  # A storage could send data forever.
            self.require_intact()


def backup_files(
    backup: BackupJob, *, keys: Sequence[str] = (), retry_seconds: float | None = None
) -> list[BackupFile]:
    """Return an artifact for each good copy of a backup, in the preferred order for reading.

    `keys` are private keys to try in addition to those that pgbr stores. This queries only the metadata
    database, not the storages. Raise `JobFailed` if there is no usable copy.
    """
    keys = [*keys, *copies.private_keys_for(backup)]
    found: list[BackupFile] = []
    last_error = None
    for copy in copies.good_copies(backup):
        copy.backup = backup
        try:
            found.append(copy_backup_file(copy, keys=keys, retry_seconds=retry_seconds))
        except CannotDecrypt as error:
            last_error = error
    if last_error is not None and not found:
        raise JobFailed(f"No copy of the backup {backup.id} can be read: {last_error}") from last_error
    if not found:
        raise JobFailed(
            no_survivor_message(backup)
            or f"The backup {backup.id} of {backup.database_name!r} has no stored copy."
            + "".join(f" {error}" for error in copies.copy_errors(backup))
        )
    return found


def copy_backup_file(
    copy: BackupCopy, *, keys: Sequence[str] = (), retry_seconds: float | None = None
) -> BackupFile:
    """Return the `BackupFile` for reading the stored file of one backup copy.

    Raise `CannotDecrypt` if its storage's secret cannot be decrypted.
    """
    manifest = copy.backup.manifest_dict
    artifact = manifest.get("artifact")
    recorded_head = artifact.get("head_sha256") if isinstance(artifact, dict) else None
    return BackupFile(
        store_for(copy.storage, retry_seconds=retry_seconds).including_hidden(),
        copy.storage_key,
        copy.size or 0,
        copy.sha256 or "",
        manifest,
        copy.has_globals,
        copy,
        sealed=bool(manifest.get("sealed")),
        keys=keys,
        head_sha256=copy.backup.head_sha256 or recorded_head,
    )


def first_readable_copy[Result](
    found: Sequence[BackupFile], use: Callable[[BackupFile], Result], *, stop: StopCheck = never_stop
) -> tuple[int, Result]:
    """Call `use` on each stored copy of a dump until one succeeds, and return its index and the result.

    Raise the last copy's error, or the current error once `stop()` is true. That is `JobFailed` if the copy
    is missing or was overwritten, and otherwise `StoreError` or `PgToolsError`.
    """
    for index, stored in enumerate(found):
        try:
            _require_available(stored)
            return index, use(stored)
        except (JobFailed, StoreError, PgToolsError) as error:
            if stop():
                raise
            if index == len(found) - 1:
                # A replacement of the right size is unreadable long before its checksum is known.
                if isinstance(error, PgToolsError) and (advice := stored.overwrite_advice()):
                    raise JobFailed(f"{error}{advice}") from error
                raise
            log.warning("skipping the copy %s: %s", stored.key, error)
    raise JobFailed("There is nothing to restore from.")


def _require_available(stored: BackupFile) -> None:
    try:
        if stored.require_size().hidden:
            log.warning("%s: reading the version behind a delete marker", stored.location)
    except StoreError as error:
        if stored.copy is None:
            raise
        raise JobFailed(f"No copy of the backup {stored.copy.backup_id} can be read: {error}") from error


def read_globals(found: Sequence[BackupFile]) -> bytes:
    """Return a backup's globals (SQL for roles and tablespaces) from the first copy that has them intact.

    Raise as `first_readable_copy` does.
    """
    return first_readable_copy([stored for stored in found if stored.has_globals], BackupFile.globals_sql)[1]


def upload_backup_file(
    upload: Upload,
    *,
    keys: Sequence[str] = (),
    retry_seconds: float | None = None,
    source_database: str | None = None,
) -> BackupFile:
    """Return an upload's artifact after checking its size.

    Raise `JobFailed` if it is incomplete, and `UnknownContent` if it is a pg_dumpall file and
    `source_database` does not identify one of its databases.
    """
    if source_database is not None and upload.databases:
        require_choice(upload.databases, source_database)
    if upload.state != CopyState.GOOD:
        raise JobFailed(f"The upload {upload.name!r} is incomplete. Upload the file again.")
    if upload.storage.lost_at:
        raise JobFailed(lost_message([upload.storage]))
    try:
        store = store_for(upload.storage, retry_seconds=retry_seconds).including_hidden()
        keys = [*keys, *decrypt(upload.sealed_key, f"The key of upload {upload.name!r}").split()]
    except CannotDecrypt as error:
        raise JobFailed(str(error)) from error
    found = BackupFile(
        store,
        upload.storage_key,
        manifest={},
        keys=keys,
        source_database=source_database,
        **upload.stored_object,
    )
    found.require_size()
    return found


@contextmanager
def mark_corrupt_on_error(stored: BackupFile, control: JobControl) -> Iterator[None]:
    """Mark a backup's copy as corrupt if the block finds a checksum mismatch, and re-raise the error."""
    try:
        yield
    except BackupFileCorrupt as error:
        copy = stored.copy
        message = str(error)
        if copy is not None:
            control.retry_on_outage(lambda: copies.mark_corrupt(copy.id, message))
        raise
