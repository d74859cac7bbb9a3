"""The names of TimescaleDB's chunks, which inherit from their hypertable and hold its rows."""

from __future__ import annotations

import re

CHUNK_SCHEMA = "_timescaledb_internal"
CHUNK_NAME = re.compile(r"_hyper_\d+_\d+_chunk")
CATALOG_SCHEMA = "_timescaledb_catalog"
# A chunk's compressed rows are in another table, which has this column besides those of the hypertable.
COMPRESSED_COLUMN = "_ts_meta_count"


def is_chunk(schema: str, name: str) -> bool:
    """Return whether a table that inherits from another is a chunk. Its schema or name may be customized."""
    return schema == CHUNK_SCHEMA or bool(CHUNK_NAME.fullmatch(name))
