"""Reading a few leading columns of the system catalogs from their files, without a server (14 to 19).

The files of a base backup are not consistent, and visibility is ignored, so the result has old and
uncommitted rows and may lack others. It is only a guess at what the server holds.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

PAGE_BYTES = 8192
PAGE_HEADER = struct.Struct("=12xH10x")  # the end of the item pointers
ITEM_IS_NORMAL = 1
DATA_OFFSET_AT = 22  # in a row's header
MAP_HEADER = struct.Struct("=4xi")  # the number of entries
MAP_FILE = "pg_filenode.map"
FIRST_USER_OID = 16384


class Catalog(NamedTuple):
    oid: int
    columns: struct.Struct


DATABASES = Catalog(1262, struct.Struct("=I64s"))  # oid, name
SCHEMAS = Catalog(2615, struct.Struct("=I64s"))  # oid, name
INHERITANCE = Catalog(2611, struct.Struct("=II"))  # child, parent
INDEXES = Catalog(2610, struct.Struct("=II"))  # index, table
DEPENDENCIES = Catalog(2608, struct.Struct("=II16xc"))  # the object's catalog, the object, kind


def relations(major: int) -> Catalog:
    """Return pg_class, with the columns oid, name, schema, filenode, TOAST table and kind."""
    return Catalog(1259, struct.Struct(f"=I64sI16xI{20 if major >= 18 else 16}xI3xc"))


def read_rows(path: Path, catalog: Catalog) -> Iterator[tuple[Any, ...]]:
    with path.open("rb") as file:
        while len(page := file.read(PAGE_BYTES)) == PAGE_BYTES:
            (end,) = PAGE_HEADER.unpack_from(page)
            with suppress(struct.error, IndexError):  # a page that was copied while it changed
                for (item,) in struct.iter_unpack("=I", page[PAGE_HEADER.size : end]):
                    if (item >> 15) & 3 == ITEM_IS_NORMAL:
                        start = item & 0x7FFF
                        yield catalog.columns.unpack_from(page, start + page[start + DATA_OFFSET_AT])


def read_map(path: Path) -> dict[int, int]:
    """Return the filenodes, by OID, of the catalogs whose own row has none."""
    content = path.read_bytes()
    with suppress(struct.error):
        (count,) = MAP_HEADER.unpack_from(content)
        return dict(struct.iter_unpack("=II", content[MAP_HEADER.size : MAP_HEADER.size + 8 * count]))
    return {}


def name_of(column: bytes) -> str | None:
    """Return a name, or None unless it is valid UTF-8."""
    with suppress(UnicodeDecodeError):
        return column.partition(b"\0")[0].decode()
    return None
