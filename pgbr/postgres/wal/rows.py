"""Splitting a table's row into the stored values of its columns, which PostgreSQL calls datums.

A row is as the WAL logs it: a heap tuple from `t_infomask2` on. The layouts are those of htup_details.h and
varatt.h on a little-endian server.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from pgbr.postgres.wal.page_images import LZ4, PGLZ, decompress_image

OMITTED_BYTES = 18  # of a tuple's header
FLAGS_AT, HEADER_SIZE_AT, NULLS_AT = 2, 4, 5
HAS_NULLS = 0x01
HAS_VARIABLE_LENGTHS = 0x02
HAS_POINTERS = 0x04
POINTER_TAG, POINTER_BYTES = 0x01, 18
IS_COMPRESSED = 0x02
SIZE_BITS = 0x3FFFFFFF  # The other two name the compression.
LONG_HEADER = struct.Struct("=I")

Shape = tuple[int, int]  # a column's `attlen`, and its alignment in bytes
CHUNK_SHAPES = ((4, 4), (4, 4), (-1, 4))


class WrongLayout(ValueError):
    """A row does not have the given columns."""


class Pointer(NamedTuple):
    """The place of a value in the TOAST table, with its size before and after compression."""

    value_id: int
    plain_bytes: int
    stored_bytes: int


def data_of(row: bytes) -> bytes:
    return row[row[HEADER_SIZE_AT] - OMITTED_BYTES :]


def split_row(row: bytes, shapes: Sequence[Shape]) -> list[bytes | None]:
    """Return a row's datums, with None for NULL. It lacks any columns added after it was written."""
    datums: list[bytes | None] = []
    try:
        count, has_nulls = row[0] | (row[1] & 0x07) << 8, row[FLAGS_AT] & HAS_NULLS
        data, position = data_of(row), 0
        for number in range(count):
            if has_nulls and not row[NULLS_AT + number // 8] >> number % 8 & 1:
                datums.append(None)
                continue
            length, alignment = shapes[number]
            if length > 0 or not data[position]:  # Padding is zero, and a short header is not.
                position += -position % alignment
            if length < 0:
                length = _variable_length(data, position)
            datums.append(data[position : position + length])
            position += length
    except IndexError, struct.error:
        raise WrongLayout from None
    if position != len(data):
        raise WrongLayout
    return datums


def join_row(row: bytes, datums: Sequence[bytes | None], shapes: Sequence[Shape]) -> bytes:
    """Return a row with other datums, of which the same ones must be NULL."""
    data = bytearray()
    for datum, (length, alignment) in zip(datums, shapes, strict=False):
        if datum is None:
            continue
        if length > 0 or not datum[0] & 1:  # A short header and a pointer need no padding.
            data += bytes(-len(data) % alignment)
        data += datum
    return row[: row[HEADER_SIZE_AT] - OMITTED_BYTES] + data


def _variable_length(data: bytes, position: int) -> int:
    first = data[position]
    if first == POINTER_TAG:
        return POINTER_BYTES
    if first & 1:
        return first >> 1
    length: int = LONG_HEADER.unpack_from(data, position)[0] >> 2
    if length < LONG_HEADER.size:
        raise WrongLayout
    return length


def pointer_in(datum: bytes) -> Pointer | None:
    """Return the pointer that a datum of variable length holds in place of its value, if any."""
    if datum[0] != POINTER_TAG:
        return None
    size, stored, value_id = struct.unpack_from("=III", datum, 2)
    return Pointer(value_id, size - LONG_HEADER.size, stored & SIZE_BITS)


def is_compressed(datum: bytes) -> bool:
    return datum[0] & 3 == IS_COMPRESSED


def plain_size(datum: bytes) -> int:
    """Return the size of a datum of variable length, without its header and once it is decompressed."""
    if is_compressed(datum):
        return int(LONG_HEADER.unpack_from(datum, LONG_HEADER.size)[0] & SIZE_BITS)
    return len(datum) - (1 if datum[0] & 1 else LONG_HEADER.size)


def same_content(one: bytes, other: bytes) -> bool:
    """Compare two datums of variable length, whatever their headers and compression."""
    if plain_size(one) != plain_size(other):
        return False
    return one == other or content_of(one) == content_of(other)


def content_of(datum: bytes) -> bytes:
    size = plain_size(datum)
    if not is_compressed(datum):
        return datum[len(datum) - size :]
    return decompress_image(datum[8:], LZ4 if datum[7] >> 6 else PGLZ, size)


def split_chunk(row: bytes) -> tuple[int, int, bytes]:
    """Return the value's ID, the chunk's number and the content of a TOAST table's row."""
    _, _, content = split_row(row, CHUNK_SHAPES)
    if not content:
        raise WrongLayout
    value_id, number = struct.unpack_from("=II", data_of(row))
    return value_id, number, content_of(content)


def join_chunks(pointer: Pointer, chunks: Mapping[int, bytes]) -> bytes | None:
    """Return the datum that has the value itself, or None if a chunk is missing."""
    content = b"".join(chunks[number] for number in sorted(chunks))
    if len(content) != pointer.stored_bytes:
        return None
    flags = IS_COMPRESSED if pointer.stored_bytes < pointer.plain_bytes else 0
    return LONG_HEADER.pack((LONG_HEADER.size + len(content)) << 2 | flags) + content
