"""Detection and removal of a dump's outer compression, in bounded memory for untrusted input."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from compression import zstd
from functools import partial
from typing import Protocol

import lz4.frame

from pgbr.postgres.client.errors import CorruptArchive
from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.util.chunks import ChunkReader, split_chunks

GZIP_MAGIC = b"\x1f\x8b\x08"
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
# The last three magic bytes of a skippable zstd frame. The first byte is 0x50 to 0x5f.
SKIPPABLE_MAGIC = b"\x2a\x4d\x18"
PIECE_BYTES = 1 << 20
# The default limit of `zstd -d`. Without a limit, a few bytes could demand gigabytes of memory.
MAX_WINDOW_BYTES = 1 << 27
ZSTD_LIMITS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: MAX_WINDOW_BYTES.bit_length() - 1}
TRUNCATED = "The {} data is truncated. Create or upload the file again."
CORRUPT = "The {} data is corrupt{}: {}. Create or upload the file again."
NEEDS_MEMORY = f" or needs more than {MAX_WINDOW_BYTES >> 20} MiB of memory"
OTHER_MAGIC = {
    "bzip2": re.compile(rb"BZh[1-9](?:1AY&SY|\x17rE8P\x90)"),  # then a block, or the end of the stream
    "xz": re.compile(rb"\xfd7zXZ\x00"),
    "lz4": re.compile(rb"\x04\x22\x4d\x18"),
}
XZ_MEMORY_BYTES = MAX_WINDOW_BYTES + PIECE_BYTES  # the dictionary and the decoder's state
# Decoders copy their unused input at the end of each stream, so they get little at a time.
INPUT_BYTES = 64 << 10
# The assumed bytes of content per compressed byte.
UNPACKED_RATIO = {"none": 1.0, "gzip": 6.0, "zstd": 6.0, "bzip2": 8.0, "xz": 8.0, "lz4": 4.0}


def detect_codec(head: bytes) -> str:
    """Detect a file's compression from its magic bytes: a key of `DECODERS`.

    `head` is the file's first ten or more bytes (all, if it is shorter).
    """
    if head.startswith(GZIP_MAGIC):
        return "gzip"
    if head.startswith(ZSTD_MAGIC) or (head[1:4] == SKIPPABLE_MAGIC and 0x50 <= head[0] <= 0x5F):
        return "zstd"
    return next((codec for codec, magic in OTHER_MAGIC.items() if magic.match(head)), "none")


def decompress_chunks(chunks: Iterable[bytes], codec: str) -> Iterator[bytes]:
    """Yield the decompressed content in pieces of at most 1 MiB.

    Raise `CorruptArchive` if it cannot be decompressed. Raise `ArchiveReadCancelled` on cancellation, which
    is checked for every piece because a few kilobytes can expand to terabytes.
    """
    for piece in DECODERS[codec](chunks):
        cancellation.check_cancelled()
        yield piece


def _decompress_gzip(chunks: Iterable[bytes]) -> Iterator[bytes]:
    try:
        # The buffer keeps a member's header whole where it spans two chunks.
        with gzip.open(io.BufferedReader(ChunkReader(chunks), INPUT_BYTES)) as file:
            yield from iter(partial(file.read, PIECE_BYTES), b"")
    except EOFError as error:
        raise CorruptArchive(TRUNCATED.format("gzip")) from error
    except (gzip.BadGzipFile, zlib.error) as error:
        raise CorruptArchive(CORRUPT.format("gzip", "", error)) from error


class _Decoder(Protocol):
    """The interface that the incremental decoders of zstd, bz2, lzma and lz4 share."""

    @property
    def eof(self) -> bool: ...

    @property
    def needs_input(self) -> bool: ...

    @property
    def unused_data(self) -> bytes | None: ...

    def decompress(self, data: bytes, max_length: int) -> bytes: ...


def _decompress_streams(
    codec: str, create: Callable[[], _Decoder], chunks: Iterable[bytes]
) -> Iterator[bytes]:
    """Decompress consecutive streams, as parallel compressors write them, ignoring zero padding."""
    decoder: _Decoder | None = None
    for chunk in split_chunks(chunks, INPUT_BYTES):
        while chunk := chunk if decoder else chunk.lstrip(b"\0"):
            cancellation.check_cancelled()
            decoder = decoder or create()
            yield from _decode_chunk(codec, decoder, chunk)
            chunk, decoder = (decoder.unused_data or b"", None) if decoder.eof else (b"", decoder)
    if decoder:
        raise CorruptArchive(TRUNCATED.format(codec))


def _decode_chunk(codec: str, decoder: _Decoder, data: bytes) -> Iterator[bytes]:
    while not decoder.eof:
        try:
            piece, data = decoder.decompress(data, PIECE_BYTES), b""
        except (zstd.ZstdError, OSError, lzma.LZMAError, RuntimeError) as error:  # of each codec in turn
            memory = NEEDS_MEMORY if codec in ("zstd", "xz") else ""
            raise CorruptArchive(CORRUPT.format(codec, memory, error)) from error
        if piece:
            yield piece
        elif decoder.needs_input:  # lz4 also says so while it still has output.
            return


DECODERS: dict[str, Callable[[Iterable[bytes]], Iterator[bytes]]] = {
    "none": partial(split_chunks, size=PIECE_BYTES),
    "gzip": _decompress_gzip,
    "zstd": partial(_decompress_streams, "zstd", partial(zstd.ZstdDecompressor, options=ZSTD_LIMITS)),
    "bzip2": partial(_decompress_streams, "bzip2", bz2.BZ2Decompressor),
    "xz": partial(_decompress_streams, "xz", partial(lzma.LZMADecompressor, lzma.FORMAT_XZ, XZ_MEMORY_BYTES)),
    "lz4": partial(_decompress_streams, "lz4", lz4.frame.LZ4FrameDecompressor),
}
