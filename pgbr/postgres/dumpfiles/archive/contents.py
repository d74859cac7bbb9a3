"""Inspection of a dump file: its format, compression, table of contents and table data.

`inspect_dump` reads as little of the file as possible. `data_entries` reads through it to find the tables
that have rows, because pg_dump writes a TABLE DATA entry for an empty table too.
"""

from __future__ import annotations

import math
import re
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, pairwise

import zstandard

from pgbr.postgres.client.errors import CorruptArchive, UnknownContent
from pgbr.postgres.dumpfiles.archive import cancellation, limits
from pgbr.postgres.dumpfiles.archive.container import (
    RESTORE_SCRIPT,
    TOC_NAMES,
    Container,
    SeveralDumps,
    container_type,
    list_names,
    split_member_path,
)
from pgbr.postgres.dumpfiles.archive.decompression import UNPACKED_RATIO, decompress_chunks, detect_codec
from pgbr.postgres.dumpfiles.archive.expansion import ExpansionGuard
from pgbr.postgres.dumpfiles.archive.file_type import detect_format, parse_versions
from pgbr.postgres.dumpfiles.archive.inputs import (
    ChunkStream,
    RangeOpener,
    RangeReader,
    close_chunks,
    never_stop,
)
from pgbr.postgres.dumpfiles.archive.reader import ArchiveReader
from pgbr.postgres.dumpfiles.archive.tar import ByteSource
from pgbr.postgres.dumpfiles.archive.toc import Toc, major_of, parse_toc, read_toc
from pgbr.postgres.dumpfiles.archive.zip import ZipReader
from pgbr.postgres.dumpfiles.normalize.cluster import ClusterDatabase, detect_cluster
from pgbr.postgres.dumpfiles.normalize.containers import Decompress, Extract
from pgbr.postgres.dumpfiles.normalize.detection import HEAD_BYTES, detect_layers, peek
from pgbr.postgres.dumpfiles.normalize.layer import Layer
from pgbr.postgres.dumpfiles.normalize.line_endings import detect_line_endings
from pgbr.postgres.dumpfiles.normalize.review import review_head
from pgbr.postgres.dumpfiles.normalize.terminal_output import require_valid_offsets

DATA_FILE = re.compile(r"([0-9]{1,10})\.dat(?:\.[a-z0-9]{1,4})?")
LARGE_OBJECT_FILE = re.compile(r"blob_([0-9]{1,10})\.dat(?:\.[a-z0-9]{1,4})?")

FORMAT_LABELS = {
    "custom": "custom archive",
    "tar": "tar archive",
    "directory": "directory archive",
    "plain": "plain SQL",
}
# Sizes only serve progress reports, which do not justify reading the headers of millions of large objects.
MAX_SIZED_MEMBERS = 20_000
MAX_NESTING = 4  # containers and compressions inside the outermost compression
DISK_OVERHEAD = 1.05

TOC_WITHOUT_DATA = (
    "This is the toc.dat of a directory archive, without its data files. Pack the whole directory with "
    "tar or zip, and use that file."
)

# The data of an empty table is at most an end marker, which is smaller than this with every compression.
MAX_EMPTY_BYTES = 128
DATA_BLOCK = b"\x01"  # BLK_DATA in pg_backup_archiver.h
ZLIB_OR_GZIP = 47
LZ4_HEADER_BYTES = 7
LZ4_UNCOMPRESSED = 1 << 31


@dataclass(frozen=True)
class Contents:
    """The format and table of contents of a dump file.

    - `format`: "custom", "tar" (pg_dump's tar format), "directory" or "plain".
    - `codec`: the compression of the whole file: "none", "gzip", "zstd", "bzip2", "xz" or "lz4".
    - `toc`: the table of contents, or None for plain SQL.
    - `sizes`: bytes of data in the file by dump id, where the format records them.
    - `plain_version`, `plain_server_version`: the versions of pg_dump and the server, from the header of a
      plain SQL dump.
    - `layers`: the steps that turn a decompressed upload into the dump, in order. A backup has none.
    - `container`: how a directory archive is packed: "tar" or "zip".
    - `reviewed`: whether this is an uploaded script, which must be loaded through `review_script`.
    - `plain_head`: the first 64 KiB of plain SQL.
    """

    format: str
    codec: str
    toc: Toc | None
    sizes: Mapping[int, int] = field(default_factory=dict)
    plain_version: str = ""
    plain_server_version: str = ""
    layers: tuple[Layer, ...] = ()
    container: str = "tar"
    reviewed: bool = False
    plain_head: bytes = field(default=b"", repr=False)

    def normalize(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the dump as pg_dump wrote it, given the decrypted chunks of the stored file.

        Some defects show only at the end, so read to the end before a restore takes effect.
        """
        streams = [decompress_chunks(chunks, self.codec)]
        for layer in self.layers:
            streams.append(layer.apply(streams[-1]))
        yield from streams.pop()
        for _ in chain.from_iterable(reversed(streams)):  # A layer may not need all of its input.
            pass

    @property
    def growth(self) -> float:
        """The estimated bytes that the dump takes on disk per byte of the stored file."""
        if self.toc and self.toc.compression != "none":  # Compressing it again saved next to nothing.
            return DISK_OVERHEAD
        ratio = UNPACKED_RATIO["gzip" if self.container == "zip" else self.codec]
        return max(DISK_OVERHEAD, ratio * math.prod(layer.growth for layer in self.layers))

    @property
    def is_cluster_dump(self) -> bool:
        """Whether the file is the output of pg_dumpall."""
        return any(isinstance(layer, ClusterDatabase) for layer in self.layers)

    @property
    def is_verbatim(self) -> bool:
        """Whether the file's bytes are the dump's bytes, so that it may be linked or read at an offset."""
        return self.codec == "none" and not self.layers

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
        text = FORMAT_LABELS[self.format]
        if self.codec != "none":
            text = f"{self.codec}-compressed {text}"
        if self.format == "directory":
            text += f" as a {self.container} file"
        if self.toc and self.toc.compression != "none":
            text += f", {self.toc.compression}"
        for layer in reversed(self.layers):
            text += f", {layer.description}"
        client, server = _short_version(self.client_version), _short_version(self.server_version)
        if client:
            text += f", written by pg_dump {client}"
        if server:
            text += f" from PostgreSQL {server}"
        return text


def inspect_dump(
    read: RangeOpener,
    size: int,
    *,
    seekable: bool = True,
    upload: bool = False,
    source_database: str | None = None,
    stop: Callable[[], bool] = never_stop,
) -> Contents:
    """Identify a dump of `size` bytes and read its table of contents.

    `read(start)` yields the dump's bytes from offset `start`. If `seekable` is false, it is called only once,
    with offset 0. Only an `upload` is examined for layers (see the package `normalize`). If it is a
    pg_dumpall file, it is read up to the start of `source_database` (see `ClusterDatabase`).

    Table data is neither read nor checked, apart from the first megabytes of an uploaded container. The
    exception is a zip file, or a compressed or non-seekable tar file, whose table of contents follows the
    data. That takes as long as reading the whole file.

    Raise `UnknownContent`, `CorruptArchive` or `NewerArchive` for a file that cannot be used, and
    `ArchiveReadCancelled` once `stop()` returns true.
    """
    with cancellation.cancel_when(stop), ExitStack() as resources:
        inspection = partial(_Inspection, read, size, seekable, upload, source_database, resources)
        try:
            return inspection().run()
        except SeveralDumps:
            if not seekable:
                raise
            # A directory archive in a tar file takes precedence over other files, as in earlier releases.
            with suppress(UnknownContent):
                if (contents := inspection(search=False).run()).format == "directory" and not contents.layers:
                    return contents
            raise


@dataclass
class _Inspection:
    """The state of one inspection, which removes a file's containers from the outside in."""

    read: RangeOpener
    size: int
    seekable: bool
    upload: bool
    source_database: str | None
    resources: ExitStack
    search: bool = True  # whether a single file in a tar file can be the dump
    codec: str = "none"
    layers: list[Layer] = field(default_factory=list)
    unread: list[Iterator[object]] = field(default_factory=list)  # the rest of each container

    def __post_init__(self) -> None:
        self.guard = ExpansionGuard(self.size)

    def run(self) -> Contents:
        chunks = self.read(0)
        self.resources.callback(close_chunks, chunks)
        head, stream = peek(chunks)
        self.codec = detect_codec(head)
        with limits.reinstated(self.codec != "none"):
            contents = self._unwrap(self.guard.watch(decompress_chunks(stream, self.codec)), chunks)
        if self.upload:
            # A small file is refused now for a defect near its end. For a large one, the restore finds it.
            with self.guard.look_ahead():
                for _ in chain.from_iterable(reversed(self.unread)):
                    pass
        return replace(contents, layers=tuple(self.layers))

    @property
    def _is_verbatim(self) -> bool:
        return self.codec == "none" and not self.layers

    def _further_growth(self, ratio: float) -> float:
        """Return what a compression ratio adds to the outer layers'. Compressing twice gains little."""
        outer = UNPACKED_RATIO[self.codec] * math.prod(layer.growth for layer in self.layers)
        return max(1.0, ratio / outer)

    def _unwrap(self, stream: Iterator[bytes], chunks: Iterator[bytes]) -> Contents:
        while len(self.layers) <= MAX_NESTING:
            head, stream = peek(stream)
            kind = container_type(head)
            if kind == "tar" and self.upload and detect_line_endings(head):
                return self._identify(stream)  # A terminal has shifted its members.
            if self.upload and (codec := detect_codec(head)) != "none":
                self.layers.append(Decompress(codec, self._further_growth(UNPACKED_RATIO[codec])))
                stream = self.guard.watch(self.layers[-1].apply(stream))
            elif kind == "tar" or (kind and self.upload):
                source: ByteSource = ChunkStream(stream)
                if ranged := kind == "tar" and self.seekable and self._is_verbatim:
                    close_chunks(chunks)
                    source = self.resources.enter_context(closing(RangeReader(self.read, self.size)))
                search = self.upload and (self.search or kind == "zip")
                container = Container(kind, source, search=search, watch=self.guard.watch)
                if contents := _inspect_members(container, self.codec, complete=ranged):
                    self.unread.append(iter(container.next, None))
                    return contents
                ratio = container.reader.ratio if isinstance(container.reader, ZipReader) else 1.0
                self.layers.append(Extract(kind, container.dumps[0], self._further_growth(ratio)))
                stream = self.guard.watch(container.only_dump())
                self.unread.append(stream)
            else:
                return self._identify(stream)
        raise UnknownContent(
            f"The file is packed or compressed more than {MAX_NESTING} times, which is the limit. Unpack it "
            "first."
        )

    def _identify(self, stream: Iterator[bytes]) -> Contents:
        if self.upload:
            layers, stream = detect_layers(stream)
            self.layers += layers
        start, stream = peek(stream)
        if self.upload and (cluster := detect_cluster(self.source_database, start)):
            self.layers.append(cluster)
            start, stream = peek(cluster.apply(stream, first_only=True))
        kind = detect_format(start)
        if kind == "plain":
            if self.upload:
                review_head(start, self.layers, complete=len(start) < HEAD_BYTES)
            client, server = parse_versions(start)
            return Contents(
                "plain", self.codec, None, {}, client, server, reviewed=self.upload, plain_head=start
            )
        if kind == "tar":  # It was hidden behind something that a layer removes.
            contents = _inspect_members(Container("tar", ChunkStream(stream), search=False), self.codec)
            assert contents is not None  # noqa: S101  # Only a search finds a single file.
            return contents
        toc = parse_toc(ChunkStream(stream).read)
        if toc.format != "custom":
            raise UnknownContent(TOC_WITHOUT_DATA)
        require_valid_offsets(toc, self.layers)
        return Contents(
            "custom", self.codec, toc, sizes_from_offsets(toc, self.size) if self._is_verbatim else {}
        )


def _inspect_members(reader: Container, codec: str, *, complete: bool = False) -> Contents | None:
    """Read the table of contents of a dump in a container, and detect its format: tar or directory.

    If `complete` is true, visit every member to collect sizes. Otherwise stop after the table of contents.
    Return None if the dump is a single file, which is then the current member.
    """
    toc: Toc | None = None
    found: dict[str, int] = {}
    flat = first = reader.kind == "tar"
    while (member := reader.next()) is not None:
        if reader.at_dump:
            return None
        directory, name = split_member_path(member)
        flat &= not directory
        if member.kind == "file" and name in TOC_NAMES and toc is None:
            first = not found
            toc = _read_toc_member(reader, TOC_NAMES[name])
            if not complete:
                break
        if member.kind == "file":
            found[name] = member.size
        # The format of an upload is known only at its end. In pgbr's own archives the order shows it.
        if toc and len(found) > MAX_SIZED_MEMBERS and name.startswith("blob_") and not limits.apply():
            found[RESTORE_SCRIPT] = 0
            break
    if toc is None:
        raise _no_dump_error(reader.kind, list(found))
    is_tar = flat and first and toc.compression == "none" and (RESTORE_SCRIPT in found or not complete)
    sizes = sizes_from_members(toc, found) if complete else {}
    return Contents("tar" if is_tar else "directory", codec, toc, sizes, container=reader.kind)


def _read_toc_member(reader: Container, codec: str) -> Toc:
    with limits.reinstated(codec != "none"):
        toc = parse_toc(ChunkStream(decompress_chunks(reader.content(), codec)).read)
    if toc.format == "custom":
        raise CorruptArchive(
            f"The toc.dat in this {reader.kind} file is a custom archive. Extract it and restore it directly."
        )
    return toc


def _no_dump_error(kind: str, names: list[str]) -> UnknownContent:
    if {"PG_VERSION", "backup_label"} & set(names):
        return UnknownContent(
            "This is a physical copy of a server's data directory, as written by pg_basebackup. It "
            "replaces a whole server and cannot be restored into a database. Use a dump from pg_dump."
        )
    return UnknownContent(
        f"This {kind} file contains no dump: it has no SQL script, no archive and no toc.dat. Its files: "
        f"{list_names(names) or 'none'}. If one of them is the dump, unpack it and use that file."
    )


def _short_version(version: str) -> str:
    match = re.match(r"[0-9]{1,3}(?:\.[0-9]{1,3}){0,2}[a-z0-9]{0,6}", version)
    return match[0] if match else ""


def data_entries(contents: Contents, chunks: Iterator[bytes]) -> Iterator[tuple[int, bool]]:
    """Yield the dump id of each table data entry in an archive, and whether it has rows.

    `chunks` is the archive as `Contents.normalize` yields it.
    """
    assert contents.toc is not None  # noqa: S101  plain SQL has no entries
    read_heads = _custom_heads if contents.format == "custom" else _member_heads
    for dump_id, head in read_heads(ChunkStream(chunks)):
        yield dump_id, len(head) > MAX_EMPTY_BYTES or not _is_empty(head, contents.toc.compression)


def _member_heads(stream: ChunkStream) -> Iterator[tuple[int, bytes]]:
    reader = Container.of_stream(stream, search=False)
    while (member := reader.next()) is not None:
        if member.kind == "file" and (name := DATA_FILE.fullmatch(split_member_path(member)[1])):
            yield int(name[1]), reader.read(MAX_EMPTY_BYTES + 1)


def _custom_heads(stream: ChunkStream) -> Iterator[tuple[int, bytes]]:
    """Yield the dump id and first bytes of each table's data block in a custom-format archive.

    Large objects follow the tables and end the search.
    """
    reader = ArchiveReader(stream.read)
    read_toc(reader)
    blocks = ChunkStream(chain([reader.unread()], stream.rest()))

    def integer() -> int:
        return int.from_bytes(blocks.read(1 + reader.int_size)[1:], "little")

    while blocks.read(1) == DATA_BLOCK:
        dump_id, head, remaining = integer(), b"", 0
        while len(head) <= MAX_EMPTY_BYTES and (length := integer()):
            piece = blocks.read(min(length, MAX_EMPTY_BYTES + 1))
            head, remaining = head + piece, length - len(piece)
        yield dump_id, head
        if len(head) > MAX_EMPTY_BYTES:
            blocks.skip(remaining)
            while length := integer():
                cancellation.check_cancelled()
                blocks.skip(length)


def _is_empty(data: bytes, compression: str) -> bool:
    try:
        if compression == "gzip":
            data = zlib.decompressobj(ZLIB_OR_GZIP).decompress(data)
        elif compression == "zstd":
            data = zstandard.ZstdDecompressor().decompressobj().decompress(data)
        elif compression == "lz4":
            data = _lz4_literals(data)
    except zlib.error, zstandard.ZstdError, ValueError:
        return False
    return data.strip(b"\n") in (b"", b"\\.")


def _lz4_literals(frame: bytes) -> bytes:
    """Return the content of an LZ4 frame whose blocks are too short to have been compressed."""
    content, at = b"", LZ4_HEADER_BYTES
    while size := int.from_bytes(frame[at : at + 4], "little"):
        if size < LZ4_UNCOMPRESSED:
            raise ValueError("the block is compressed")
        start, at = at + 4, at + 4 + size - LZ4_UNCOMPRESSED
        content += frame[start:at]
    return content


def sizes_from_offsets(toc: Toc, size: int) -> dict[int, int]:
    """Return data sizes by dump id for a custom archive of `size` bytes.

    pg_dump records data offsets only when its output is seekable. Raise `CorruptArchive` if an offset lies
    beyond the end of the archive.
    """
    starts = sorted((entry.data_at, entry.dump_id) for entry in toc.entries if entry.data_at is not None)
    if starts and starts[-1][0] >= size:
        raise CorruptArchive("The archive is truncated. Use another copy, or create the dump again.")
    return {dump_id: end - start for (start, dump_id), (end, _) in pairwise([*starts, (size, 0)])}


def sizes_from_members(toc: Toc, found: Mapping[str, int]) -> dict[int, int]:
    """Return data sizes by dump id for a directory or tar archive, given sizes by file name."""
    sizes: dict[int, int] = defaultdict(int)
    owners = _large_object_entries(toc)
    for name, size in found.items():
        if data := DATA_FILE.fullmatch(name):
            sizes[int(data[1])] += size
        elif (large := LARGE_OBJECT_FILE.fullmatch(name)) and owners:
            sizes[owners.get(int(large[1]), owners[0])] += size
    return {dump_id: size for dump_id, size in sizes.items() if dump_id in toc.by_id}


def _large_object_entries(toc: Toc) -> dict[int, int]:
    """Map each large object's OID to the BLOBS entry that holds its data.

    Key 0 is the fallback for unlisted OIDs. Before archive version 1.16 there is only one such entry.
    """
    owners: dict[int, int] = {}
    for entry in toc.entries:
        if entry.kind == "BLOBS":
            owners.setdefault(0, entry.dump_id)
            for of in entry.depends_on:
                listed = toc.by_id.get(of)
                if listed and listed.kind == "BLOB METADATA":
                    oids = listed.definition.split()
                    owners |= {int(oid): entry.dump_id for oid in oids if oid.isascii() and oid.isdigit()}
    return owners
