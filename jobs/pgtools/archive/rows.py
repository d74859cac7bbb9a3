"""Find out which data entries of an archive contain rows.

pg_dump writes a TABLE DATA entry for an empty table too, so only the data itself shows the difference.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator

import zstandard

from jobs.pgtools.archive import cancellation
from jobs.pgtools.archive.contents import Contents, split_member_path
from jobs.pgtools.archive.inputs import ChunkStream, prepend
from jobs.pgtools.archive.reader import ArchiveReader
from jobs.pgtools.archive.sizes import DATA_FILE
from jobs.pgtools.archive.tar import TarReader
from jobs.pgtools.archive.toc import read_toc

# The data of an empty table is at most an end marker, which is smaller than this with every compression.
MAX_EMPTY_BYTES = 128
DATA_BLOCK = b"\x01"  # BLK_DATA in pg_backup_archiver.h
ZLIB_OR_GZIP = 47
LZ4_HEADER_BYTES = 7
LZ4_UNCOMPRESSED = 1 << 31


def data_entries(contents: Contents, chunks: Iterator[bytes]) -> Iterator[tuple[int, bool]]:
    """Yield the dump id of each table data entry in an archive, and whether it has rows.

    `chunks` is the archive without its outer compression.
    """
    assert contents.toc is not None  # noqa: S101  plain SQL has no entries
    heads = (
        _custom_heads(ChunkStream(chunks)) if contents.format == "custom" else _tar_heads(ChunkStream(chunks))
    )
    for dump_id, head in heads:
        yield dump_id, len(head) > MAX_EMPTY_BYTES or not _is_empty(head, contents.toc.compression)


def _tar_heads(stream: ChunkStream) -> Iterator[tuple[int, bytes]]:
    reader = TarReader(stream)
    while (member := reader.next()) is not None:
        if member.kind == "file" and (name := DATA_FILE.fullmatch(split_member_path(member)[1])):
            yield int(name[1]), reader.read(MAX_EMPTY_BYTES + 1)


def _custom_heads(stream: ChunkStream) -> Iterator[tuple[int, bytes]]:
    """Yield the dump id and first bytes of each table's data block in a custom-format archive.

    Large objects follow the tables and end the search.
    """
    reader = ArchiveReader(stream.read)
    read_toc(reader)
    blocks = ChunkStream(prepend(reader.unread(), stream.rest()))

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
    except (zlib.error, zstandard.ZstdError, ValueError):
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
