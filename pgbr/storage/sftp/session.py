"""A client for version 3 of the SFTP protocol, with the extensions of OpenSSH.

Requests can be pipelined: `send` returns an id at once, and `reply` waits for the answer to it. Libraries
leave the number of requests in flight unbounded, or lose the errors of pipelined writes.
"""

from __future__ import annotations

import stat as modes
import struct
import time
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import copy
from enum import IntEnum
from typing import NamedTuple

from pgbr.storage.base import StopCheck
from pgbr.storage.sftp.transport import Account, ConnectionFailed, Transport

VERSION = 3
SAFE_BLOCK_BYTES = 32 * 1024  # Every server accepts this much in one request.
MAX_BLOCK_BYTES = 256 * 1024
MAX_PACKET_BYTES = 2**20
WINDOW_BYTES = 4 * 2**20  # The data in flight, which is twice OpenSSH's own window.
MAX_DIRECTORY_ENTRIES = 2_000_000
MAX_NAME_BYTES = 255
# A gateway may store or copy the whole file before it answers a flush, close or rename. These get several
# times the usual timeout, and more for a large file. ssh notices a dead server sooner.
SLOW_REQUEST_FACTOR = 5
SLOW_BYTES_PER_SECOND = 2**20
FSYNC, POSIX_RENAME = b"fsync@openssh.com", b"posix-rename@openssh.com"
LIMITS, STATVFS = b"limits@openssh.com", b"statvfs@openssh.com"
READ, WRITE, CREATE, TRUNCATE = 0x01, 0x02, 0x08, 0x10
HAS_SIZE, HAS_OWNER, HAS_MODE, HAS_TIMES, HAS_EXTENSIONS = 0x01, 0x02, 0x04, 0x08, 0x80000000
OK, END_OF_FILE, NO_SUCH_FILE, PERMISSION_DENIED, FAILURE, BAD_MESSAGE, UNSUPPORTED = 0, 1, 2, 3, 4, 5, 8
NOT_SFTP = (
    "The server's answer is not SFTP. Check that the account's shell prints nothing at login, or set "
    "`Subsystem sftp internal-sftp` in sshd_config."
)


class Packet(IntEnum):
    INIT = 1
    VERSION = 2
    OPEN = 3
    CLOSE = 4
    READ = 5
    WRITE = 6
    LSTAT = 7
    OPENDIR = 11
    READDIR = 12
    REMOVE = 13
    MKDIR = 14
    STAT = 17
    RENAME = 18
    STATUS = 101
    HANDLE = 102
    DATA = 103
    NAME = 104
    ATTRS = 105
    EXTENDED = 200
    EXTENDED_REPLY = 201


class Rejected(Exception):
    """The server answered a request with an error status."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text or f"error {code}")
        self.code = code


class Truncated(Rejected):
    """A file ended before the range that was being read.

    The status alone does not mean this: a gateway also sends it when its connection to a remote ends.
    """


class Attributes(NamedTuple):
    size: int
    mode: int
    modified: int  # seconds since 1970


class Fields:
    """A reader of the fields of one packet."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    def __bool__(self) -> bool:
        return self._at < len(self._data)

    def number(self, size: int = 4) -> int:
        return int.from_bytes(self._take(size))

    def string(self) -> bytes:
        return self._take(self.number())

    def attributes(self) -> Attributes:
        flags = self.number()
        size = self.number(8) if flags & HAS_SIZE else 0
        if flags & HAS_OWNER:
            self._take(8)
        mode = self.number() & 0xFFFF if flags & HAS_MODE else 0
        modified = self.number(8) & 0xFFFFFFFF if flags & HAS_TIMES else 0
        if flags & HAS_EXTENSIONS:
            for _ in range(self.number()):
                self.string()  # the extension's name
                self.string()  # its value
        if not modes.S_IFMT(mode):
            mode = modes.S_IFREG
        return Attributes(size, mode, modified)

    def _take(self, size: int) -> bytes:
        self._at += size
        if self._at > len(self._data):
            raise ConnectionFailed(NOT_SFTP)
        return self._data[self._at - size : self._at]


def strings(*values: str | bytes) -> bytes:
    encoded = (value.encode() if isinstance(value, str) else value for value in values)
    return b"".join(len(value).to_bytes(4) + value for value in encoded)


class Session:
    """A logged-in connection, for one thread at a time.

    Methods raise `Rejected`. After `ConnectionFailed` or `StoreInterrupted`, the session must be closed.
    It remains usable after `Rejected`, unless that came from `send_write`.
    """

    def __init__(self, account: Account, seconds: int, stop: StopCheck) -> None:
        self.account = account
        self.opened_at = time.monotonic()
        self.extensions: set[bytes] = set()
        self.read_block = self.write_block = SAFE_BLOCK_BYTES
        self._last_id = 0
        self._replies: dict[int, tuple[int, Fields] | None] = {}
        self.transport = Transport(account, seconds)
        # This also runs if the session is dropped, and when Python exits.
        self.close = weakref.finalize(self, self.transport.close)
        try:
            self.transport.stop = stop
            self.transport.wait_until_started()
            self.transport.seconds = seconds + 5  # ssh's own timeout gives a better message.
            self._greet()
            self.transport.seconds = seconds
        except BaseException:
            self.close()
            raise

    @property
    def is_reusable(self) -> bool:
        return self.transport.is_open and not self._replies

    def send(self, kind: Packet, fields: bytes, data: bytes = b"") -> int:
        request = self._last_id = (self._last_id + 1) % 2**32
        self._replies[request] = None
        header = struct.pack(">IBI", 5 + len(fields) + len(data), kind, request)
        check = self._raise_if_rejected if kind == Packet.WRITE else None
        self.transport.send(header + fields, data, while_blocked=check)
        return request

    def reply(self, request: int, expected: Packet = Packet.STATUS) -> Fields:
        while (answer := self._replies[request]) is None:
            self._receive_reply()
        del self._replies[request]
        kind, fields = answer
        if kind == Packet.STATUS and (code := fields.number()) != OK:
            text = fields.string()[:200].decode(errors="replace") if fields else ""
            raise Rejected(code, "".join(filter(str.isprintable, text)).rstrip(". "))
        if kind != expected:
            raise ConnectionFailed(NOT_SFTP)
        return fields

    def call(self, kind: Packet, fields: bytes, expected: Packet = Packet.STATUS) -> Fields:
        return self.reply(self.send(kind, fields), expected)

    def find(self, path: str, *, follow: bool = False) -> Attributes | None:
        """Return the attributes of a path, or None if it does not exist."""
        try:
            return self.call(
                Packet.STAT if follow else Packet.LSTAT, strings(path), Packet.ATTRS
            ).attributes()
        except Rejected as error:
            if error.code != NO_SUCH_FILE:
                raise
            return None

    def open(self, path: str, flags: int) -> bytes:
        attributes = struct.pack(">II", HAS_MODE, 0o600) if flags & CREATE else bytes(4)
        return self.call(Packet.OPEN, strings(path) + flags.to_bytes(4) + attributes, Packet.HANDLE).string()

    def close_handle(self, handle: bytes) -> None:
        self.call(Packet.CLOSE, strings(handle))

    def finish_file(self, handle: bytes, size: int) -> None:
        """Close a file of `size` bytes that was written."""
        with self._slowly(size):
            self.close_handle(handle)

    def send_write(self, handle: bytes, offset: int, data: bytes) -> int:
        return self.send(Packet.WRITE, strings(handle) + struct.pack(">QI", offset, len(data)), data)

    def read(self, path: str, start: int, end: int) -> Iterator[bytes]:
        """Yield a range of a file in order, with up to `WINDOW_BYTES` requested ahead.

        Raise `Truncated` if the file is shorter.
        """
        handle = self.open(path, READ)
        pending: deque[tuple[int, int, int]] = deque()

        def request(offset: int, size: int) -> tuple[int, int, int]:
            return self.send(Packet.READ, strings(handle) + struct.pack(">QI", offset, size)), offset, size

        while pending or start < end:
            while start < end and len(pending) * self.read_block < WINDOW_BYTES:
                pending.append(request(start, min(self.read_block, end - start)))
                start += pending[-1][2]
            sent, offset, size = pending.popleft()
            try:
                data = self.reply(sent, Packet.DATA).string()
            except Rejected as error:
                if error.code == END_OF_FILE:
                    raise Truncated(error.code, str(error)) from error
                raise
            if not 0 < len(data) <= size:
                raise ConnectionFailed(NOT_SFTP)
            if len(data) < size:  # A server may send less than was requested.
                pending.appendleft(request(offset + len(data), size - len(data)))
            yield data
        self.close_handle(handle)

    def sync(self, handle: bytes, size: int = 0) -> None:
        """Flush a file of `size` bytes to the server's disk, if the server offers that."""
        if FSYNC not in self.extensions:
            return
        try:
            with self._slowly(size):
                self.call(Packet.EXTENDED, strings(FSYNC, handle))
        except Rejected as error:
            if error.code not in (UNSUPPORTED, PERMISSION_DENIED):
                raise

    def sync_directory(self, path: str) -> None:
        """Flush a directory's entries. OpenSSH allows this, and other servers refuse to open a directory."""
        if FSYNC in self.extensions:
            with suppress(Rejected):
                handle = self.open(path, READ)
                with suppress(Rejected):
                    self.sync(handle)
                self.close_handle(handle)

    def remove(self, path: str) -> bool:
        """Remove a file, and return whether it existed."""
        try:
            self.call(Packet.REMOVE, strings(path))
        except Rejected as error:
            if error.code != NO_SUCH_FILE and self.find(path) is not None:
                raise
            return False
        return True

    def rename(self, source: str, target: str, size: int) -> None:
        """Rename a file of `size` bytes. The protocol requires this to fail if the target exists."""
        with self._slowly(size):
            self.call(Packet.RENAME, strings(source, target))

    def replace(self, source: str, target: str, size: int) -> None:
        if POSIX_RENAME in self.extensions:
            with self._slowly(size):
                self.call(Packet.EXTENDED, strings(POSIX_RENAME, source, target))
        else:
            self.remove(target)
            self.rename(source, target, size)

    def make_directory(self, path: str) -> None:
        self.call(Packet.MKDIR, strings(path) + struct.pack(">II", HAS_MODE, 0o700))

    def entries(self, path: str) -> dict[str, Attributes]:
        """Return a directory's entries, except those whose name cannot be part of a key."""
        handle = self.call(Packet.OPENDIR, strings(path), Packet.HANDLE).string()
        found: dict[str, Attributes] = {}
        seen = 0
        while seen <= MAX_DIRECTORY_ENTRIES:
            try:
                fields = self.call(Packet.READDIR, strings(handle), Packet.NAME)
            except Rejected as error:
                self.close_handle(handle)
                if error.code != END_OF_FILE:
                    raise
                return found
            count = fields.number()
            seen += count or 100  # Empty answers must not go on forever either.
            for _ in range(count):
                name, _, attributes = fields.string(), fields.string(), fields.attributes()
                if name in (b"", b".", b"..") or b"/" in name or b"\0" in name or len(name) > MAX_NAME_BYTES:
                    continue
                with suppress(UnicodeDecodeError):
                    found[name.decode()] = attributes
        raise ConnectionFailed(f"The directory has more than {MAX_DIRECTORY_ENTRIES:,} entries.")

    def is_empty(self, path: str, *, but: str) -> bool:
        """Return whether a directory is known to have no entry except `but`. Listing it may be denied."""
        with suppress(Rejected):
            return not self.entries(path).keys() - {but}
        return False

    def free_bytes(self, path: str) -> int | None:
        """Return the space that the account can use on the disk of `path`, if the server reports it."""
        if STATVFS in self.extensions:
            with suppress(Rejected):
                fields = self.call(Packet.EXTENDED, strings(STATVFS, path), Packet.EXTENDED_REPLY)
                _, block, total, _, available = (fields.number(8) for _ in range(5))
                if block and total:  # A gateway without a disk may report zeros.
                    return block * available
        return None

    @contextmanager
    def _slowly(self, size: int) -> Iterator[None]:
        """Allow the requests in the block the time to process a whole file of `size` bytes."""
        seconds = self.transport.seconds
        self.transport.seconds = seconds * SLOW_REQUEST_FACTOR + size / SLOW_BYTES_PER_SECOND
        try:
            yield
        finally:
            self.transport.seconds = seconds

    def _greet(self) -> None:
        self.transport.send(struct.pack(">IBI", 5, Packet.INIT, VERSION))
        kind, fields = self._next_packet()
        self.transport.confirm_login()
        if kind != Packet.VERSION or fields.number() != VERSION:
            raise ConnectionFailed(f"The server does not support version {VERSION} of the SFTP protocol.")
        while fields:
            self.extensions.add(fields.string())
            fields.string()
        if LIMITS in self.extensions:
            with suppress(Rejected):
                fields = self.call(Packet.EXTENDED, strings(LIMITS), Packet.EXTENDED_REPLY)
                _, self.read_block, self.write_block = (
                    max(min(fields.number(8) or SAFE_BLOCK_BYTES, MAX_BLOCK_BYTES), 1024) for _ in range(3)
                )

    def _raise_if_rejected(self) -> None:
        """Raise `Rejected` and close the session if an answer that has already arrived is an error.

        A server may stop reading after a failed write, so the request that is being sent may never finish.
        """
        received = self.transport.received
        while len(received) >= 4 + int.from_bytes(received[:4]):
            request, kind, fields = self._receive_reply()
            if kind == Packet.STATUS and copy(fields).number() != OK:
                self.close()
                self.reply(request)

    def _receive_reply(self) -> tuple[int, int, Fields]:
        """Wait for the next answer, keep it for `reply`, and return its request's id, type and fields."""
        kind, fields = self._next_packet()
        request = fields.number()
        if request not in self._replies or self._replies[request] is not None:
            raise ConnectionFailed(NOT_SFTP)
        self._replies[request] = kind, fields
        return request, kind, fields

    def _next_packet(self) -> tuple[int, Fields]:
        received = self.transport.received
        self.transport.receive(4)
        end = 4 + int.from_bytes(received[:4])
        if not 4 < end <= MAX_PACKET_BYTES:
            raise ConnectionFailed(NOT_SFTP)
        self.transport.receive(end)
        with memoryview(received) as view:
            kind, fields = view[4], Fields(bytes(view[5:end]))
        del received[:end]
        return kind, fields
