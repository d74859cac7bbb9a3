"""An artifact to restore from: a copy of a backup, or an upload."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, TypeVar

from jobs import age
from jobs.age import CannotOpen
from jobs.crypto import CannotDecrypt
from jobs.models import BackupCopy, BackupJob, Upload
from jobs.models.storage import CopyState
from jobs.pgtools.archive.contents import Contents, inspect
from jobs.pgtools.archive.inputs import end
from jobs.pgtools.errors import PgToolsError
from jobs.processors import copies
from jobs.processors.base import JobFailed
from jobs.processors.globals import MOST_STORED
from jobs.processors.head import Head, beginning
from jobs.secrets import unseal
from jobs.storage.base import Stop, Stopped, Store, StoreError, never, not_beyond
from jobs.storage.keys import globals_key
from jobs.stores import store_for

Result = TypeVar("Result")

log = logging.getLogger(__name__)


class Changed(StoreError):
    """What lies there is not what was stored."""


@dataclass(frozen=True)
class Stored:
    """`manifest` is empty for an upload. `size` and `sha256` are what was recorded when it was stored.
    `keys`: the private ones that may open it if it is `sealed`; `head_sha256`: see `processors.head`."""

    store: Store
    key: str
    size: int
    sha256: str
    manifest: dict[str, Any]
    has_globals: bool = False
    copy: BackupCopy | None = None  # None: an upload
    sealed: bool = False
    keys: Sequence[str] = field(default=(), repr=False)
    head_sha256: str | None = None

    def require_size(self) -> None:
        """Raises `Changed` without reading it, `StoreError` when it cannot be looked at."""
        size = self.store.stat(self.key).size
        if size != self.size:
            raise Changed(
                f"{self.store.name}, {self.key}: {size} bytes lie there, {self.size} were stored. The "
                "object was changed or cut short; do not rely on it."
            )

    def read(self, start: int = 0, *, stop: Stop = never) -> Iterator[bytes]:
        return self.store.read(self.key, start, stop=stop)

    def opened(self, chunks: Iterable[bytes], *, stop: Stop = never) -> Iterator[bytes]:
        """What was dumped, from the bytes as they are stored. Raises `CannotOpen`, and `Changed` where they
        are damaged or those of another file."""
        return self._unsealed(self._recognised(iter(chunks), stop)) if self.sealed else iter(chunks)

    def _recognised(self, chunks: Iterator[bytes], stop: Stop) -> Iterator[bytes]:
        """All of them, and none before they are known to begin as what was stored did."""
        try:
            recorded = self.head_sha256 or Checked(self, stop).read_all().sha256  # a record too old to tell
            held, found = beginning(chunks)
            if found != recorded:
                raise Changed(
                    f"{self.store.name}, {self.key} does not begin as what was stored did: it is damaged, or "
                    "another file was put in its place. Restore another backup or copy."
                )
            yield from held
            yield from chunks
        finally:
            end(chunks)

    def _unsealed(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        if not self.keys:
            raise CannotOpen(
                f"{self._seal} pgbr has no key that opens it: a restore asks for one. A drill needs one that "
                "pgbr keeps (seal_storage --keep)."
            )
        try:
            yield from age.opened(chunks, self.keys)
        except CannotOpen as error:
            raise CannotOpen(f"{self._seal} None of the keys at hand belongs to that.") from error
        except age.Broken as error:
            raise Changed(
                f"{self.store.name}, {self.key}: {error} Restore another backup or copy."
            ) from error

    @property
    def _seal(self) -> str:
        to = self.manifest.get("sealed")
        return f"{self.key} is sealed{' to ' + ' and '.join(map(str, to)) if isinstance(to, list) else ''}."

    def contents(self, *, stop: Stop = never) -> Contents:
        """What it holds, from its beginning. Raises `StoreError`, `PgToolsError`.

        A dump that was streamed does not say how large its parts are; the manifest knows the tables.
        """
        if self.sealed:
            opened = self.opened(self.read(stop=stop), stop=stop)
            found = inspect(lambda _: opened, self.size, jumps=False, stop=stop)
        else:
            found = inspect(lambda start: self.read(start, stop=stop), self.size, stop=stop)
        if found.toc is None or found.sizes:
            return found
        known = self.database.get("table_bytes")
        weights = known if isinstance(known, dict) else {}
        sizes = {
            entry.dump_id: weights[name]
            for entry in found.toc.entries
            if entry.has_data and (name := f"{entry.schema}.{entry.name}") in weights
        }
        return replace(found, sizes=sizes)

    def globals_sql(self) -> bytes:
        """The server's roles as saved beside it. Raises `StoreError` when they are not what was stored."""
        content = self.globals_as_stored()
        return b"".join(self._unsealed([content])) if self.sealed else content

    def globals_as_stored(self) -> bytes:
        """The same, still sealed if they are."""
        content = b"".join(not_beyond(MOST_STORED, self.store.read(globals_key(self.key))))
        if hashlib.sha256(content).hexdigest() != self.manifest.get("globals_sha256"):
            raise Changed(
                f"{self.store.name}, {globals_key(self.key)}: not what was stored; the roles are not created."
            )
        return content

    @property
    def database(self) -> dict[str, Any]:
        """The source's properties from the manifest, {} where there is none."""
        found = self.manifest.get("database")
        return found if isinstance(found, dict) else {}


@dataclass
class Checked:
    """Passes the bytes on and compares them with the record once all are through."""

    stored: Stored
    stop: Stop
    count: int = 0  # bytes so far
    _hash: Any = field(default_factory=hashlib.sha256)
    _chunks: Iterator[bytes] | None = None

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        if self._chunks is None:
            self._chunks = self.stored.read(stop=self.stop)
        chunk = next(self._chunks)
        self._take(chunk)
        return chunk

    def require_whole(self) -> None:
        """Raises `Changed` unless every byte of what was stored, and no other, has passed."""
        stored, sha256 = self.stored, self._hash.hexdigest()
        if self.count != stored.size or sha256 != stored.sha256:
            raise Changed(
                f"{stored.store.name}, {stored.key} is not what was stored: {self.count} bytes with SHA-256 "
                f"{sha256[:12]}…, recorded are {stored.size} bytes with {stored.sha256[:12]}…. It was "
                "changed or cut short; do not rely on it. Restore another backup or copy."
            )

    def read_all(self, told: Callable[[int], None] = lambda _: None) -> Head:
        """How it begins, if it is whole. `told`: of the count. Raises `Changed`, `Stopped`."""
        head = Head()
        for chunk in self:
            if self.stop():
                raise Stopped("Told to stop.", transient=True)
            head.take(chunk)
            told(self.count)
        self.require_whole()
        return head

    def read_file(self, path: Path) -> None:
        """Take the bytes from a file that is the object itself. Raises `Changed`."""
        with open(path, "rb", buffering=0) as file:
            buffer = memoryview(bytearray(1 << 20))
            while count := file.readinto(buffer):
                if self.stop():
                    return
                self._take(buffer[:count])
        self.require_whole()

    def _take(self, chunk: bytes | memoryview) -> None:
        self._hash.update(chunk)
        self.count += len(chunk)
        if self.count > self.stored.size:  # a store may send without end
            self.require_whole()


def all_of(
    backup: BackupJob, *, keys: Sequence[str] = (), retry_seconds: float | None = None
) -> list[Stored]:
    """Its good copies, the one to be read in front, the others to fall back on. `keys`: private ones that may
    open it if it is sealed, beside those that pgbr keeps. Raises `JobFailed` when there is no copy. Asks the
    database only."""
    rows = copies.good(backup)
    keys = [*keys, *copies.kept_keys_of(backup)]
    found: list[Stored] = []
    trouble = None
    for copy in rows:
        copy.backup = backup
        try:
            found.append(of_copy(copy, keys=keys, retry_seconds=retry_seconds))
        except CannotDecrypt as error:
            trouble = error
    if trouble is not None and not found:
        raise JobFailed(f"No copy of the backup {backup.id} can be read: {trouble}") from trouble
    if not found:
        raise JobFailed(
            f"The backup {backup.id} of {backup.database_name!r} has no stored copy (any more)."
            + "".join(f" {error}" for error in copies.troubles(backup))
        )
    return found


def of_copy(copy: BackupCopy, *, keys: Sequence[str] = (), retry_seconds: float | None = None) -> Stored:
    """Raises `CannotDecrypt` when no key opens the secret of its storage."""
    manifest = copy.backup.described
    artifact = manifest.get("artifact")
    told = artifact.get("head_sha256") if isinstance(artifact, dict) else None
    return Stored(
        store_for(copy.storage, retry_seconds=retry_seconds),
        copy.storage_key,
        copy.size or 0,
        copy.sha256 or "",
        manifest,
        copy.has_globals,
        copy,
        sealed=bool(manifest.get("sealed")),
        keys=keys,
        head_sha256=copy.backup.head_sha256 or told,
    )


def first_that_serves(
    found: Sequence[Stored], use: Callable[[Stored], Result], *, stop: Stop = never
) -> tuple[int, Result]:
    """The result of `use(copy)` with the first of the copies that can be read, and its place among them.
    Raises the error of the last one, and any as soon as `stop()` is true: `JobFailed` when it is not there,
    `StoreError`, `PgToolsError`."""
    for place, stored in enumerate(found):
        try:
            _look_at(stored)
            return place, use(stored)
        except (JobFailed, StoreError, PgToolsError) as error:
            if stop() or place == len(found) - 1:
                raise
            log.warning("%s is passed over: %s", stored.key, error)
    raise JobFailed("There is nothing to restore from.")


def _look_at(stored: Stored) -> None:
    try:
        stored.require_size()
    except StoreError as error:
        if stored.copy is None:
            raise
        raise JobFailed(f"No copy of the backup {stored.copy.backup_id} can be read: {error}") from error


def globals_of(found: Sequence[Stored]) -> bytes:
    """The server's roles, from the first of the copies that has them as they were stored. Raises as
    `first_that_serves`."""
    return first_that_serves([stored for stored in found if stored.has_globals], Stored.globals_sql)[1]


def of_backup(backup: BackupJob, *, retry_seconds: float | None = None) -> Stored:
    """The first of its good copies that is there. Raises `JobFailed`."""
    return first_that_serves(all_of(backup, retry_seconds=retry_seconds), lambda stored: stored)[1]


def of_upload(upload: Upload, *, keys: Sequence[str] = (), retry_seconds: float | None = None) -> Stored:
    if upload.state != CopyState.GOOD:
        raise JobFailed(f"The upload {upload.name!r} is not complete: send the file again.")
    try:
        store = store_for(upload.storage, retry_seconds=retry_seconds)
        keys = [*keys, *unseal(upload.sealed_key, f"The key of upload {upload.name!r}").split()]
    except CannotDecrypt as error:
        raise JobFailed(str(error)) from error
    found = Stored(store, upload.storage_key, manifest={}, keys=keys, **upload.stored_object)
    found.require_size()
    return found
