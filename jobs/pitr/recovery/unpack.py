"""Unpacking a base backup in format 1, and checking space and paths. The tar file is untrusted."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path, PurePosixPath

from jobs.catalog.artifact import BackupFile, VerifyingReader
from jobs.runtime.interface import JobFailed
from jobs.runtime.scratch import RESERVE_BYTES, free_bytes, limit_note
from pgbr.postgres.client.errors import CorruptArchive
from pgbr.postgres.dumpfiles.archive import limits
from pgbr.postgres.dumpfiles.archive.decompression import decompress_chunks
from pgbr.postgres.dumpfiles.archive.inputs import ChunkStream
from pgbr.postgres.dumpfiles.archive.tar import TarMember, TarReader
from pgbr.storage.base import StopCheck, never_stop
from pgbr.util.text import format_bytes

PIECE_BYTES = 1 << 20
SPACE_CHECK_BYTES = 32 * 2**20  # written between two checks of the free space
BLOCK_BYTES = 4096  # the least that a file or directory occupies


def require_space(folder: Path, needed: int = 0) -> None:
    """Raise `JobFailed` unless `needed` bytes fit on the disk of `folder`, besides the reserve."""
    free = free_bytes(folder)
    if free < needed + RESERVE_BYTES:
        raise JobFailed(
            f"The recovery needs {format_bytes(needed + RESERVE_BYTES)} of free disk space in {folder}, but "
            f"there is only {format_bytes(free)}. It unpacks the base backup there. Free up space."
            f"{limit_note()}"
        )


class SpaceGuard:
    """Stops a writer before the disk of `folder` is full, whatever else fills it."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._unchecked = folder, 0

    def reserve(self, count: int) -> None:
        self._unchecked += count
        if self._unchecked >= SPACE_CHECK_BYTES:
            self._unchecked = 0
            require_space(self._folder, SPACE_CHECK_BYTES)


def unpack_base_backup(
    stored: BackupFile,
    data: Path,
    *,
    stop: StopCheck = never_stop,
    on_progress: Callable[[int], None] = lambda _: None,
) -> None:
    """Unpack a base backup into the empty directory `data`, and verify the stored file's checksum.

    `on_progress` is called with the number of stored bytes read. Raise `JobFailed`, `StoreError`,
    `PgToolsError` or `OSError`, and leave the partial directory to the caller.
    """
    verifier = VerifyingReader(stored, stop)

    def read() -> Iterator[bytes]:
        for chunk in verifier:
            on_progress(verifier.count)
            yield chunk

    opened = stored.decrypt_if_needed(read(), stop=stop)
    try:
        with limits.lifted():
            content = decompress_chunks(opened, "zstd")
            extract_tar(content, data)
            for _ in content:
                pass
    except CorruptArchive:
        VerifyingReader(stored, stop).read_all()  # A checksum mismatch is the better explanation.
        raise
    verifier.require_intact()


def extract_tar(chunks: Iterator[bytes], data: Path) -> None:
    """Write the files and directories of a tar stream below `data`, ignoring their owners and modes.

    Raise `CorruptArchive` for a link, a device, a repeated name or a path that leaves `data`.
    """
    reader, reserve = TarReader(ChunkStream(chunks)), SpaceGuard(data).reserve
    while member := reader.next():
        path = data / relative_path(member)
        reserve(BLOCK_BYTES)
        try:
            if member.kind == "folder":
                path.mkdir(mode=0o700, parents=True, exist_ok=True)
                continue
            if not path.parent.is_dir():
                path.parent.mkdir(mode=0o700, parents=True)
            file = open(path, "xb", opener=_open_private)  # noqa: SIM115  # closed below
        except FileExistsError, NotADirectoryError:
            raise _refusal(member, "occurs twice") from None
        with closing(file):
            while piece := reader.read(PIECE_BYTES):
                reserve(len(piece))
                file.write(piece)


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def relative_path(member: TarMember) -> PurePosixPath:
    """Return a member's path in the data directory, or raise `CorruptArchive` if it is unsafe."""
    path = PurePosixPath(member.name)
    if member.kind not in ("file", "folder"):
        raise _refusal(member, f"is a {member.kind}")
    if path.is_absolute() or ".." in path.parts or "\0" in member.name:
        raise _refusal(member, "is outside the data directory")
    if path.parts == ("tablespace_map",) and member.size:  # PostgreSQL would link to the paths in it.
        raise _refusal(member, "refers to tablespaces outside the data directory")
    return path


def _refusal(member: TarMember, reason: str) -> CorruptArchive:
    return CorruptArchive(
        f"The base backup cannot be unpacked, because its member {member.name[:200]!r} {reason}. The file "
        "may have been replaced. Take a new base backup."
    )
