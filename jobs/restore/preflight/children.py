"""Pre-flight checks for tables whose rows are in other tables: partitions, child tables and chunks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from jobs.restore.preflight.compatibility import failure_level
from jobs.runtime.finding import Finding
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.columns import columns_of
from pgbr.postgres.dumpfiles.archive.relations import TABLES, RelationKey, Relations
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.chunks import CHUNK_SCHEMA
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import format_names

WHOLE_DATABASE = "Restore the whole database into a new one (`--mode new --as NAME`), and copy the rows."
# In older versions of TimescaleDB, the tables with compressed rows have an empty parent with this prefix.
COMPRESSED_PARENT = "_compressed_hypertable_"


def check_children(toc: Toc | None, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    """Report the selected tables that would return without all the rows that they showed in the source."""
    if toc is None:
        return
    has_catalog = "timescaledb" in toc.extensions()
    if not flags.selects and (has_catalog or not any(one.schema == CHUNK_SCHEMA for one in toc.entries)):
        return
    try:
        selected = _tables(toc, flags, mode)
        allowed = _tables(toc, replace(flags, tables=(), schemas=()), mode)
    except InvalidFlags:  # Another check reports it.
        return
    relations = Relations(toc)
    hypertables = {table for table, chunks in relations.chunks.items() if selected & {table, *chunks}}
    if hypertables and flags.tables:
        yield from _check_hypertables(toc, relations, hypertables, flags)
    elif hypertables and not has_catalog:
        yield Finding(
            "warn",
            f"Hypertables return as ordinary tables with child tables: {_names(hypertables)}",
            "The source has their chunks, but not TimescaleDB's catalog.",
            "To keep them hypertables, use a dump of the whole database.",
        )
    if (
        has_catalog
        and not (flags.tables or flags.schemas)
        and (excluded := relations.chunks.keys() - selected)
    ):
        yield Finding(
            failure_level(flags),
            f"A hypertable cannot be left out of the restore: {_names(excluded)}",
            "TimescaleDB's catalog would list tables that do not exist.",
            "Restore it too, and drop it afterwards.",
        )
    if outside := (relations.with_children(selected) & allowed) - selected:
        yield Finding(
            "warn",
            "Some tables return without the rows of their partitions, child tables or chunks",
            f"These are outside the selected schemas: {_names(outside)}.",
            "Select their schemas too, or restore the whole database, which TimescaleDB's hypertables need.",
        )


def _check_hypertables(
    toc: Toc, relations: Relations, hypertables: set[RelationKey], flags: RestoreFlags
) -> Iterator[Finding]:
    compressed = {table for table in hypertables if _may_be_compressed(toc, relations, table)}
    if flags.as_table and compressed:
        yield Finding(
            "stop",
            f"The hypertable {_names(compressed)} has compressed chunks",
            "Only TimescaleDB can read their rows, so the new table would lack them.",
            WHOLE_DATABASE,
        )
    elif not flags.as_table:
        copy = " From a backup, `--mode existing --as-table NAME` puts them into an ordinary table instead."
        yield Finding(
            "stop",
            f"`--table` cannot restore a hypertable: {_names(hypertables)}",
            "Its rows are in chunks, which need TimescaleDB's catalog.",
            WHOLE_DATABASE + ("" if compressed else copy),
        )


def _may_be_compressed(toc: Toc, relations: Relations, hypertable: RelationKey) -> bool:
    """Return whether a table of compressed rows has all the columns of the hypertable.

    Only the rows of TimescaleDB's catalog say to which hypertable such a table belongs.
    """
    names = {column.name for column in columns_of(toc, toc.by_id[relations.defined[hypertable]])}
    for entry in toc.entries:
        if (entry.kind, entry.schema) == ("TABLE", CHUNK_SCHEMA) and not entry.name.startswith(
            COMPRESSED_PARENT
        ):
            found = {column.name for column in columns_of(toc, entry)}
            if "_ts_meta_count" in found and names <= found:
                return True
    return False


def _tables(toc: Toc, flags: RestoreFlags, mode: str) -> set[RelationKey]:
    entries = restore_scope(toc, replace(flags, data_only=False, section=()), mode).toc.entries
    return {(entry.schema, entry.name) for entry in entries if entry.kind in TABLES}


def _names(keys: Iterable[RelationKey]) -> str:
    return format_names(map(".".join, keys))
