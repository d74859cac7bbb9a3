"""Decompressing the page images that `wal_compression` has compressed."""

from __future__ import annotations

import re
from functools import lru_cache

import lz4.block
import zstandard

# The bits of a block's `bimg_info`. Version 14 has only pglz, under another bit.
PGLZ_14, PGLZ, LZ4, ZSTD = 0x02, 0x04, 0x08, 0x10
LONG_MATCH = 18  # A pglz match of this length has another byte to add to it.
# The steps of each pglz control byte, from its lowest bit: a number of literal bytes, or 0 for a match.
LITERAL_RUNS = [[run.count("0") for run in re.findall("0+|1", f"{byte:08b}"[::-1])] for byte in range(256)]


def compression_of(info: int, major: int) -> int:
    """Return `PGLZ`, `LZ4` or `ZSTD`, or 0 for an image that is not compressed."""
    if major == 14:
        return PGLZ if info & PGLZ_14 else 0
    return info & (PGLZ | LZ4 | ZSTD)


def decompress_image(image: bytes, compression: int, limit: int) -> bytes:
    """Return the content of an image, of at most `limit` bytes. Raise `ValueError` if it is malformed."""
    try:
        if compression == LZ4:
            return bytes(lz4.block.decompress(image, uncompressed_size=limit))
        if compression == ZSTD:
            return zstandard.ZstdDecompressor().stream_reader(image).read(limit)
        return _pglz(image, limit) if compression else image
    except (lz4.block.LZ4BlockError, zstandard.ZstdError, IndexError) as error:
        raise ValueError("not a page image") from error


@lru_cache(maxsize=4)  # A value is compared with the row's previous version, and then with its next.
def _pglz(data: bytes, limit: int) -> bytes:
    """Each bit of a control byte announces a literal byte, or the length and distance of earlier output."""
    output = bytearray()
    position = 0
    end = len(data)
    while position < end and len(output) < limit:
        control = data[position]
        position += 1
        for literals in LITERAL_RUNS[control]:
            if literals:
                output += data[position : position + literals]
                position += literals
            elif position < end:
                first = data[position]
                length = (first & 0x0F) + 3
                distance = (first & 0xF0) << 4 | data[position + 1]
                position += 2
                if length == LONG_MATCH:
                    length += data[position]
                    position += 1
                start = len(output) - distance
                if start < 0 or not distance:
                    raise IndexError
                if length <= distance:
                    output += output[start : start + length]
                else:  # The match overlaps its own output.
                    output += (output[start:] * length)[:length]
    return bytes(output[:limit])
