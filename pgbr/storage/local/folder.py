"""Access to a storage directory that no key, ".." or symbolic link can escape from.

Each path component is opened relative to its parent (openat) without following links, so replacing a
component concurrently cannot redirect the access.
"""

from __future__ import annotations

import errno
import os
import shlex
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pgbr.storage.base import AlreadyExists, ObjectMissing, StoreError

PART_SUFFIX = ".part"  # An unfinished object is written to `.<name>.<random>.part` in its final directory.
SFTP_PART_SUFFIX = ".pgbr-tmp"  # Nextcloud and ownCloud forbid ".part", and may be behind an SFTP gateway.
MARKER_FILE = ".pgbr-id"
ACCEPT_FILE = ".pgbr"  # Users create it to accept a new directory.
DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_DISK_FULL_MESSAGES = {errno.ENOSPC: "The disk is full", errno.EDQUOT: "The disk quota is exceeded"}


class WrongDirectory(StoreError):
    """The directory at a storage's path is not the storage's own, so it says nothing about its files."""


def is_part(name: str) -> bool:
    return name.startswith(".") and name.endswith((PART_SUFFIX, SFTP_PART_SUFFIX))


def key_basename(key: str) -> str:
    return key.rsplit("/", 1)[-1]


def sync_directory(descriptor: int) -> None:
    """Flush a directory's entries to disk. Some network and FUSE file systems do not support this."""
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.EBADF):
            raise


class Folder:
    """A storage's root directory, with safe path traversal and conversion of OS errors."""

    def __init__(self, root: Path, name: str, remote_host: str = "") -> None:
        self.root = root
        self.name = name
        self._remote_host = remote_host

    def split(self, key: str) -> list[str]:
        """Return the key's path components.

        Raise `StoreError` if one is empty, "." or "..", or contains NUL, or if the key names a part file.
        """
        steps = key.split("/")
        if any(step in ("", ".", "..") or "\0" in step for step in steps) or is_part(steps[-1]):
            raise StoreError(f"{self.name}: {key!r} is not a valid file path in a local storage.")
        return steps

    @contextmanager
    def root_fd(self) -> Iterator[int]:
        self.require_local()
        with self.errors("", "open the directory"):
            try:
                descriptor = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            except FileNotFoundError as error:
                raise StoreError(
                    f"{self.name}: the directory {self.root} does not exist. Create it, or mount its disk."
                ) from error
        try:
            yield descriptor
        finally:
            os.close(descriptor)

    @contextmanager
    def parent_fd(self, key: str, *, create: bool = False) -> Iterator[int]:
        """Yield a descriptor of the key's parent directory. Raise `ObjectMissing` if it is missing."""
        with self.root_fd() as root:
            current = os.dup(root)
            try:
                for step in self.split(key)[:-1]:
                    with self.errors(key, "open the parent directory"):
                        below = self._open_subdirectory(current, step, create=create)
                    os.close(current)
                    current = below
                yield current
            finally:
                os.close(current)

    def _open_subdirectory(self, parent: int, step: str, *, create: bool) -> int:
        for _ in range(20):  # Another worker's `prune` may remove the directory right after it is created.
            try:
                return os.open(step, DIRECTORY_FLAGS, dir_fd=parent)
            except FileNotFoundError:
                if not create:
                    raise
            try:
                os.mkdir(step, 0o700, dir_fd=parent)
            except FileExistsError:
                continue
            sync_directory(parent)
        raise FileNotFoundError(errno.ENOENT, "the directory keeps being removed", step)

    def prune(self, key: str) -> None:
        """Remove the key's parent directories that are now empty, except the root."""
        steps = self.split(key)[:-1]
        for depth in range(len(steps), 0, -1):
            try:
                with self.parent_fd("/".join(steps[:depth])) as parent:
                    os.rmdir(steps[depth - 1], dir_fd=parent)
            except OSError, StoreError:
                return

    def require_local(self) -> None:
        """Raise `StoreError` if the storage directory is on another host, even if the path exists here."""
        if self._remote_host:
            raise StoreError(
                f"{self.name}: the directory is on the host {self._remote_host} and is not accessible from "
                f"{socket.gethostname()}. Only workers on that host can read it. Use an S3 storage to share "
                "backups between hosts."
            )

    def contents(self) -> set[str]:
        """Return the names in the directory that make it non-empty, or none if it cannot be listed."""
        try:
            return set(os.listdir(self.root)) - {"lost+found", MARKER_FILE}
        except OSError:
            return set()

    def wrong_directory(self, cause: str) -> WrongDirectory:
        """Return the error for a directory that is not the storage's. `cause` completes "it ..."."""
        here, accept = f"{self.root} on the host {socket.gethostname()}", self.root / ACCEPT_FILE
        if not self.contents():
            state = "is empty" if self.root.exists() else "does not exist"
            return WrongDirectory(
                f"{self.name}: {here} should contain backups, but it {state}. Mount its disk. If the "
                f"backups are lost and you want to reuse the directory, create the empty file {accept}"
            )
        return WrongDirectory(
            f"{self.name}: {here} is not this storage's directory: it {cause}. Mount the same disk at this "
            "path on every host. If this directory replaces the old one, accept it with "
            f"`touch {shlex.quote(str(accept))}`"
        )

    def require_writable(self) -> None:
        """Raise `StoreError` if this process cannot write to the directory."""
        if os.access(self.root, os.W_OK | os.X_OK):
            return
        with suppress(OSError):
            if os.statvfs(self.root).f_flag & os.ST_RDONLY:
                raise StoreError(
                    f"{self.name}: the disk of {self.root} is mounted read-only. Check `dmesg` for disk "
                    "errors and remount it read-write, or choose a different directory."
                )
        raise StoreError(
            f"{self.name}: the system user that runs pgbr cannot write to {self.root}. Make that user its "
            "owner, or choose a different directory."
        )

    @contextmanager
    def errors(self, key: str, doing: str) -> Iterator[None]:
        """Convert an `OSError` inside the block to a `StoreError` that names the operation `doing`."""
        try:
            yield
        except OSError as error:
            raise self._translate(error, key, doing) from error

    def _translate(self, error: OSError, key: str, doing: str) -> StoreError:
        where = self.name if str(self.root) in self.name else f"{self.name}, directory {self.root}"
        where += f", {key}" if key else ""
        message = f"{where}: cannot {doing}: {error.strerror}."
        if isinstance(error, FileNotFoundError):
            return ObjectMissing(message)
        if isinstance(error, FileExistsError):
            return AlreadyExists(f"{where} already exists. pgbr never overwrites a file.")
        if error.errno in _DISK_FULL_MESSAGES:
            return StoreError(
                f"{where}: cannot {doing}. {_DISK_FULL_MESSAGES[error.errno]} "
                f"({self._describe_free_space()}). "
                "Free space, delete old backups, or choose another storage."
            )
        if error.errno == errno.EFBIG:
            return StoreError(
                f"{message} The file exceeds the size limit of the file system or the process (ulimit -f)."
            )
        if error.errno == errno.EROFS:
            return StoreError(
                f"{message} The disk is mounted read-only. Check it for errors and remount it read-write."
            )
        if error.errno in (errno.EACCES, errno.EPERM):
            return StoreError(f"{message} Make the directory writable by the system user that runs pgbr.")
        if error.errno == errno.ENOTDIR and not key:
            return StoreError(f"{message} Part of the path is a file. Choose a different directory.")
        if error.errno in (errno.ELOOP, errno.ENOTDIR):
            return StoreError(
                f"{message} Symbolic links inside a storage directory are not followed. Make the storage "
                "directory itself the link."
            )
        return StoreError(f"{message} Check the disk.", transient=error.errno in (errno.EIO, errno.ESTALE))

    def _describe_free_space(self) -> str:
        try:
            found = os.statvfs(self.root)
        except OSError:
            return "free space unknown"
        return f"{found.f_bavail * found.f_frsize / 1e6:,.0f} MB are free"
