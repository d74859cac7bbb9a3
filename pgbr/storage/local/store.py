"""The local directory backend. Files appear only once complete and synced, and are write-once."""

from __future__ import annotations

import os
import stat as modes
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from pgbr.storage.base import (
    CHUNK_BYTES,
    ObjectInfo,
    ObjectMissing,
    StopCheck,
    Store,
    StoreError,
    StoreInterrupted,
    TokenCallback,
    Writer,
    ignore_token,
    never_stop,
)
from pgbr.storage.local.folder import (
    DIRECTORY_FLAGS,
    MARKER_FILE,
    Folder,
    is_part,
    key_basename,
    sync_directory,
)
from pgbr.storage.local.marker import READ_FLAGS, read_marker
from pgbr.storage.local.writer import LocalWriter, is_part_of, part_stem

UNRECOGNIZED = "unrecognized"  # The ID to expect of a storage whose own directory has not been found yet.


@dataclass(frozen=True)
class Identity:
    """How a store recognizes its directory.

    Without the ID `marker`, a directory is not changed. If pgbr `has_files` on record, it is not listed
    either, and no file is reported as missing from it. A blank `marker` matches every directory. `prepare`
    then calls `mark`, which marks the directory and returns the ID to expect from then on.
    """

    marker: str = ""
    has_files: bool = True
    mark: Callable[[], str] | None = None


class LocalStore(Store):
    supports_links = True

    def __init__(
        self,
        folder: Path | str,
        *,
        name: str = "",
        holds_backups: bool = False,
        remote_host: str = "",
        identity: Identity | None = None,
    ) -> None:
        """Set up a store in `folder`.

        `holds_backups` means that pgbr has records of backups there, so an empty directory is an error.
        `remote_host` is the name of the host that has the directory, if that is not this one; every operation
        then raises `StoreError`.
        """
        self.name = name or str(folder)
        self._holds_backups = holds_backups
        self._identity = identity or Identity()
        self._recognized: os.stat_result | None = None
        self._folder = Folder(Path(folder).absolute(), f"Storage {self.name}", remote_host)

    def writer(
        self,
        key: str,
        *,
        size_hint: int | None = None,  # noqa: ARG002
        on_token: TokenCallback = ignore_token,
        stop: StopCheck = never_stop,  # noqa: ARG002
    ) -> Writer:
        """Start writing a file. `size_hint` and `stop` are ignored."""
        self.require_own()
        return LocalWriter(self._folder, key, on_token=on_token)

    def put_bytes(
        self,
        key: str,
        data: bytes,
        *,
        overwrite: bool = False,
        stop: StopCheck = never_stop,  # noqa: ARG002
    ) -> None:
        self.require_own()
        with LocalWriter(self._folder, key, on_token=ignore_token, overwrite=overwrite) as writer:
            writer.write(data)
            writer.commit()

    def read(
        self, key: str, start: int = 0, end: int | None = None, *, stop: StopCheck = never_stop
    ) -> Iterator[bytes]:
        with self._parent_to_read(key) as parent, self._folder.errors(key, "read the file"):
            descriptor = os.open(key_basename(key), READ_FLAGS, dir_fd=parent)
        with os.fdopen(descriptor, "rb", buffering=0) as file, self._folder.errors(key, "read the file"):
            size = self._require_regular_file(key, os.fstat(descriptor)).st_size
            at, end = start, size if end is None else min(end, size)
            while at < end:
                if stop():
                    raise StoreInterrupted(
                        f"{self._folder.name}, {key}: stopped while it was being read.", transient=True
                    )
                chunk = os.pread(file.fileno(), min(CHUNK_BYTES, end - at), at)
                if not chunk:
                    raise StoreError(
                        f"{self._folder.name}, {key}: the file was truncated while it was being read."
                    )
                at += len(chunk)
                yield chunk

    def link(self, key: str, path: Path) -> bool:
        with self._parent_to_read(key) as parent:
            try:
                os.link(key_basename(key), path, src_dir_fd=parent, follow_symlinks=False)
            except OSError:
                return False
        if not modes.S_ISREG(path.lstat().st_mode):
            path.unlink()
            return False
        return True

    def stat(self, key: str) -> ObjectInfo:
        with self._parent_to_read(key) as parent, self._folder.errors(key, "read the file's metadata"):
            found = os.stat(key_basename(key), dir_fd=parent, follow_symlinks=False)
            return _info(key, self._require_regular_file(key, found))

    def delete(self, key: str) -> None:
        self.require_own()
        try:
            with self._folder.parent_fd(key) as parent, self._folder.errors(key, "delete the file"):
                os.unlink(key_basename(key), dir_fd=parent)
                sync_directory(parent)
        except ObjectMissing:
            return
        self._folder.prune(key)

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        with self._folder.root_fd() as root:
            if self._identity.has_files:
                self.require_own()
            yield from self._list(root, "", prefix)

    def discard(self, key: str, token: str) -> None:
        if not token:
            return
        if not is_part(token) or not token.startswith(part_stem(key)) or "/" in token:
            raise StoreError(f"{self._folder.name}: {token!r} is not a partial file of {key}.")
        self.require_own()
        with suppress(ObjectMissing):
            with self._folder.parent_fd(key) as parent, self._folder.errors(key, "delete its partial files"):
                os.unlink(token, dir_fd=parent)
            self._folder.prune(key)

    def discard_all(self, key: str) -> None:
        self.require_own()
        with suppress(ObjectMissing):
            with self._folder.parent_fd(key) as parent, self._folder.errors(key, "delete its partial files"):
                for name in os.listdir(parent):
                    if is_part_of(name, key):
                        with suppress(FileNotFoundError):
                            os.unlink(name, dir_fd=parent)
            self._folder.prune(key)

    def discard_stale(self, folder: str, before: datetime) -> None:
        self.require_own()
        with (
            suppress(ObjectMissing),
            self._folder.parent_fd(f"{folder}any") as parent,
            self._folder.errors(folder, "delete its partial files"),
        ):
            for name in filter(is_part, os.listdir(parent)):
                with suppress(FileNotFoundError):
                    if os.stat(name, dir_fd=parent, follow_symlinks=False).st_mtime < before.timestamp():
                        os.unlink(name, dir_fd=parent)

    def prepare(self) -> None:
        self._folder.require_local()
        if self._holds_backups or self._identity.marker:
            self.require_mounted()
        with self._folder.errors("", "create the directory"):
            self._folder.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        with self._folder.root_fd():
            self._folder.require_writable()
        if self._identity.mark:
            self._identity = Identity(self._identity.mark())
            self.require_own()

    def require_mounted(self) -> None:
        self._folder.require_local()
        if self._identity.marker and os.path.lexists(self._folder.root):
            self.require_own()
        elif not self._folder.contents():
            raise self._folder.wrong_directory("is empty")

    def require_own(self) -> None:
        """Raise `WrongDirectory` unless the marker matches. It is read once per directory."""
        if not self._identity.marker:
            return
        with self._folder.root_fd() as root, self._folder.errors("", "open the directory"):
            status = os.fstat(root)
        if self._recognized and os.path.samestat(status, self._recognized):
            return
        if (found := read_marker(self._folder)) != self._identity.marker:
            cause = f"has {'a different' if found else 'no valid'} marker file ({MARKER_FILE})"
            if self._identity.marker == UNRECOGNIZED:
                cause = "lacks the storage's newest file"
            raise self._folder.wrong_directory(cause)
        self._recognized = status

    @contextmanager
    def _parent_to_read(self, key: str) -> Iterator[int]:
        """Yield the key's parent directory. Any directory may be read, but only the own one lacks files."""
        try:
            with self._folder.parent_fd(key) as parent:
                yield parent
        except ObjectMissing:
            if self._identity.has_files:
                self._recognized = None  # A new directory can reuse the inode number.
                self.require_own()
            raise

    def _list(self, folder: int, path: str, prefix: str) -> Iterator[ObjectInfo]:
        with self._folder.errors(path, "list files"), os.scandir(folder) as entries:
            found = sorted(e.name + "/" if e.is_dir(follow_symlinks=False) else e.name for e in entries)
        for name in found:
            key = path + name
            if name.endswith("/"):
                if key.startswith(prefix) or prefix.startswith(key):
                    yield from self._list_below(folder, key, prefix)
            elif key.startswith(prefix) and not is_part(name) and name != MARKER_FILE:
                with suppress(FileNotFoundError):
                    status = os.stat(name, dir_fd=folder, follow_symlinks=False)
                    if modes.S_ISREG(status.st_mode):
                        yield _info(key, status)

    def _list_below(self, folder: int, path: str, prefix: str) -> Iterator[ObjectInfo]:
        try:
            with self._folder.errors(path, "list files"):
                below = os.open(key_basename(path[:-1]), DIRECTORY_FLAGS, dir_fd=folder)
        except ObjectMissing:
            return
        try:
            yield from self._list(below, path, prefix)
        finally:
            os.close(below)

    def _require_regular_file(self, key: str, found: os.stat_result) -> os.stat_result:
        if not modes.S_ISREG(found.st_mode):
            raise ObjectMissing(f"{self._folder.name}, {key}: not a regular file.")
        return found


def _info(key: str, found: os.stat_result) -> ObjectInfo:
    return ObjectInfo(key, found.st_size, datetime.fromtimestamp(found.st_mtime, UTC))
