"""Continuing an upload after a lost connection, also on a gateway that cannot append to a file."""

from __future__ import annotations

from collections import deque
from contextlib import suppress

from pgbr.storage.sftp.session import CREATE, TRUNCATE, WINDOW_BYTES, WRITE, Rejected, Session


def spare_name(part: str) -> str:
    """Return the second name or path that the upload of the part file `part` may use."""
    start, _, suffix = part.rpartition(".")
    return f"{start}-2.{suffix}"


def explain_missing(session: Session, path: str, size: int) -> str:
    """Return why the first `size` bytes of a part file are not available, or "" if they are."""
    found = session.find(path)
    if found is None:
        return "the server did not keep the partial file"
    if found.size < size:
        return f"the server kept only {found.size} of the {size} bytes that it had confirmed"
    try:  # A gateway lists a file that is still open on the lost connection, but cannot read it.
        list(session.read(path, size - 1, size))
    except Rejected as error:
        return f'the partial file cannot be read (the server answered "{error}")'
    return ""


def can_append(session: Session, path: str) -> bool:
    """Return whether the server can continue a file, by trying it on a new one at `path`.

    The upload's own file cannot be tried, because some servers empty a file that is opened for writing.
    """

    def write(flags: int, offset: int, data: bytes) -> None:
        handle = session.open(path, flags)
        try:
            session.reply(session.send_write(handle, offset, data))
        except Rejected:
            with suppress(Rejected):
                session.close_handle(handle)
            raise
        session.finish_file(handle, 0)

    write(WRITE | CREATE | TRUNCATE, 0, b"a")
    works = False
    with suppress(Rejected):
        write(WRITE, 1, b"b")
        works = b"".join(session.read(path, 0, 2)) == b"ab"
    with suppress(Rejected):  # The account may not be allowed to delete.
        session.remove(path)
    return works


def copy_start(session: Session, source: str, size: int, handle: bytes, block_bytes: int) -> None:
    """Download the first `size` bytes of the file `source`, and write them to the open file `handle`."""
    pending: deque[int] = deque()
    offset = 0
    for data in session.read(source, 0, size):
        for at in range(0, len(data), block_bytes):
            if len(pending) * block_bytes >= WINDOW_BYTES:
                session.reply(pending.popleft())
            pending.append(session.send_write(handle, offset + at, data[at : at + block_bytes]))
        offset += len(data)
    for request in pending:
        session.reply(request)
