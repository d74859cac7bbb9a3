"""Detection of a dump's format, compression and table of contents, reading as little as possible."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

from jobs.pgtools.archive import cancellation, plain
from jobs.pgtools.archive.decompression import decompress_chunks, detect_codec
from jobs.pgtools.archive.file_type import detect_format
from jobs.pgtools.archive.inputs import (
    ChunkStream,
    RangeOpener,
    RangeReader,
    close_chunks,
    never_stop,
    prepend,
)
from jobs.pgtools.archive.sizes import sizes_from_members, sizes_from_offsets
from jobs.pgtools.archive.tar import TarMember, TarReader
from jobs.pgtools.archive.toc import Toc, major_of, parse_toc
from jobs.pgtools.errors import DamagedArchive, UnknownContent

HEAD_BYTES = 64 << 10
TOC_NAMES = {"toc.dat": "none", "toc.dat.gz": "gzip", "toc.dat.zst": "zstd"}
# pg_dump --format=tar adds this file, and a directory archive does not have it.
RESTORE_SCRIPT = "restore.sql"
FORMAT_LABELS = {
    "custom": "custom archive",
    "tar": "tar archive",
    "directory": "directory archive as a tar file",
    "plain": "plain SQL",
}
MAX_NAMES_SHOWN = 5
# gzip cannot exceed this ratio. Without a limit, zstd input could keep expanding for days.
MAX_RATIO = 1100
MIN_DECOMPRESSED_LIMIT = 64 << 20


@dataclass(frozen=True)
class Contents:
    """The format and table of contents of a dump file.

    - `format`: "custom", "tar" (pg_dump's tar format), "directory" (packed as a tar file) or "plain".
    - `codec`: the compression of the whole file: "none", "gzip" or "zstd".
    - `toc`: the table of contents, or None for plain SQL.
    - `sizes`: bytes of data in the file by dump id, where the format records them.
    - `plain_version`, `plain_server_version`: the versions of pg_dump and the server, from the header of a
      plain SQL dump.
    """

    format: str
    codec: str
    toc: Toc | None
    sizes: Mapping[int, int] = field(default_factory=dict)
    plain_version: str = ""
    plain_server_version: str = ""

    @property
    def server_version(self) -> str:
        return self.toc.server_version if self.toc else self.plain_server_version

    @property
    def client_version(self) -> str:
        return self.toc.client_version if self.toc else self.plain_version

    @property
    def server_major(self) -> int | None:
        """Return the major version of the dumped server, or None if it is unknown."""
        return major_of(self.server_version)

    def in_words(self) -> str:
        """Describe the dump's format, compression and versions in one line.

        An example is "custom archive, zstd, made by pg_dump 17.6 from PostgreSQL 16.4".
        """
        around = f"{self.codec}-compressed " if self.codec != "none" else ""
        inside = f", {self.toc.compression}" if self.toc and self.toc.compression != "none" else ""
        return around + FORMAT_LABELS[self.format] + inside + self._origin()

    def _origin(self) -> str:
        client, server = _short_version(self.client_version), _short_version(self.server_version)
        client_text = f", made by pg_dump {client}" if client else ""
        return client_text + (f" from PostgreSQL {server}" if server else "")


def inspect_dump(
    read: RangeOpener, size: int, *, jumps: bool = True, stop: Callable[[], bool] = never_stop
) -> Contents:
    """Identify a dump of `size` bytes and read its table of contents.

    `read(start)` yields the dump's bytes from offset `start`. If `jumps` is false, it is called only once,
    with offset 0.

    Table data is neither read nor checked. The exception is a compressed or non-seekable tar file whose table
    of contents follows the data, which takes as long as reading the whole file.

    Raise `UnknownContent`, `DamagedArchive` or `NewerArchive` for a file that cannot be used, and
    `ArchiveReadCancelled` once `stop()` returns true.
    """
    with cancellation.cancel_when(stop):
        return _inspect(read, size, jumps)


def _inspect(read: RangeOpener, size: int, jumps: bool) -> Contents:
    chunks = read(0)
    try:
        raw = ChunkStream(chunks)
        head = raw.read(HEAD_BYTES)
        codec = detect_codec(head)
        stream = ChunkStream(_limit_expansion(decompress_chunks(prepend(head, raw.rest()), codec), size))
        start = stream.read(HEAD_BYTES)
        kind = detect_format(start)
        whole = ChunkStream(prepend(start, stream.rest()))
        if kind == "plain":
            client, server = plain.parse_versions(start)
            return Contents("plain", codec, None, plain_version=client, plain_server_version=server)
        if kind == "custom":
            toc = parse_toc(whole.read)
            if toc.format != "custom":
                raise UnknownContent(TOC_WITHOUT_DATA)
            return Contents("custom", codec, toc, sizes_from_offsets(toc, size) if codec == "none" else {})
        if codec != "none" or not jumps:
            return _inspect_tar(TarReader(whole), codec, complete=False)
    finally:
        close_chunks(chunks)
    ranged = RangeReader(read, size)
    try:
        return _inspect_tar(TarReader(ranged), codec, complete=True)
    finally:
        ranged.close()


TOC_WITHOUT_DATA = (
    "This is the toc.dat of a directory archive without the files that belong to it. Pack the whole folder"
    " with tar, and take that."
)


def _inspect_tar(reader: TarReader, codec: str, *, complete: bool) -> Contents:
    """Read the table of contents of a dump in a tar file, and detect its format: tar or directory.

    If `complete` is true, visit every member to collect sizes. Otherwise stop after the table of contents.
    """
    toc: Toc | None = None
    found: dict[str, int] = {}
    flat = first = True
    while (member := reader.next()) is not None:
        folder, name = split_member_path(member)
        flat &= not folder
        if member.kind == "file" and name in TOC_NAMES and toc is None:
            first = not found
            toc = _read_toc_member(reader, TOC_NAMES[name])
            if not complete:
                break
        if member.kind == "file":
            found[name] = member.size
    if toc is None:
        raise _no_dump_error(list(found))
    own = flat and first and toc.compression == "none" and (RESTORE_SCRIPT in found or not complete)
    sizes = sizes_from_members(toc, found) if complete else {}
    return Contents("tar" if own else "directory", codec, toc, sizes)


def split_member_path(member: TarMember) -> tuple[str, str]:
    """Split a member's path into its directory ("" if there is none) and its file name."""
    path = member.name.removeprefix("./")
    folder, _, name = path.rpartition("/")
    return folder, name


def _read_toc_member(reader: TarReader, codec: str) -> Toc:
    content = iter(lambda: reader.read(1 << 18), b"")
    toc = parse_toc(ChunkStream(decompress_chunks(content, codec)).read)
    if toc.format == "custom":
        raise DamagedArchive("The toc.dat in this tar file is a custom archive. Restore that by itself.")
    return toc


def _no_dump_error(names: list[str]) -> UnknownContent:
    if {"PG_VERSION", "backup_label"} & set(names):
        return UnknownContent(
            "This is a physical copy of a server's data directory, as pg_basebackup makes it. It replaces a"
            " whole server and cannot be restored into a database; pgbr needs a dump of pg_dump."
        )
    shown = ", ".join(ascii(name)[1:-1] for name in names[:MAX_NAMES_SHOWN]) or "nothing"
    more = " and more" if len(names) > MAX_NAMES_SHOWN else ""
    return UnknownContent(
        f"This tar file holds no dump: there is no toc.dat in it, but {shown}{more}. Pack the folder that"
        " pg_dump --format=directory made, or take the file of pg_dump --format=tar as it is."
    )


def _limit_expansion(pieces: Iterator[bytes], size: int) -> Iterator[bytes]:
    """Yield decompressed pieces, and raise `DamagedArchive` if they look like a decompression bomb.

    The limit on their total size is proportional to the compressed `size`.
    """
    left = MIN_DECOMPRESSED_LIMIT + MAX_RATIO * size
    for piece in pieces:
        left -= len(piece)
        if left < 0:
            raise DamagedArchive(
                f"The file decompresses to more than {MAX_RATIO} times its size, as no dump does."
                " Decompress it before you hand it in, if it is one."
            )
        yield piece


def _short_version(version: str) -> str:
    match = re.match(r"[0-9]{1,3}(?:\.[0-9]{1,3}){0,2}[a-z0-9]{0,6}", version)
    return match[0] if match else ""
