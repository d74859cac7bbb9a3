"""The interface of every storage backend: named, write-once objects that are streamed in and out.

The storage code does not depend on Django. Object keys come from `pgbr.storage.object_names.object_key`.
Sizes are in bytes and times are in UTC.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Self

CHUNK_BYTES = 1024 * 1024  # the maximum size of a chunk from `Store.read`
PROBE_NAME = ".pgbr-probe"
PROBE_BYTES = b"pgbr tests whether it can store, read, list and delete here.\n"

FOREVER = datetime(9999, 1, 1, tzinfo=UTC)  # stands for a legal hold, which has no end date

StopCheck = Callable[[], bool]  # may be polled from any thread; True interrupts every wait
TokenCallback = Callable[[str], None]


def never_stop() -> bool:
    """Return False. This is the default `stop` callback."""
    return False


def ignore_token(token: str) -> None:
    """Discard an upload token, for writers whose unfinished objects are not tracked."""


class StoreError(Exception):
    """A storage failure. The message names the problem, the object and the fix, but never a secret.

    `transient` is true if the storage is unreachable or busy, so the same call may succeed later. It is false
    if the storage rejected the call.
    """

    def __init__(self, message: str, *, transient: bool = False) -> None:
        super().__init__(message)
        self.transient = transient


class ObjectMissing(StoreError):
    """The storage has no object with the requested key."""


class ObjectHidden(ObjectMissing):
    """A delete marker hides the key. A versioned bucket may still hold the object behind it."""


class AlreadyExists(StoreError):
    """The storage already has an object with this key, and objects are never overwritten."""


class ObjectLocked(AlreadyExists):
    """The storage keeps no versions, and a lock forbids replacing or deleting the object."""


class InvalidRange(StoreError):
    """The requested range starts at or beyond the end of the object."""


class CorruptTransfer(StoreError):
    """Data was corrupted in transit. This is retried a few times, not for the whole retry period."""


class StoreInterrupted(StoreError):
    """The `stop` callback interrupted a wait for the storage."""


def is_caused_by_store(error: BaseException | None) -> bool:
    """Return whether an exception is, or was caused by, a `StoreError`.

    If so, a write that was abandoned without a response may still reach the storage.
    """
    while error is not None and not isinstance(error, StoreError):
        error = error.__cause__ or error.__context__
    return error is not None


@dataclass(frozen=True, slots=True)
class ObjectInfo:
    key: str
    size: int
    modified: datetime  # timezone-aware, in UTC
    hidden: bool = False  # behind a delete marker; see `Store.including_hidden`


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The result of a storage test. Each field is None if the operation works, or else its error."""

    put: str | None = None
    get: str | None = None
    list: str | None = None
    delete: str | None = None

    @property
    def usable(self) -> bool:
        """Whether the storage can serve backups and restores, which need only put and get.

        Credentials may deliberately lack list and delete.
        """
        return self.put is None and self.get is None


def limit_chunks(size: int, chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield chunks up to and including the first that takes the total over `size` bytes.

    This protects against a storage that sends data forever.
    """
    for chunk in chunks:
        yield chunk
        if (size := size - len(chunk)) < 0:
            return


class Writer(ABC):
    """A writer that streams one object into a storage, where it is invisible until committed.

    As a context manager, it aborts on exit unless `commit` was called. `token` identifies the unfinished
    write, so that `Store.discard` can remove it if this process dies.
    """

    token: str = ""
    size: int = 0  # bytes accepted so far
    verified: bool = False  # true after `commit` if the storage's digest matches all the bytes sent
    # If `commit` failed after the object became visible, `abort` calls this and keeps the object if something
    # already depends on it.
    relied_on: Callable[[], bool] = staticmethod(never_stop)
    _finished = False  # committed or aborted
    _clean = True  # false if data may remain after an abort

    @abstractmethod
    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append `data` to the object, blocking while the storage catches up.

        The caller may then reuse the buffer.
        """

    @abstractmethod
    def commit(self) -> None:
        """Make the object durable and visible. Raise `AlreadyExists` if another writer came first."""

    def abort(self) -> bool:
        """Remove what this writer wrote and nothing else.

        Return False if data may remain, which `Store.discard` must then remove later.
        """
        if not self._finished:
            self._finished = True
            self._abort()
        return self._clean

    @abstractmethod
    def _abort(self) -> None:
        """Do the work of `abort`, once. Set `_clean` to False if data may remain."""

    def _require_open(self) -> None:
        if self._finished:  # A file descriptor's number may have been reused for another file.
            raise ValueError("this object is committed or aborted")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.abort()  # This does nothing after a commit.


class Store(ABC):
    """A storage backend. Its methods report storage failures only as `StoreError` or a subclass."""

    name: str
    supports_links = False  # Whether `link` can succeed.
    keeps_deleted = False  # Becomes true when a `delete` has only added a delete marker.
    uses_if_none_match = False  # Whether only that header keeps a write from replacing an object.
    overwrites = False  # Becomes true when `probe` finds that the storage ignores the header.
    extends_locks = False  # Whether `probe` also extends the lock of its object.
    extension_error: str | None = None  # Why `probe` could not do that.

    @abstractmethod
    def writer(
        self,
        key: str,
        *,
        size_hint: int | None = None,
        on_token: TokenCallback = ignore_token,
        stop: StopCheck = never_stop,
    ) -> Writer:
        """Start writing an object of unknown size. `size_hint` is the expected maximum in bytes."""

    @abstractmethod
    def put_bytes(
        self, key: str, data: bytes, *, overwrite: bool = False, stop: StopCheck = never_stop
    ) -> None:
        """Store a small object in one call. Raise `AlreadyExists` if it exists, unless `overwrite`."""

    @abstractmethod
    def read(
        self, key: str, start: int = 0, end: int | None = None, *, stop: StopCheck = never_stop
    ) -> Iterator[bytes]:
        """Yield an object's bytes from `start` up to but excluding `end`.

        Each chunk is at most `CHUNK_BYTES` long. Raise `ObjectMissing` if the key does not exist.
        """

    def link(self, key: str, path: Path) -> bool:  # noqa: ARG002
        """Hard-link the object to `path` if it is a file on the same disk; return whether that worked.

        The link avoids a copy and survives deletion of the object. Never write to it.
        """
        return False

    @abstractmethod
    def stat(self, key: str) -> ObjectInfo:
        """Return the object's size and modification time. Raise `ObjectMissing` if it does not exist."""

    def locked_until(self, key: str) -> datetime | None:  # noqa: ARG002
        """Return when the object's deletion lock expires, or `FOREVER` for a legal hold.

        Return None if there is no lock, the lock has expired, or the object does not exist.
        """
        return None

    @abstractmethod
    def delete(self, key: str) -> None:
        """Delete the object, or only hide it if the storage keeps versions. A missing one is not an error."""

    def including_hidden(self) -> Store:
        """Return a view whose `read`, `stat` and `locked_until` also find objects behind delete markers.

        Use it to read what pgbr has recorded, but not to ask whether a key is free.
        """
        return self

    def list_hidden(self, prefix: str = "") -> Iterator[ObjectInfo]:  # noqa: ARG002
        """Yield the objects under `prefix` that `list` omits because a delete marker hides them."""
        return iter(())

    def keeps_versions(self, prefix: str = "") -> bool:  # noqa: ARG002
        """Return whether objects under `prefix` have versions, which survive an overwrite or a deletion."""
        return False

    def list_versions(self, prefix: str = "") -> Iterator[ObjectInfo]:
        """Yield every stored version of the objects under `prefix`, also behind delete markers."""
        return self.list(prefix)

    def overwritten_at(self, key: str) -> datetime | None:  # noqa: ARG002
        """Return when the object was first overwritten, if the storage still has the earlier version."""
        return None

    @abstractmethod
    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        """Yield the committed objects whose key starts with `prefix`, in the backend's own order."""

    @abstractmethod
    def discard(self, key: str, token: str) -> None:
        """Remove the data of the unfinished write `token` of `key`, and nothing else."""

    @abstractmethod
    def discard_all(self, key: str) -> None:
        """Remove the data of every unfinished write of `key` that the backend can find.

        Use this only for a key that belongs to a single run, whose process may have been killed before it
        could record a token.
        """

    @abstractmethod
    def discard_stale(self, folder: str, before: datetime) -> None:
        """Remove the data of the unfinished writes in `folder` that are older than `before`.

        `folder` ends in a slash. Use this only where all writes are short and no row records their keys.
        """

    @abstractmethod
    def prepare(self) -> None:
        """Create the directory or bucket if it is missing and that is permitted. Otherwise fail early."""

    def require_mounted(self) -> None:  # noqa: B027
        """Raise `StoreError` if the store is a directory that is missing or empty, like an unmounted disk.

        Call it only if the store should contain files.
        """

    def probe(self, prefix: str = "") -> ProbeResult:
        """Test put, get, list and delete under `prefix`, and report each result separately.

        `prefix` is a directory without a trailing slash. The test always uses the same key, so a storage
        without delete permission accumulates only one small object.
        """
        key = f"{prefix}/{PROBE_NAME}" if prefix else PROBE_NAME
        put = _capture_error(lambda: self.put_bytes(key, PROBE_BYTES, overwrite=True))
        if put is None and self.uses_if_none_match:
            # One accepted write proves nothing, because a simultaneous test may have deleted the object.
            writes = (_capture_error(lambda: self.put_bytes(key, PROBE_BYTES)) for _ in range(2))
            self.overwrites = not any(writes)
        if put is None and self.extends_locks:
            self.extension_error = _capture_error(lambda: self._probe_extension(key))
        return ProbeResult(
            put=put,
            get=_capture_error(lambda: self._probe_get(key, expected=put is None)),
            list=_capture_error(lambda: self._probe_list(key, expected=put is None)),
            delete=_capture_error(lambda: self.delete(key)),
        )

    def probe_notes(self) -> dict[str, bool | str | None]:
        """Return the other findings of `probe`, which are saved with its result."""
        notes: dict[str, bool | str | None] = {}
        if self.keeps_deleted:
            notes["keeps_deleted"] = True
        if self.overwrites:
            notes["overwrites"] = True
        if self.extends_locks:
            notes["extend"] = self.extension_error
        return notes

    def _probe_extension(self, key: str) -> None:  # noqa: B027
        """Extend the object's lock, if the backend has locks."""

    def _probe_get(self, key: str, *, expected: bool) -> None:
        try:
            found = b"".join(self.read(key, 0, len(PROBE_BYTES) + 1))
        except ObjectMissing:
            if expected:
                raise
            return
        if expected and found != PROBE_BYTES:
            raise StoreError(f"{self.name}: {key} was read back with different content than was written.")

    def _probe_list(self, key: str, *, expected: bool) -> None:
        listed = any(info.key == key for info in islice(self.list(key), 100))
        if expected and not listed:
            raise StoreError(f"{self.name}: {key} was written but does not appear in the listing.")


def _capture_error(step: Callable[[], None]) -> str | None:
    try:
        step()
    except StoreError as error:
        return str(error)
    return None
