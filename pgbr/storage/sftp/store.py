"""The SFTP backend. Files appear only once complete and synced, and are write-once."""

from __future__ import annotations

import posixpath
import stat as modes
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial

from pgbr.storage.base import (
    CHUNK_BYTES,
    ObjectInfo,
    StopCheck,
    Store,
    StoreError,
    StoreInterrupted,
    TokenCallback,
    Writer,
    ignore_token,
    never_stop,
)
from pgbr.storage.local.folder import ACCEPT_FILE, is_part
from pgbr.storage.local.writer import is_part_of, part_stem
from pgbr.storage.retry import Retrier
from pgbr.storage.sftp.directory import Directory, make_directories
from pgbr.storage.sftp.resume import spare_name
from pgbr.storage.sftp.session import MAX_BLOCK_BYTES, Attributes, Session
from pgbr.storage.sftp.transport import Account
from pgbr.storage.sftp.writer import SftpWriter

MAX_DEPTH = 64
LOST_AND_FOUND = "lost+found"


class SftpStore(Store):
    """A store in a directory on an SFTP server. Any thread can use it.

    `address` is USER@HOST[:PORT], `secret` a private key or a password, and `host_key` the fingerprint that
    the server's key must have. `folder` is absolute, or relative to where the account starts.
    `retry_seconds` is how long an operation keeps retrying during each outage; a small value also shortens
    the timeout for a single answer. `holds_backups` means that pgbr has records of backups there, so an empty
    directory is an error.
    """

    def __init__(
        self,
        *,
        address: str,
        secret: str,
        host_key: str,
        folder: str = "",
        retry_seconds: float = 900,
        name: str = "",
        holds_backups: bool = False,
    ) -> None:
        self.name = name or address
        self._holds_backups = holds_backups
        account = Account(address, secret, host_key)
        self._directory = Directory(f"Storage {self.name}", account, folder, retry_seconds)

    def writer(
        self,
        key: str,
        *,
        size_hint: int | None = None,  # noqa: ARG002
        on_token: TokenCallback = ignore_token,
        stop: StopCheck = never_stop,
    ) -> Writer:
        return SftpWriter(self._directory, key, on_token=on_token, stop=stop)

    def put_bytes(
        self, key: str, data: bytes, *, overwrite: bool = False, stop: StopCheck = never_stop
    ) -> None:
        with SftpWriter(self._directory, key, stop=stop, overwrite=overwrite) as writer:
            writer.write(data)
            writer.commit()

    def read(
        self, key: str, start: int = 0, end: int | None = None, *, stop: StopCheck = never_stop
    ) -> Iterator[bytes]:
        """Yield the file's bytes, resuming after a broken connection if the file is unchanged."""
        directory, path = self._directory, self._directory.path(key)
        retrier, failures, found = Retrier(directory.retry_seconds, stop), 0, None
        while True:
            try:
                with directory.session("read the file", key, stop) as session:
                    found = directory.require_file(session, key, same_as=found)
                    last = found.size if end is None else min(end, found.size)
                    chunks = _join(session.read(path, start, last))
                    chunk = next(chunks, b"")
                    while start + len(chunk) < last:
                        start, failures = start + len(chunk), 0
                        retrier.record_success()
                        yield chunk
                        chunk = next(chunks)
                    next(chunks, None)  # This closes the file.
                break
            except StoreError as error:
                if not error.transient or isinstance(error, StoreInterrupted):
                    raise
                retrier.wait(error, failures)
                failures += 1
        if chunk:  # The session is free by now, even if the caller never asks for more.
            yield chunk

    def stat(self, key: str) -> ObjectInfo:
        find = partial(self._directory.require_file, key=key)
        return _info(key, self._directory.run("read the file's metadata", key, find))

    def delete(self, key: str) -> None:
        self._remove("delete the file", key, self._directory.path(key))

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        """Yield the files in key order. Links and hidden directories, such as snapshots, are skipped."""
        folder = prefix[: prefix.rfind("/") + 1]
        return self._list(folder, prefix)

    def discard(self, key: str, token: str) -> None:
        if not token:
            return
        if not is_part(token) or not token.startswith(part_stem(key)) or "/" in token:
            raise StoreError(f"{self._directory.name}: {token!r} is not a partial file of {key}.")
        for name in (token, spare_name(token)):
            self._remove("delete its partial files", key, self._directory.beside(key, name))

    def discard_all(self, key: str) -> None:
        self._remove_parts(key, lambda name, _: is_part_of(name, key))

    def discard_stale(self, folder: str, before: datetime) -> None:
        self._remove_parts(f"{folder}any", lambda _, found: found.modified < before.timestamp())

    def prepare(self) -> None:
        directory = self._directory

        def prepare(session: Session) -> None:
            if self._holds_backups:
                self._require_mounted(session)
            make_directories(session, directory.root)
            directory.require_root(session)

        directory.run(f"open or create the directory {directory.root or '~'}", "", prepare)

    def require_mounted(self) -> None:
        self._directory.run(f"open the directory {self._directory.root or '~'}", "", self._require_mounted)

    def _require_mounted(self, session: Session) -> None:
        root = self._directory.root or "."
        if session.find(root, follow=True) is None:
            state = "does not exist"
        else:
            state = "is empty" if session.is_empty(root, but=LOST_AND_FOUND) else ""
        if state:
            raise StoreError(
                f"{self._directory.name}: {root} should contain backups, but it {state}. Mount its disk on "
                "the server. If the backups are lost and you want to reuse the directory, create the empty "
                f"file {posixpath.join(root, ACCEPT_FILE)} there."
            )

    def _list(self, folder: str, prefix: str) -> Iterator[ObjectInfo]:
        if folder.count("/") > MAX_DEPTH:
            raise StoreError(f"{self._directory.name}: directories are nested more than {MAX_DEPTH} deep.")
        entries = self._directory.run("list files", folder, partial(self._directory.entries, folder=folder))

        def in_key_order(name: str) -> str:
            """Sort a directory as the keys inside it, which continue with a slash."""
            return f"{name}/" if modes.S_ISDIR(entries[name].mode) else name

        for name in sorted(entries, key=in_key_order):
            key, found = folder + name, entries[name]
            if not key.startswith(prefix):
                continue
            if modes.S_ISDIR(found.mode) and not name.startswith(".") and name != LOST_AND_FOUND:
                yield from self._list(f"{key}/", prefix)
            elif modes.S_ISREG(found.mode) and not is_part(name):
                yield _info(key, found)

    def _remove(self, doing: str, key: str, path: str) -> None:
        """Remove a file, but never its directory: on some servers, RMDIR also deletes what is inside."""

        def remove(session: Session) -> None:
            if session.remove(path):
                session.sync_directory(self._directory.parent(key))
            else:
                self._directory.require_root(session)

        self._directory.run(doing, key, remove)

    def _remove_parts(self, key: str, is_chosen: Callable[[str, Attributes], bool]) -> None:
        """Remove the chosen part files from the directory of `key`."""
        directory, folder = self._directory, key[: key.rfind("/") + 1]

        def remove(session: Session) -> None:
            for name, found in directory.entries(session, folder).items():
                if is_part(name) and is_chosen(name, found):
                    session.remove(directory.beside(key, name))

        directory.run("delete partial files", folder, remove)


def _join(blocks: Iterator[bytes]) -> Iterator[bytes]:
    """Combine blocks into chunks of up to `CHUNK_BYTES`."""
    gathered, size = [], 0
    for block in blocks:
        gathered.append(block)
        if (size := size + len(block)) > CHUNK_BYTES - MAX_BLOCK_BYTES:
            yield b"".join(gathered)
            gathered, size = [], 0
    if gathered:
        yield b"".join(gathered)


def _info(key: str, found: Attributes) -> ObjectInfo:
    return ObjectInfo(key, found.size, datetime.fromtimestamp(found.modified, UTC))
