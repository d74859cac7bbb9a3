"""Writing one object to an SFTP server."""

from __future__ import annotations

import math
import secrets
import threading
import time
import zlib
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from pgbr.storage.base import (
    AlreadyExists,
    StopCheck,
    StoreError,
    TokenCallback,
    Writer,
    ignore_token,
    never_stop,
)
from pgbr.storage.local.folder import SFTP_PART_SUFFIX
from pgbr.storage.local.writer import part_stem
from pgbr.storage.retry import Retrier
from pgbr.storage.sftp.directory import Directory, make_directories
from pgbr.storage.sftp.pool import POOL
from pgbr.storage.sftp.resume import can_append, copy_start, explain_missing, spare_name
from pgbr.storage.sftp.session import (
    CREATE,
    FSYNC,
    NO_SUCH_FILE,
    READ,
    SLOW_BYTES_PER_SECOND,
    TRUNCATE,
    WINDOW_BYTES,
    WRITE,
    Rejected,
    Session,
)
from pgbr.storage.sftp.transport import ConnectionFailed

ABORT_SECONDS = 5.0
MAX_CREATE_ATTEMPTS = 20
KEEP_WAITING_SECONDS = 60.0  # for a gateway to store what it received on a lost connection
# Start flushing after this many bytes. Otherwise the server's disk idles until the final fsync, which then
# has to wait for it.
WRITEBACK_BYTES = 128 * 2**20


@dataclass(slots=True)
class _Block:
    offset: int
    data: bytes
    request: int = 0


class _CannotResume(StoreError):
    """The server lost data with the connection. Retrying this upload is useless, but a new one can work."""


class SftpWriter(Writer):
    """A writer that fills a temporary part file, which `commit` syncs, checks and renames.

    It keeps each block until the server confirms it, so an upload continues on a new connection. A server
    that crashed may have lost confirmed blocks too, so such a file is read back before it is renamed.
    If the server cannot append, the confirmed data is copied to a spare part file, which takes over.
    """

    def __init__(
        self,
        directory: Directory,
        key: str,
        *,
        on_token: TokenCallback = ignore_token,
        stop: StopCheck = never_stop,
        overwrite: bool = False,
    ) -> None:
        self._directory, self._key, self._stop, self._overwrite = directory, key, stop, overwrite
        self.token = part_stem(key) + secrets.token_hex(8) + SFTP_PART_SUFFIX
        self._path, self._part = directory.path(key), directory.beside(key, self.token)
        self._spare = spare_name(self._part)
        self._appends: bool | None = None  # whether the server can; tested after a lost connection
        self._lost_at = 0.0  # when the connection that had the file open ended
        self._retrier = Retrier(directory.retry_seconds, stop)
        self._session: Session | None = None
        self._handle: bytes | None = None
        self._buffer = bytearray()  # less than a block
        self._unconfirmed: deque[_Block] = deque()
        self._sent = self._confirmed = self._checksum = self._block_bytes = 0
        self._may_exist = self._has_spare = self._resumed = self._renaming = False
        self._next_writeback: float = WRITEBACK_BYTES
        on_token(self.token)  # Report the token before creating a file that a kill could leave behind.
        try:
            self._run("create the file", self._open)
        except BaseException:
            self.abort()
            raise

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._require_open()
        rest = memoryview(data).cast("B")
        self.size += len(rest)
        self._checksum = zlib.crc32(rest, self._checksum)
        while len(rest) >= (missing := self._block_bytes - len(self._buffer)):
            block, rest = b"".join((self._buffer, rest[:missing])), rest[missing:]
            self._buffer.clear()
            self._send(block)
        self._buffer += rest

    def commit(self) -> None:
        self._require_open()
        if self._buffer:
            self._send(bytes(self._buffer))
            self._buffer.clear()
        self._run("write the file", self._flush)
        self._run("finalize the file", self._publish)
        self._finished = True
        self._release()

    def _abort(self) -> None:
        self._unconfirmed.clear()
        self._release()
        if self._may_exist:
            deadline = time.monotonic() + ABORT_SECONDS
            once = replace(self._directory, retry_seconds=0)
            try:
                once.run(
                    "remove the partial file", self._key, self._remove, lambda: time.monotonic() > deadline
                )
            except StoreError:
                self._clean = False

    def _run(self, doing: str, step: Callable[[Session], object]) -> None:
        """Run `step` on this writer's session, and repeat it on a new one during an outage."""

        def attempt() -> None:
            with self._directory.errors(doing, self._key):
                try:
                    session = self._session = self._session or self._directory.connect(self._stop)
                    try:
                        step(session)
                    except Rejected as error:
                        if not session.is_reusable:  # A request would queue behind the unanswered writes.
                            self._disconnect()
                            session = self._session = self._directory.connect(self._stop)
                        self._directory.explain_full_disk(session, self._key, error)
                        raise
                except ConnectionFailed:
                    self._disconnect()
                    raise

        try:
            self._retrier.run(attempt)
        except _CannotResume as error:
            self._disconnect()
            raise StoreError(
                f"{self._directory.where(self._key)}: the connection was lost, and the upload cannot "
                f"continue, because {error}. Run the job again.",
                transient=True,
            ) from error
        except BaseException:
            self._disconnect()
            raise

    def _open(self, session: Session) -> bytes:
        """Return the part file's handle, after creating or reopening the file if necessary."""
        if self._handle is None and not self._block_bytes:
            self._handle = self._create(session)
            self._block_bytes = session.write_block
        elif self._handle is None:
            self._handle = self._reopen(session)
            for block in self._unconfirmed:
                block.request = session.send_write(self._handle, block.offset, block.data)
            self._await_confirmations(session, 0)
        return self._handle

    def _reopen(self, session: Session) -> bytes:
        """Return a handle of a part file that has the confirmed data."""
        self._resumed = True
        if not self._confirmed:
            return session.open(self._part, WRITE | CREATE | TRUNCATE)
        self._require_kept(session)
        if self._can_append(session):
            return session.open(self._part, WRITE)
        handle = session.open(self._spare, WRITE | CREATE | TRUNCATE)
        copy_start(session, self._part, self._confirmed, handle, self._block_bytes)
        self._part, self._spare, self._handle = self._spare, self._part, handle
        self._remove_spare(session)
        return handle

    def _remove_spare(self, session: Session) -> None:
        if self._has_spare:
            with suppress(Rejected):  # The account may not be allowed to delete.
                session.remove(self._spare)

    def _can_append(self, session: Session) -> bool:
        if self._appends is None:
            self._has_spare = True
            self._appends = can_append(session, self._spare)
        return self._appends

    def _require_kept(self, session: Session) -> None:
        """Raise `StoreError` unless the part file still has the size that the server confirmed.

        The error is transient for as long as a gateway may still be storing the file.
        """
        reason = explain_missing(session, self._part, self._confirmed)
        if not reason:
            return
        self._directory.require_root(session)
        allowed = KEEP_WAITING_SECONDS + self._confirmed / SLOW_BYTES_PER_SECOND
        if time.monotonic() < self._lost_at + allowed and not self._can_append(session):
            raise ConnectionFailed(f"The connection was lost, and {reason}.", transient=True)
        raise _CannotResume(reason)

    def _create(self, session: Session) -> bytes:
        self._may_exist = True
        for _ in range(MAX_CREATE_ATTEMPTS):  # Another worker's `prune` may remove the empty directory.
            try:
                return session.open(self._part, WRITE | CREATE | TRUNCATE)
            except Rejected as error:
                # Some servers report a missing directory as a general failure.
                if error.code != NO_SUCH_FILE and session.find(self._directory.parent(self._key)) is not None:
                    self._may_exist = False
                    raise
            self._directory.require_root(session)
            try:
                make_directories(session, self._directory.parent(self._key))
            except Rejected as error:
                if error.code != NO_SUCH_FILE:
                    raise
        return session.open(self._part, WRITE | CREATE | TRUNCATE)

    def _send(self, data: bytes) -> None:
        block = _Block(self._sent, data)

        def send(session: Session) -> None:
            handle = self._open(session)
            self._await_confirmations(session, WINDOW_BYTES - len(data))
            block.request = session.send_write(handle, block.offset, data)

        self._run("write the file", send)
        self._unconfirmed.append(block)
        self._sent += len(data)
        if self._sent >= self._next_writeback and self._session and FSYNC in self._session.extensions:
            self._next_writeback = math.inf
            threading.Thread(target=self._write_back, name="pgbr-sftp-flush", daemon=True).start()

    def _write_back(self) -> None:
        """Flush the part file through a second session, because a session does nothing else meanwhile.

        This only saves time, so a failure just ends these flushes.
        """
        sent = self._sent
        with (
            suppress(StoreError),
            self._directory.session("flush the file", self._key, lambda: self._finished) as session,
        ):
            handle = session.open(self._part, READ)
            session.sync(handle, sent)
            session.close_handle(handle)
            self._next_writeback = sent + WRITEBACK_BYTES

    def _await_confirmations(self, session: Session, allowed: int) -> None:
        """Wait until at most `allowed` bytes are unconfirmed."""
        while self._sent - self._confirmed > allowed:
            session.reply(self._unconfirmed[0].request)
            self._confirmed += len(self._unconfirmed.popleft().data)

    def _flush(self, session: Session) -> None:
        if self._handle is None and 0 < self._confirmed == self.size and not self._can_append(session):
            self._resumed = True  # The file was closed with the connection, and needs no copy.
            self._require_kept(session)
        else:
            handle = self._open(session)
            self._await_confirmations(session, 0)
            session.sync(handle, self.size)
            session.finish_file(handle, self.size)
            self._handle, self._lost_at = None, time.monotonic()
        self._remove_spare(session)
        self._require_size(session)
        if self._resumed and not self._has_own_data(session, self._part):
            raise _CannotResume("the file on the server differs from what was sent")

    def _publish(self, session: Session) -> None:
        found = session.find(self._path)  # Not every server refuses to rename over a file.
        if self._renaming and self._is_published(session):
            session.remove(self._part)  # An earlier attempt succeeded, but its answer was lost.
        elif found and not self._overwrite:
            if self._renaming and found.size < self.size:  # It renames by copying.
                raise ConnectionFailed("The server has not finished renaming the file.", transient=True)
            self._renaming = False
            raise self._already_exists_error()
        else:
            is_repeated, self._renaming = self._renaming, True
            try:
                (session.replace if found else session.rename)(self._part, self._path, self.size)
            except Rejected as error:
                if is_repeated and not found and session.find(self._path):
                    self._publish(session)  # The earlier attempt may have finished meanwhile.
                    return
                self._renaming = False
                if session.find(self._path) is None:
                    raise
                if not self._overwrite:
                    raise self._already_exists_error() from error
                if self._is_published(session):  # An account that cannot delete can be probed again.
                    with suppress(Rejected):
                        session.remove(self._part)
                else:
                    session.replace(self._part, self._path, self.size)
        session.sync_directory(self._directory.parent(self._key))

    def _is_published(self, session: Session) -> bool:
        found = session.find(self._path)
        return found is not None and found.size == self.size and self._has_own_data(session, self._path)

    def _require_size(self, session: Session) -> None:
        found, where = session.find(self._part), self._directory.where(self._key)
        if found is None:
            raise StoreError(f"{where}: the partial file was removed from the server during the upload.")
        if found.size != self.size:
            raise StoreError(
                f"{where}: the file has {found.size} bytes, but {self.size} were written. Check the server's "
                "log, and that no other program modifies the directory."
            )

    def _has_own_data(self, session: Session, path: str) -> bool:
        checksum = 0
        for data in session.read(path, 0, self.size):
            checksum = zlib.crc32(data, checksum)
        return checksum == self._checksum

    def _remove(self, session: Session) -> None:
        self._remove_spare(session)
        was_renamed = not session.remove(self._part) and self._renaming
        if was_renamed and not self._overwrite and not self.relied_on():
            found = session.find(self._path)
            if found is not None and found.size == self.size:
                session.remove(self._path)

    def _release(self) -> None:
        """Give the session back for reuse, unless the file is still open in it."""
        if self._session is not None and self._handle is None:
            POOL.give_back(self._session)
            self._session = None
        self._disconnect()

    def _disconnect(self) -> None:
        if self._session is not None:
            self._session.close()
        if self._handle is not None:
            self._lost_at = time.monotonic()
        self._session = self._handle = None

    def _already_exists_error(self) -> AlreadyExists:
        where = self._directory.where(self._key)
        return AlreadyExists(f"{where} already exists. pgbr never overwrites a file.")
