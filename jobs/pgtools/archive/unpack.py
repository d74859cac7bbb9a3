"""Safe extraction of a tarred directory archive for `pg_restore --format=directory`.

Only files with names that pg_dump produces are written. Files that refer to other files are validated,
because pg_restore could otherwise load the worker's own files into the target.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

from jobs.pgtools.archive.contents import TOC_NAMES, split_member_path
from jobs.pgtools.archive.decompression import decompress_chunks
from jobs.pgtools.archive.inputs import ArchiveReadCancelled, ChunkStream
from jobs.pgtools.archive.tar import TarMember, TarReader
from jobs.pgtools.archive.toc import parse_toc
from jobs.pgtools.errors import DamagedArchive

PIECE_BYTES = 1 << 20
DATA_FILE = re.compile(r"(?:[0-9]{1,10}|blob_[0-9]{1,10})\.dat(?:\.gz|\.lz4|\.zst)?")
LARGE_OBJECT_LIST = re.compile(r"blobs(?:_[0-9]{1,10})?\.toc")
LARGE_OBJECT_LINE = re.compile(rb"[0-9]{1,10} blob_[0-9]{1,10}\.dat\n?")
MAX_LINE_BYTES = 64


def unpack_archive(
    chunks: Iterator[bytes], into: Path, *, reserve: Callable[[int], None], stop: Callable[[], bool]
) -> Path:
    """Extract a decompressed tar stream into the directory `into`, and return that directory.

    `chunks` is consumed completely. `into` is created if necessary and must be empty. Before each write of n
    bytes, `stop()` is checked and `reserve(n)` is called, which must raise if they would not fit.

    Raise `DamagedArchive` if the stream is not an archive, or if a member would escape the directory, is not
    a regular file or occurs twice. Raise `ArchiveReadCancelled` on cancellation.
    """
    into.mkdir(mode=0o700, exist_ok=True)
    stream = ChunkStream(chunks)
    unpacker = _Unpacker(TarReader(stream), into, reserve, stop)
    unpacker.extract_all()
    for _ in stream.rest():
        unpacker.check_cancelled()
    unpacker.check()
    return into


class _Unpacker:
    def __init__(
        self, reader: TarReader, into: Path, reserve: Callable[[int], None], stop: Callable[[], bool]
    ) -> None:
        self._reader = reader
        self._into = into
        self._check_space = reserve
        self._stop = stop
        self._folder: str | None = None
        self._toc = ""

    def check_cancelled(self) -> None:
        if self._stop():
            raise ArchiveReadCancelled("Unpacking was cancelled.")

    def extract_all(self) -> None:
        while (member := self._reader.next()) is not None:
            self.check_cancelled()
            name = self._output_name(member)
            if name in TOC_NAMES:
                if self._toc:
                    raise DamagedArchive(f"The tar file has two tables of contents: {self._toc} and {name}.")
                self._toc = name
            if name:
                self._write(name, member)

    def check(self) -> None:
        """Validate the files from which pg_restore reads the names of other files."""
        if not self._toc:
            raise DamagedArchive("The tar file has no toc.dat, so it is not a directory archive.")
        with (self._into / self._toc).open("rb") as file:
            content = iter(lambda: file.read(PIECE_BYTES), b"")
            parse_toc(ChunkStream(decompress_chunks(content, TOC_NAMES[self._toc])).read)
        for path in self._into.iterdir():
            if LARGE_OBJECT_LIST.fullmatch(path.name):
                self._check_large_objects(path)

    def _output_name(self, member: TarMember) -> str:
        """Validate a member and return its output file name, or "" if pg_restore does not need it."""
        folder, name = split_member_path(member)
        if member.kind == "folder":
            folder, name = f"{folder}/{name}".strip("/"), ""
        if member.name.startswith("/") or "/" in folder or ".." in (folder, name):
            raise _unsafe_member_error(member, "would be written outside the target directory")
        if member.kind not in {"file", "folder"}:
            raise _unsafe_member_error(member, f"is a {member.kind}")
        known = name in TOC_NAMES or DATA_FILE.fullmatch(name) or LARGE_OBJECT_LIST.fullmatch(name)
        if not known:
            return ""
        if self._folder not in (None, folder):
            raise _unsafe_member_error(member, "is in a different directory from the other files")
        self._folder = folder
        return name

    def _write(self, name: str, member: TarMember) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
        try:
            descriptor = os.open(self._into / name, flags, 0o600)
        except FileExistsError as error:
            raise _unsafe_member_error(member, "appears twice") from error
        with open(descriptor, "wb", buffering=0) as file:
            while piece := self._reader.read(PIECE_BYTES):
                self.check_cancelled()
                self._check_space(len(piece))
                written = 0
                while written < len(piece):
                    written += file.write(piece[written:])

    def _check_large_objects(self, path: Path) -> None:
        with path.open("rb") as file:
            while line := file.readline(MAX_LINE_BYTES):
                if not LARGE_OBJECT_LINE.fullmatch(line):
                    raise DamagedArchive(
                        f"{path.name} in the archive is corrupt: one of its lines does not name a large "
                        "object file."
                    )
                self.check_cancelled()


def _unsafe_member_error(member: TarMember, reason: str) -> DamagedArchive:
    shown = ascii(member.name)[1:-1][:200]
    return DamagedArchive(
        f"The tar file was not unpacked: {shown} {reason}. pg_dump does not write such archives."
    )
