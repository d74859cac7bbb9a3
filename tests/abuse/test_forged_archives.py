"""Decompression bombs and forged archives: reading them is bounded and can be cancelled."""

from __future__ import annotations

import struct
import tarfile
import tracemalloc
import zlib
from collections.abc import Callable
from functools import cache
from pathlib import Path

import lz4.frame
import pytest
import zstandard

from jobs.runtime.control import JobControl, Stop
from jobs.runtime.control import Stopped as JobStopped
from jobs.runtime.errors import as_job_failure
from pgbr.postgres.client.errors import CorruptArchive
from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.postgres.dumpfiles.archive.contents import inspect_dump
from pgbr.postgres.dumpfiles.archive.decompression import ZSTD_MAGIC, decompress_chunks
from pgbr.postgres.dumpfiles.archive.inputs import ArchiveReadCancelled
from pgbr.postgres.dumpfiles.archive.unpack import unpack_archive
from tests.pgbr.postgres.dumpfiles.archive import forge

BLOCK = 128 << 10  # zstd's largest block size
WINDOW_OF_1_MIB = bytes([10 << 3])
REPEATED_ZERO = ((BLOCK << 3) | (1 << 1)).to_bytes(3, "little") + b"\0"
LAST = ((BLOCK << 3) | (1 << 1) | 1).to_bytes(3, "little") + b"\0"
BOMB_BYTES = 16 << 30  # limits the duration of a failing test
BOMB = ZSTD_MAGIC + b"\0" + WINDOW_OF_1_MIB + REPEATED_ZERO * (BOMB_BYTES // BLOCK - 1) + LAST


def head_of(name: str) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = BOMB_BYTES
    return member.tobuf(tarfile.GNU_FORMAT)


TAR = zstandard.compress(head_of("README")) + BOMB  # two frames of one stream


def stopping_after(count: int) -> Callable[[], bool]:
    asked = iter(range(10**9))
    return lambda: next(asked) >= count


def test_decompressing_a_zstd_bomb_stops_on_cancellation() -> None:
    with cancellation.cancel_when(stopping_after(5)):
        pieces = decompress_chunks([BOMB], "zstd")
        sizes: list[int] = []
        with pytest.raises(ArchiveReadCancelled):
            sizes.extend(map(len, pieces))
    assert 0 < sum(sizes) <= 5 << 20


def test_inspecting_a_compressed_tar_bomb_stops_on_cancellation() -> None:
    with pytest.raises(ArchiveReadCancelled):
        inspect_dump(lambda _: iter([TAR]), len(TAR), stop=stopping_after(5))


def test_skipping_a_huge_unrelated_tar_member_stops_on_cancellation(tmp_path: Path) -> None:
    chunks = decompress_chunks([TAR], "zstd")
    with cancellation.cancel_when(stopping_after(5)), pytest.raises(ArchiveReadCancelled):
        unpack_archive(chunks, tmp_path / "dump", reserve=lambda _: None, stop=lambda: False)
    assert list((tmp_path / "dump").iterdir()) == []


def test_cancelled_job_stops_before_decompressing_a_bomb() -> None:
    control = JobControl()
    control.stop(Stop.CANCEL)
    with pytest.raises(JobStopped), as_job_failure(control):
        next(decompress_chunks([BOMB], "zstd"))


@cache
def bomb_in(kind: str) -> bytes:
    """Return a script that is followed by 16 MiB of comments."""
    script = b"SELECT 1;\n" + (b"-" * 1023 + b"\n") * (16 << 10)
    if kind == "lz4":  # in blocks that are larger than a piece
        return lz4.frame.compress(script, block_size=lz4.frame.BLOCKSIZE_MAX4MB)
    if kind in forge.COMPRESSORS:
        return (
            forge.COMPRESSORS[kind](script[:1034]) + forge.COMPRESSORS[kind](script[10 : 10 + (4 << 20)]) * 4
        )
    if kind == "tar":
        return zstandard.compress(forge.tar([("shop.sql", script)]))
    return forge.zipped([("shop.sql", script)], streamed=kind == "streamed zip")


@pytest.mark.parametrize("kind", ["bzip2", "xz", "lz4", "tar", "zip", "streamed zip"])
def test_every_compression_format_expands_in_bounded_chunks_and_can_be_cancelled(kind: str) -> None:
    bomb = bomb_in(kind)
    contents = inspect_dump(lambda _: iter([bomb]), len(bomb), upload=True)
    tracemalloc.start()
    try:
        assert max(map(len, contents.normalize([bomb]))) <= 1 << 20
        assert tracemalloc.get_traced_memory()[1] < 12 << 20
    finally:
        tracemalloc.stop()
    with cancellation.cancel_when(stopping_after(8)), pytest.raises(ArchiveReadCancelled):
        list(contents.normalize([bomb]))


def test_a_bomb_inside_a_zip_file_meets_the_ratio_limit() -> None:
    packed = forge.zipped([("shop.tar.zst", TAR)])
    with pytest.raises(CorruptArchive, match="1100 times its size"):
        inspect_dump(lambda _: iter([packed]), len(packed), upload=True)


def test_an_xz_dictionary_of_gigabytes_is_not_allocated() -> None:
    # The block header follows the 12 bytes of the stream header. Its fifth byte is the dictionary size.
    packed = forge.COMPRESSORS["xz"](b"SELECT 1;")
    header = packed[12:16] + bytes([38]) + packed[17:20]
    forged = packed[:12] + header + struct.pack("<I", zlib.crc32(header)) + packed[24:]
    with pytest.raises(CorruptArchive, match="128 MiB of memory: Memory usage limit"):
        next(decompress_chunks([forged], "xz"))


@pytest.mark.parametrize("streamed", [False, True])
@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("../1.dat", "outside"),
        ("..\\1.dat", "outside"),
        ("a/../../1.dat", "outside"),
        ("/1.dat", "outside"),
        ("b/1.dat", "different directory"),
        ("7.dat", "is a link"),
        ("blobs.toc", "does not name a large object"),
    ],
)
def test_zip_members_that_are_links_or_escape_the_directory_are_rejected(
    tmp_path: Path, name: str, words: str, streamed: bool
) -> None:
    packed = forge.zipped([("toc.dat", forge.toc()), (name, b"../secret")], streamed=streamed, link="7.dat")
    with pytest.raises(CorruptArchive, match=words):
        unpack_archive(iter([packed]), tmp_path / "dump", reserve=lambda _: None, stop=lambda: False)
    assert [path.name for path in tmp_path.iterdir()] == ["dump"]
    assert not any(path.is_symlink() for path in (tmp_path / "dump").iterdir())
