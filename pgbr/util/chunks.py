"""Adapters for streams of byte chunks."""

import io
from collections.abc import Iterable, Iterator
from typing import Any


def split_chunks(chunks: Iterable[bytes], size: int) -> Iterator[bytes]:
    """Yield the same bytes in pieces of at most `size`."""
    for chunk in chunks:
        for start in range(0, len(chunk), size):
            yield chunk[start : start + size]


class ChunkReader(io.RawIOBase):
    """A file-like view of an iterable of chunks, for gzip and for pyrage, which reads 8 KiB at a time.

    `error` saves any exception that the iterable raised, because pyrage keeps only its message.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._chunk = io.BytesIO()
        self.count = 0
        self.error: BaseException | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        piece = self.read(len(buffer))
        buffer[: len(piece)] = piece
        return len(piece)

    def read(self, size: int = -1) -> bytes:
        if piece := self._chunk.read(size):
            return piece
        try:
            chunk = next(filter(None, self._chunks), b"")
        except BaseException as error:
            self.error = error
            raise
        self.count += len(chunk)
        self._chunk = io.BytesIO(chunk)
        return self._chunk.read(size)
