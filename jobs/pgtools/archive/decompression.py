"""Detection and removal of a dump's outer compression, in bounded memory for untrusted input."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import IO, cast

import zstandard

from jobs.pgtools.archive import cancellation
from jobs.pgtools.archive.zstd_frames import require_whole_frames
from jobs.pgtools.errors import DamagedArchive

CODECS = ("none", "gzip", "zstd")
GZIP_MAGIC = b"\x1f\x8b\x08"
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
# The last three magic bytes of a skippable zstd frame. The first byte is 0x50 to 0x5f.
SKIPPABLE_MAGIC = b"\x2a\x4d\x18"
PIECE_BYTES = 1 << 20
# The default limit of `zstd -d`. Without a limit, a few bytes could demand gigabytes of memory.
MAX_WINDOW_BYTES = 1 << 27
WITH_GZIP_HEADER = 31


def detect_codec(head: bytes) -> str:
    """Detect a file's compression from its magic bytes: "gzip", "zstd" or "none".

    `head` is the file's first four or more bytes (all, if it is shorter).
    """
    if head.startswith(GZIP_MAGIC):
        return "gzip"
    if head.startswith(ZSTD_MAGIC) or (head[1:4] == SKIPPABLE_MAGIC and 0x50 <= head[0] <= 0x5F):
        return "zstd"
    return "none"


def decompress_chunks(chunks: Iterable[bytes], codec: str) -> Iterator[bytes]:
    """Yield the decompressed content in pieces of at most 1 MiB.

    Raise `DamagedArchive` if it cannot be decompressed. Raise `ArchiveReadCancelled` on cancellation, which
    is checked for every piece because a few kilobytes can expand to terabytes.
    """
    for piece in DECODERS[codec](chunks):
        cancellation.check_cancelled()
        yield piece


def _split_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        for start in range(0, len(chunk), PIECE_BYTES):
            yield chunk[start : start + PIECE_BYTES]


def _decompress_gzip(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Decompress consecutive gzip members, ignoring the zero padding that tapes and some tools add."""
    member = zlib.decompressobj(WITH_GZIP_HEADER)
    complete = True
    for chunk in chunks:
        while chunk:
            if complete:
                if not chunk.lstrip(b"\0"):
                    break
                member, complete = zlib.decompressobj(WITH_GZIP_HEADER), False
            piece = _inflate(member, chunk)
            if piece:
                yield piece
            complete = member.eof
            chunk = member.unused_data if complete else member.unconsumed_tail
    if not complete:
        yield from _flush_member(member)


def _flush_member(member: zlib._Decompress) -> Iterator[bytes]:
    """Yield a gzip member's buffered output after the input has ended, and raise if it is truncated."""
    while not member.eof:
        piece = _inflate(member, member.unconsumed_tail)
        if not piece and not member.eof:
            raise DamagedArchive("The gzip data break off before their end. Make or upload the file anew.")
        yield piece


def _inflate(member: zlib._Decompress, data: bytes) -> bytes:
    try:
        return member.decompress(data, PIECE_BYTES)
    except zlib.error as error:
        raise DamagedArchive(f"The gzip data are damaged: {error}. Make or upload the file anew.") from error


class _ChunkFile:
    """A file-like view of an iterator of chunks, for zstandard to read from."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._left = b""

    def read(self, size: int) -> bytes:
        if not self._left:
            self._left = next(self._chunks, b"")
        piece, self._left = self._left[:size], self._left[size:]
        return piece


def _decompress_zstd(chunks: Iterable[bytes]) -> Iterator[bytes]:
    decoder = zstandard.ZstdDecompressor(max_window_size=MAX_WINDOW_BYTES)
    source = cast(IO[bytes], _ChunkFile(_split_chunks(require_whole_frames(chunks))))
    with decoder.stream_reader(source, read_across_frames=True) as reader:
        while True:
            try:
                piece = reader.read(PIECE_BYTES)
            except zstandard.ZstdError as error:
                raise DamagedArchive(
                    f"The zstd data are damaged or need more than {MAX_WINDOW_BYTES >> 20} MiB of "
                    f"memory: {error}."
                    " Make or upload the file anew."
                ) from error
            if not piece:
                return
            yield piece


DECODERS: dict[str, Callable[[Iterable[bytes]], Iterator[bytes]]] = {
    "none": _split_chunks,
    "gzip": _decompress_gzip,
    "zstd": _decompress_zstd,
}
