"""Find out which tables and rows a backup, an upload or the source of a migration provides."""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from jobs.catalog.artifact import BackupFile
from jobs.databases.source import SourceDatabase, source_session
from pgbr.postgres import fingerprint
from pgbr.postgres.client.errors import PgToolsError, QueryFailed
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dumpfiles.archive import cancellation, limits
from pgbr.postgres.dumpfiles.archive.contents import MAX_EMPTY_BYTES, Contents, data_entries
from pgbr.postgres.dumpfiles.archive.inputs import close_chunks
from pgbr.postgres.dumpfiles.inventory import Inventory, archive_inventory, qualified_name
from pgbr.postgres.dumpfiles.script.inventory import scan_script
from pgbr.postgres.introspect.live_tables import has_rows, list_tables
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.storage.base import StopCheck, StoreError

# A user is waiting for the check. Tables that are not reached in this time are reported as unverified.
SCAN_SECONDS = 8.0
EMPTY_TABLE_BYTES = 8192  # on the server, an empty table takes at most the first page of its TOAST index
EMPTY_BLOCK_BYTES = 2 * MAX_EMPTY_BYTES  # in an archive, with the headers of the block

log = logging.getLogger(__name__)


def backup_file_inventory(stored: BackupFile, contents: Contents, stop: StopCheck) -> Inventory:
    """Return which tables a backup or upload contains, and which of them have rows.

    The dump's data is read only if the recorded row counts leave doubt.
    """
    inventory = archive_inventory(contents.toc) if contents.toc else Inventory(complete=False)
    _apply_fingerprint(inventory, stored)
    if contents.toc is None or None in inventory.rows.values():
        with limits.lifted(stored.copy is not None):
            _scan(inventory, stored, contents, stop)
    if not inventory.complete:
        _apply_fingerprint(inventory, stored)
    if contents.toc:
        threshold = EMPTY_TABLE_BYTES if stored.manifest else EMPTY_BLOCK_BYTES
        for entry in contents.toc.entries:
            key = entry.schema, entry.name
            if inventory.rows.get(key, False) is None and contents.sizes.get(entry.dump_id, 0) > threshold:
                inventory.rows[key] = True
    return inventory


def _apply_fingerprint(inventory: Inventory, stored: BackupFile) -> None:
    recorded = fingerprint.parse_fingerprint(stored.manifest.get("fingerprint"))
    counts = recorded.rows if recorded and not recorded.own_snapshot else {}
    counts |= dict.fromkeys(MissingRows.from_manifest(stored.manifest).unlogged, 0)
    keys = inventory.rows if inventory.complete else inventory.tables
    for key in keys:
        if inventory.rows.get(key) is None and qualified_name(key) in counts:
            inventory.rows[key] = counts[qualified_name(key)] > 0


def _scan(inventory: Inventory, stored: BackupFile, contents: Contents, stop: StopCheck) -> None:
    deadline = time.monotonic() + SCAN_SECONDS
    raw = stored.read(stop=stop)
    try:
        with cancellation.cancel_when(lambda: stop() or time.monotonic() > deadline):
            chunks = contents.normalize(stored.decrypt_if_needed(raw, stop=stop))
            if contents.toc is None:
                inventory.tables_complete = False
                scan_script(chunks, inventory)
                return
            unknown = {
                entry.dump_id: (entry.schema, entry.name)
                for entry in contents.toc.entries
                if entry.kind == "TABLE DATA" and inventory.rows[entry.schema, entry.name] is None
            }
            for dump_id, rows in data_entries(contents, chunks):
                if dump_id in unknown:
                    inventory.rows[unknown.pop(dump_id)] = rows
                if not unknown:
                    return
    except (PgToolsError, StoreError) as error:  # if the file is corrupt, the restore itself reports that
        log.info("stopped reading %s for the pre-flight check: %s", stored.key, error)
    finally:
        close_chunks(raw)


def migration_inventory(
    source: SourceDatabase, flags: DumpFlags, outline: Contents, folder: Path, application_name: str
) -> Inventory:
    """Return which tables a migration's dump will contain, and which of them have rows.

    `outline` is the schema-only dump of the source database.
    """
    assert outline.toc is not None  # noqa: S101  an outline is always an archive
    inventory = archive_inventory(outline.toc)
    if flags.section and "pre-data" not in flags.section:
        inventory.tables.clear()
    if not flags.dumps_rows():
        return inventory
    inventory.complete = False
    with suppress(QueryFailed), source_session(source.conninfo, folder, application_name) as connection:
        tables = list_tables(connection).values()
        if source.counted:
            dumped = [table for table in tables if qualified_name(table.key) in source.weights]
            inventory.rows, inventory.complete = has_rows(connection, dumped), True
        unlogged = set(source.missing_rows.unlogged)  # A standby has none of their rows.
        inventory.rows |= {table.key: False for table in tables if qualified_name(table.key) in unlogged}
    return inventory


def restored_part(inventory: Inventory, contents: Contents, flags: RestoreFlags, mode: str) -> Inventory:
    """Reduce a dump's inventory of tables and rows to those that the restore options select.

    Raises `InvalidFlags`.
    """
    if contents.toc is None:
        return inventory
    part = archive_inventory(restore_scope(contents.toc, flags, mode).toc)
    tables = inventory.tables & part.tables
    # The outline of a migration has no data entries, so the rows of its tables follow the definitions.
    all_sections = replace(flags, data_only=False, schema_only=False, section=())
    selected = archive_inventory(restore_scope(contents.toc, all_sections, mode).toc)
    keys = (selected.tables | selected.rows.keys()) if flags.selects else inventory.rows.keys()
    rows = {key: rows for key, rows in inventory.rows.items() if key in keys} if flags.restores_rows else {}
    return Inventory(
        tables,
        rows,
        part.extensions,
        dropped=set(tables) if flags.clean else set(),
        complete=inventory.complete or not flags.restores_rows,
    )
