"""Detection of truncated zstd data, which the streaming decompressor does not report.

This follows the frame and block layout in RFC 8878, section 3. The content of the blocks is left to the
decompressor.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator

from jobs.pgtools.errors import DamagedArchive

SKIPPABLE = range(0x184D2A50, 0x184D2A60)
RLE = 1
DICTIONARY_BYTES = (0, 1, 2, 4)
CONTENT_SIZE_BYTES = (0, 2, 4, 8)
CHECKSUM_BYTES = 4

# The generator yields n to be sent the next n bytes, or -n to skip n bytes and be sent b"".
FrameParser = Generator[int, bytes, None]


def require_whole_frames(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield chunks of zstd data unchanged, then raise `DamagedArchive` if the last frame is cut off."""
    walker = _FrameTracker()
    for chunk in chunks:
        walker.feed(chunk)
        yield chunk
    if not walker.between_frames:
        raise DamagedArchive("The zstd data break off before their end. Make or upload the file anew.")


class _FrameTracker:
    def __init__(self) -> None:
        self._walk = _parse_frame()
        self._requested = next(self._walk)
        self._held = b""
        self.between_frames = True

    def feed(self, chunk: bytes) -> None:
        at = 0
        while at < len(chunk):
            self.between_frames = False
            at = self._skip(chunk, at) if self._requested < 0 else self._take(chunk, at)

    def _skip(self, chunk: bytes, at: int) -> int:
        step = min(-self._requested, len(chunk) - at)
        self._requested += step
        if not self._requested:
            self._next(b"")
        return at + step

    def _take(self, chunk: bytes, at: int) -> int:
        step = min(self._requested - len(self._held), len(chunk) - at)
        self._held += chunk[at : at + step]
        if len(self._held) == self._requested:
            held, self._held = self._held, b""
            self._next(held)
        return at + step

    def _next(self, answer: bytes) -> None:
        try:
            self._requested = self._walk.send(answer)
        except StopIteration:
            self._walk = _parse_frame()
            self._requested = next(self._walk)
            self.between_frames = True


def _parse_frame() -> FrameParser:
    magic = int.from_bytes((yield 4), "little")
    if magic in SKIPPABLE:
        size = int.from_bytes((yield 4), "little")
        if size:
            yield -size
        return
    descriptor = (yield 1)[0]
    rest = _header_bytes(descriptor)
    if rest:
        yield -rest
    last = False
    while not last:
        block = int.from_bytes((yield 3), "little")
        last = bool(block & 1)
        size = 1 if block >> 1 & 3 == RLE else block >> 3
        if size:
            yield -size
    if descriptor >> 2 & 1:
        yield -CHECKSUM_BYTES


def _header_bytes(descriptor: int) -> int:
    """Return the number of bytes in a zstd frame header after its descriptor byte.

    These are the window, dictionary and content size fields.
    """
    single_segment = descriptor >> 5 & 1
    content_size = CONTENT_SIZE_BYTES[descriptor >> 6] or single_segment
    return (1 - single_segment) + DICTIONARY_BYTES[descriptor & 3] + content_size
