"""Writing one object to a local directory."""

from __future__ import annotations

import errno
import os
import secrets
from contextlib import ExitStack, suppress

from pgbr.storage.base import ObjectMissing, StoreError, TokenCallback, Writer
from pgbr.storage.local.folder import PART_SUFFIX, Folder, is_part, key_basename, sync_directory

# How much of the object's name goes into the part file's name, which must stay under 255 bytes.
_MAX_STEM_LENGTH = 200
_MAX_CREATE_ATTEMPTS = 20
# Start writeback after this many bytes. Otherwise the disk idles until the final fsync, which then has to
# wait for it.
WRITEBACK_BYTES = 8 * 2**20
_NO_HARD_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK)
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


def part_stem(key: str) -> str:
    return f".{key_basename(key)[:_MAX_STEM_LENGTH]}."


def is_part_of(name: str, key: str) -> bool:
    """Return whether `name` is a part file of `key`, and not of a longer key such as its manifest's."""
    stem = part_stem(key)
    random_part = name.removeprefix(stem).rpartition(".")[0]
    return is_part(name) and name.startswith(stem) and "." not in random_part


class LocalWriter(Writer):
    """A writer that fills a temporary part file, which `commit` syncs and links to the final name."""

    def __init__(
        self, folder: Folder, key: str, *, on_token: TokenCallback, overwrite: bool = False, mode: int = 0
    ) -> None:
        """Create the part file. Only its owner can read it, unless `mode` gives other permissions."""
        self._folder = folder
        self._key = key
        self._name = key_basename(key)
        self._overwrite = overwrite
        self._descriptors = ExitStack()
        self._visible = False
        self._flushed = 0  # bytes for which writeback has been started
        self.token = part_stem(key) + secrets.token_hex(8) + PART_SUFFIX
        on_token(self.token)  # Report the token before creating a file that a kill could leave behind.
        self._parent, self._file = self._create()
        if mode:
            with suppress(OSError):  # Some file systems have no permissions.
                os.fchmod(self._file, mode)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._require_open()
        rest = memoryview(data).cast("B")
        with self._folder.errors(self._key, "write"):
            while len(rest):
                written = os.write(self._file, rest)
                self.size += written
                rest = rest[written:]
            if self.size - self._flushed >= WRITEBACK_BYTES:
                self._begin_writeback()

    def commit(self) -> None:
        self._require_open()
        with self._folder.errors(self._key, "finalize the file"):
            os.fsync(self._file)
            self._verify(os.fstat(self._file).st_size)
            self._publish()
            sync_directory(self._parent)
        self._finished = True
        self._descriptors.close()

    def _abort(self) -> None:
        names = [self.token, self._name] if self._visible and not self.relied_on() else [self.token]
        for name in names:
            self._clean = self._remove(name) and self._clean
        self._descriptors.close()
        self._folder.prune(self._key)

    def _begin_writeback(self) -> None:
        """Ask the kernel to start writing new data to disk, without waiting.

        On Linux, POSIX_FADV_DONTNEED starts writeback, and the pages stay cached because they are being
        written. It is only a hint, which not every system or file system honors.
        """
        if hasattr(os, "posix_fadvise"):
            with suppress(OSError):
                os.posix_fadvise(self._file, self._flushed, self.size - self._flushed, os.POSIX_FADV_DONTNEED)
        self._flushed = self.size

    def _verify(self, found: int) -> None:
        if found != self.size:
            raise StoreError(
                f"{self._folder.name}, {self._key}: the file has {found} bytes, but {self.size} were "
                "written. Check the disk, and that no other program modifies the directory."
            )

    def _create(self) -> tuple[int, int]:
        # Another worker's `prune` may remove the directory while it is still empty.
        attempts = 0
        while True:
            attempts += 1
            with ExitStack() as stack:
                parent = stack.enter_context(self._folder.parent_fd(self._key, create=True))
                try:
                    with self._folder.errors(self._key, "create the file"):
                        file = os.open(self.token, _CREATE_FLAGS, 0o600, dir_fd=parent)
                except ObjectMissing:
                    if attempts < _MAX_CREATE_ATTEMPTS:
                        continue
                    raise
                stack.callback(os.close, file)
                self._descriptors = stack.pop_all()
                return parent, file

    def _publish(self) -> None:
        if self._overwrite:
            os.replace(self.token, self._name, src_dir_fd=self._parent, dst_dir_fd=self._parent)
            return
        try:
            os.link(self.token, self._name, src_dir_fd=self._parent, dst_dir_fd=self._parent)
        except OSError as error:
            if error.errno not in _NO_HARD_LINKS:
                raise
            self._reserve_and_rename()
        else:
            self._visible = True
            os.unlink(self.token, dir_fd=self._parent)

    def _reserve_and_rename(self) -> None:
        """Give the finished file its final name on a file system without hard links.

        The name is reserved with an empty file, which is then replaced. exFAT, SMB and some FUSE systems need
        this.
        """
        os.close(os.open(self._name, _CREATE_FLAGS, 0o600, dir_fd=self._parent))
        self._visible = True
        os.replace(self.token, self._name, src_dir_fd=self._parent, dst_dir_fd=self._parent)

    def _remove(self, name: str) -> bool:
        try:
            os.unlink(name, dir_fd=self._parent)
        except FileNotFoundError:
            return True
        except OSError:
            return False
        return True
