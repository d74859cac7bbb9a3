"""Public-key encryption in the age format (age-encryption.org/v1).

The output can be decrypted with the `age` tool, and vice versa. This module does not depend on Django.
`pyrage` does the cryptography and is imported lazily, so that a worker that encrypts nothing does not load
it. `pyrage` reads one file and writes another in the calling thread. When the caller needs to do the writing
or reading itself, `pyrage` runs in a separate thread, connected by a pipe.
"""

from __future__ import annotations

import fcntl
import io
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import IO, Any, Protocol

from jobs.pgtools.archive.inputs import end
from jobs.pgtools.errors import PgToolsError

HEADS = (b"age-encryption.org/v1\n", b"-----BEGIN AGE ENCRYPTED FILE-----")  # Binary, ASCII-armored.
HEAD_BYTES = max(map(len, HEADS))
PRIVATE = "AGE-SECRET-KEY-1"
PIECE = 256 * 1024
PIPE_BYTES = 1 << 20


class BadKey(PgToolsError):
    """A key is invalid or of the wrong kind. The message never quotes a private key."""


class CannotOpen(PgToolsError):
    """None of the given private keys matches a recipient of the encrypted data."""


class Broken(PgToolsError):
    """The data was modified or truncated after it was encrypted."""


class Target(Protocol):
    def write(self, data: bytes, /) -> int: ...


def is_sealed(head: bytes) -> bool:
    """Return whether `head`, the first `HEAD_BYTES` bytes of a file, starts an age file."""
    return head.startswith(HEADS)


# Keys --------------------------------------------------------------------------------------------


def new_key() -> str:
    """Generate a private key, in the form "AGE-SECRET-KEY-1..."."""
    from pyrage import x25519

    return str(x25519.Identity.generate())


def public_key(private: str) -> str:
    """Return the public key ("age1...") of a private key. Raise `BadKey` if it is invalid."""
    return str(_identity(private).to_public())


def public_keys(text: str) -> list[str]:
    """Parse public keys, one per line, ignoring comments that start with #. Raise `BadKey`."""
    return [str(_recipient(line)) for line in _lines(text)]


def private_keys(text: str) -> list[str]:
    """Parse private keys, one per line, as `age-keygen` writes them. Raise `BadKey`."""
    return [str(_identity(line)) for line in _lines(text)]


def keys_in(text: str) -> tuple[list[str], list[str]]:
    """Parse a mix of public and private keys, and return (public keys, private keys).

    The public keys include those derived from the private keys. Raise `BadKey` if a key is invalid.
    """
    secret = [line for line in _lines(text) if line.upper().startswith(PRIVATE)]
    private = private_keys("\n".join(secret))
    public = public_keys("\n".join(line for line in _lines(text) if line not in secret))
    return list(dict.fromkeys([*public, *map(public_key, private)])), private


def _lines(text: str) -> list[str]:
    lines = (line.partition("#")[0].strip() for line in text.splitlines())
    return list(dict.fromkeys(filter(None, lines)))


def _recipient(public: str) -> Any:
    from pyrage import RecipientError, x25519

    try:
        return x25519.Recipient.from_str(public)
    except RecipientError:
        if public.upper().startswith(PRIVATE):
            raise BadKey("This is a private key. Give the public one, which begins with age1.") from None
        raise BadKey(
            f"{public[:80]!r} is no public key: one begins with age1 and has 62 characters."
        ) from None


def _identity(private: str) -> Any:
    from pyrage import IdentityError, x25519

    try:
        return x25519.Identity.from_str(private)
    except IdentityError:
        raise BadKey(
            f"This is no private key: one begins with {PRIVATE} and has 74 characters. Was all of it copied?"
        ) from None


# Encryption


def seal(chunks: Iterable[bytes], target: Target, keys: Sequence[str]) -> int:
    """Encrypt `chunks` to the public `keys`, write to `target`, and return the plaintext size.

    Raise `BadKey` for an invalid key. Exceptions from `chunks` and `target` propagate.
    """
    import pyrage

    reader, writer = _Reader(chunks), _Writer(target)
    try:
        pyrage.encrypt_io(reader, writer, [_recipient(key) for key in keys])
    except pyrage.EncryptError:
        if trouble := reader.trouble or writer.trouble:
            raise trouble from None
        raise
    return reader.count


def sealed(content: bytes, keys: Sequence[str]) -> bytes:
    """Encrypt a small byte string in memory. Raise `BadKey` for an invalid key."""
    target = io.BytesIO()
    seal([content], target, keys)
    return target.getvalue()


@contextmanager
def sealing(target: Target, keys: Sequence[str]) -> Iterator[IO[bytes]]:
    """Yield a writable file whose contents are encrypted and written to `target`.

    The output is complete when the block exits. Raise the same exceptions as `seal`.
    """
    ahead, behind = _pipe()

    def work() -> None:
        with ahead:
            seal(_pieces(ahead), target, keys)

    thread = _Thread(work)
    try:
        with behind:
            yield behind
    except BrokenPipeError:
        thread.end()  # Raise the error that made the thread stop reading.
        raise
    finally:
        thread.join()
    thread.end()


# Decryption


def opened(chunks: Iterable[bytes], keys: Sequence[str]) -> Iterator[bytes]:
    """Decrypt `chunks` and yield the plaintext in pieces of at most `PIECE` bytes.

    Modified data is never yielded, but truncation is only detected at the end. `chunks` is consumed in
    another thread, and its exceptions propagate. Raise `CannotOpen`, `Broken` or `BadKey`.
    """
    identities = [_identity(key) for key in keys]
    ahead, behind = _pipe()

    def work() -> None:
        try:
            with behind:
                _open(chunks, behind, identities)
        finally:
            end(iter(chunks))

    thread = _Thread(work)
    try:
        with ahead:
            yield from _pieces(ahead)
    finally:
        thread.join()
    thread.end()


def _open(chunks: Iterable[bytes], target: IO[bytes], identities: Sequence[Any]) -> None:
    import pyrage

    reader, writer = _Reader(chunks), _Writer(target)
    try:
        pyrage.decrypt_io(reader, writer, identities)
    except (pyrage.DecryptError, OSError) as error:
        if trouble := reader.trouble or writer.trouble:
            raise trouble from None
        if "No matching keys" in str(error):
            raise CannotOpen("No key that was given is one that it is sealed to.") from None
        raise Broken(f"It is damaged or cut short: {error}.") from None


# Adapters between files, chunks and threads


class _Reader:
    """A file-like view of an iterable of chunks, which pyrage reads 8 KiB at a time.

    `trouble` saves any exception that the iterable raised, because pyrage keeps only its message.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._chunk = io.BytesIO()
        self.count = 0
        self.trouble: BaseException | None = None

    def read(self, size: int) -> bytes:
        if piece := self._chunk.read(size):
            return piece
        try:
            chunk = next(filter(None, self._chunks), b"")
        except BaseException as error:
            self.trouble = error
            raise
        self.count += len(chunk)
        self._chunk = io.BytesIO(chunk)
        return self._chunk.read(size)


class _Writer:
    """A wrapper that saves any exception its target raises, because pyrage keeps only the message."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self.trouble: BaseException | None = None

    def write(self, data: bytes) -> int:
        try:
            return self._target.write(data)
        except BaseException as error:
            self.trouble = error
            raise

    def flush(self) -> None:
        """Do nothing. The owner of the target is responsible for closing it."""


class _Thread(threading.Thread):
    def __init__(self, work: Callable[[], None]) -> None:
        super().__init__(daemon=True)
        self._work = work
        self._trouble: BaseException | None = None
        self.start()

    def run(self) -> None:
        try:
            self._work()
        except BaseException as error:  # noqa: BLE001  # re-raised by `end`
            self._trouble = error

    def end(self) -> None:
        """Wait for the thread to finish, and re-raise its exception, if any."""
        self.join()
        if self._trouble is not None:
            raise self._trouble


def _pipe() -> tuple[io.FileIO, IO[bytes]]:
    """Return a pipe's unbuffered read end and its buffered write end, which never writes short."""
    ahead, behind = os.pipe()
    if hasattr(fcntl, "F_SETPIPE_SZ"):
        with suppress(OSError):
            fcntl.fcntl(behind, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return io.FileIO(ahead, "r"), open(behind, "wb", buffering=PIECE)


def _pieces(file: io.FileIO) -> Iterator[bytes]:
    while piece := file.read(PIECE):
        yield piece
