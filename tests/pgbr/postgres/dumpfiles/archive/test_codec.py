"""Decompression yields the complete data in small chunks, or fails."""

from __future__ import annotations

import gzip
import random
import tracemalloc
from collections.abc import Iterator

import pytest
import zstandard

from pgbr.postgres.client.errors import CorruptArchive
from pgbr.postgres.dumpfiles.archive.decompression import PIECE_BYTES, decompress_chunks, detect_codec

TEXT = b"COPY public.orders FROM stdin;\n" * 90_000
NOISE = random.Random(3).randbytes(300_000)  # noqa: S311
SKIPPED = b"\x5a\x2a\x4d\x18" + (5).to_bytes(4, "little") + b"hello"


def zstd(data: bytes, **parameters: int) -> bytes:
    settings = zstandard.ZstdCompressionParameters.from_level(3, **parameters)
    return zstandard.ZstdCompressor(compression_params=settings).compress(data)


def without_size(data: bytes) -> bytes:
    """Compress in streaming mode, in which the zstd frame has no content size."""
    packer = zstandard.ZstdCompressor(write_content_size=False, write_checksum=True).compressobj()
    return packer.compress(data) + packer.flush()


def cut(data: bytes, size: int = 4000) -> Iterator[bytes]:
    return (data[at : at + size] for at in range(0, len(data), size))


def whole(data: bytes, codec: str, size: int = 4000) -> bytes:
    return b"".join(decompress_chunks(cut(data, size), codec))


@pytest.mark.parametrize("data", [b"", b"x", TEXT, NOISE], ids=["nothing", "byte", "text", "noise"])
@pytest.mark.parametrize("size", [999, 1 << 22])
def test_gzip_and_zstd_data_is_detected_and_decompressed_to_the_original(data: bytes, size: int) -> None:
    for pack, codec in ((gzip.compress, "gzip"), (zstd, "zstd"), (without_size, "zstd")):
        packed = pack(data)
        assert detect_codec(packed) == codec
        assert whole(packed, codec, size) == data
    assert whole(data, "none", size) == data


def test_concatenated_gzip_members_and_zstd_frames_are_all_decompressed() -> None:
    assert whole(gzip.compress(b"one ") + gzip.compress(b"two") + bytes(1000), "gzip") == b"one two"
    frames = (
        SKIPPED + zstd(b"one ") + SKIPPED + without_size(b"two ") + zstd(b"") + zstd(b"three", window_log=20)
    )
    for size in (1, 7, 4000):
        assert whole(frames, "zstd", size) == b"one two three"
    assert detect_codec(frames) == "zstd"


@pytest.mark.parametrize("codec", ["gzip", "zstd"])
@pytest.mark.parametrize("data", [TEXT, NOISE, b"short"], ids=["text", "noise", "short"])
def test_gzip_or_zstd_data_truncated_at_any_offset_is_refused(data: bytes, codec: str) -> None:
    packs = [gzip.compress] if codec == "gzip" else [zstd, without_size]
    for pack in packs:
        packed = pack(data)
        for length in {3, 5, 9, 15, len(packed) // 2, len(packed) - 5, len(packed) - 1}:
            if 0 < length < len(packed):
                with pytest.raises(CorruptArchive):
                    whole(packed[:length], codec)


@pytest.mark.parametrize("codec", ["gzip", "zstd"])
def test_decompression_detects_a_flipped_bit_and_trailing_garbage(codec: str) -> None:
    packed = bytearray(gzip.compress(NOISE) if codec == "gzip" else without_size(NOISE))
    packed[len(packed) // 2] ^= 4
    with pytest.raises(CorruptArchive, match="corrupt"):
        whole(bytes(packed), codec)
    with pytest.raises(CorruptArchive):
        whole((gzip.compress(TEXT) if codec == "gzip" else zstd(TEXT)) + b"rubbish", codec)


def test_decompression_bomb_is_streamed_in_small_chunks_with_bounded_memory() -> None:
    empty = zstd(bytes(1 << 27))
    assert len(empty) < 1 << 15
    for packed, codec in ((empty, "zstd"), (gzip.compress(bytes(1 << 24)), "gzip")):
        tracemalloc.start()
        pieces = decompress_chunks([packed], codec)
        assert max(len(next(pieces)) for _ in range(12)) <= PIECE_BYTES
        assert tracemalloc.get_traced_memory()[1] < 8 * PIECE_BYTES
        tracemalloc.stop()


def test_zstd_frame_with_a_2_gib_window_is_refused() -> None:
    # Magic, then a frame without size whose window is 2 GiB: RFC 8878, 3.1.1.1.2.
    frame = b"\x28\xb5\x2f\xfd" + bytes([0, 21 << 3]) + bytes([1, 0, 0])
    with pytest.raises(CorruptArchive, match="128 MiB"):
        whole(frame, "zstd")


@pytest.mark.parametrize("head", [b"", b"\x1f", b"PGDMP", b"BZh9 is text", b"LZIP"])
def test_unknown_magic_bytes_are_detected_as_uncompressed(head: bytes) -> None:
    assert detect_codec(head) == "none"


def test_gzip_members_are_read_wherever_the_chunks_end() -> None:
    packed = gzip.compress(b"one") + gzip.compress(b"two")
    for at in range(1, len(packed)):
        assert b"".join(decompress_chunks([packed[:at], packed[at:]], "gzip")) == b"onetwo"
