"""The files of an incremental base backup, which hold only the changed pages of a relation's file.

The layout is that of basebackup_incremental.h in PostgreSQL 17 to 19: a header, padding, and the pages.
"""

from __future__ import annotations

import re
import struct
from array import array
from collections.abc import Callable
from typing import NamedTuple

from pgbr.postgres.client.errors import CorruptArchive

MAGIC = 0xD3AE1F0D
HEAD = struct.Struct("=III")  # the magic number, the number of pages, and the truncation length in pages
NAME = re.compile(r"((?:base|global|pg_tblspc)/(?:.*/)?)INCREMENTAL\.([^/]+)")
LABEL_LINES = re.compile(rb"^INCREMENTAL FROM (?:LSN|TLI): .*\n", re.M)


class Geometry(NamedTuple):
    """A server's page size, and the size at which a relation continues in another file."""

    block_bytes: int
    file_bytes: int


class Header(NamedTuple):
    """`raw` is all that precedes the pages, which are written after the file is cut to `kept_blocks`."""

    raw: bytes
    kept_blocks: int
    blocks: array[int]

    def length(self, geometry: Geometry) -> int:
        """Return the size of the combined file.

        After a relation was truncated, some minor releases give its earlier files a length beyond their end.
        """
        kept = min(self.kept_blocks * geometry.block_bytes, geometry.file_bytes)
        return max(kept, (max(self.blocks, default=-1) + 1) * geometry.block_bytes)


def is_incremental(name: str) -> bool:
    return NAME.fullmatch(name) is not None


def combined_name(name: str) -> str:
    """Return the path of the file that an incremental one changes."""
    return NAME.sub(r"\1\2", name)


def read_header(read: Callable[[int], bytes], size: int, block_bytes: int) -> Header:
    """Read an incremental file of `size` bytes up to its first page. Raise `CorruptArchive`."""
    raw = read(min(size, HEAD.size))
    magic, count, kept_blocks = HEAD.unpack(raw) if len(raw) == HEAD.size else (0, 0, 0)
    end, pages_at = HEAD.size + 4 * count, size - count * block_bytes
    if magic != MAGIC or not end <= pages_at < end + block_bytes:
        raise CorruptArchive("The base backup has an incremental file in an unknown format.")
    raw += read(pages_at - HEAD.size)
    return Header(raw, kept_blocks, array("I", raw[HEAD.size : end]))
