"""Running pg_basebackup: its arguments, and its output as a compressed stream."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import zstandard

from jobs.pgtools.errors import CorruptArchive
from jobs.pgtools.wal.lsn import parse_lsn

READ_BYTES = 1 << 20
ZSTD_LEVEL, ZSTD_THREADS = 3, 2
# The tar ends with backup_manifest, which ends with the WAL ranges. The rest of it grows with the file count.
TAIL_BYTES = 64 * 1024
WAL_RANGES = re.compile(rb'.*\n"WAL-Ranges": (\[.*?\]),\n"Manifest-Checksum"', re.DOTALL)


@dataclass(frozen=True)
class WalRange:
    """The WAL that makes a base backup consistent. `timeline` is the one on which the range ends."""

    timeline: int
    start_lsn: int
    end_lsn: int


def basebackup_argv(bin_directory: Path, label: str) -> list[str]:
    """Return the command that writes a server's files, their WAL and their manifest to stdout as one tar.

    Only "fetch" and "none" work with stdout, and "none" waits forever if the server's archive_command fails.
    "fetch" reads the WAL at the end, so the caller must keep it from being recycled.
    """
    return [
        str(bin_directory / "pg_basebackup"),
        "--pgdata=-",
        "--format=tar",
        "--wal-method=fetch",
        "--checkpoint=fast",
        "--no-password",
        f"--label={label}",
    ]


class TarStream:
    """The output of one pg_basebackup. `bytes` is its size so far, and may be read from any thread."""

    def __init__(self) -> None:
        self.bytes = 0
        self._tail = b""

    def compress(self, first: bytes, rest: IO[bytes]) -> Iterator[bytes]:
        """Yield the tar as one zstd frame. `first` holds the bytes that were already read from `rest`."""
        settings = zstandard.ZstdCompressor(level=ZSTD_LEVEL, threads=ZSTD_THREADS, write_checksum=True)
        compressor = settings.compressobj()
        chunk = first
        while chunk:
            self.bytes += len(chunk)
            self._tail = (chunk if len(chunk) >= TAIL_BYTES else self._tail + chunk)[-TAIL_BYTES:]
            if packed := compressor.compress(chunk):
                yield packed
            chunk = rest.read(READ_BYTES)
        yield compressor.flush()

    def wal_range(self) -> WalRange:
        """Return the WAL range from the manifest of the finished tar, or raise `CorruptArchive`.

        A standby's backup has one range for each timeline that it followed meanwhile.
        """
        match = WAL_RANGES.match(self._tail)
        try:
            ranges = json.loads(match[1]) if match else []
            return WalRange(
                timeline=max(int(each["Timeline"]) for each in ranges),
                start_lsn=min(parse_lsn(each["Start-LSN"]) for each in ranges),
                end_lsn=max(parse_lsn(each["End-LSN"]) for each in ranges),
            )
        except (ValueError, LookupError, TypeError, AttributeError):
            raise CorruptArchive(
                "The output of pg_basebackup does not end with a valid backup manifest, so nothing was "
                "stored. Check that the connection reaches PostgreSQL directly."
            ) from None
