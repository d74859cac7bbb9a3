"""Describing the restore of a stored file, for both its check and its job."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.catalog.artifact import BackupFile
from jobs.restore.preflight.run import check_backup
from jobs.restore.prepare import RestoreSpec
from jobs.restore.role_sources import globals_reader, script_reader
from jobs.runtime.finding import Finding
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dump.scope import scope_of
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.toc import major_of
from pgbr.postgres.restore.flags import RestoreFlags


def restore_spec(stored: BackupFile, contents: Contents, flags: RestoreFlags, mode: str) -> RestoreSpec:
    return RestoreSpec(
        contents,
        flags,
        mode,
        stored.size,
        linkable=stored.store.supports_links and not stored.sealed,
        globals_sql=globals_reader(stored, contents),
        script=script_reader(stored, contents),
        source_major=major_of(str(stored.manifest.get("server_version", ""))),
        scope=scope_of(stored.copy.backup.flags).kind if stored.copy is not None else "",
        source_findings=(*check_backup(stored), *_layer_findings(contents)),
        stored=True,
        backup=stored.copy.backup if stored.copy is not None else None,
        database=stored.database,
        table_dump=stored.copy is not None and bool(stored.copy.backup.flags.get("tables")),
        omits_privileges=stored.copy is not None and bool(stored.copy.backup.flags.get("no_privileges")),
        missing_rows=MissingRows.from_manifest(stored.manifest),
        outside_objects=stored.outside_objects(),
    )


def _layer_findings(contents: Contents) -> Iterator[Finding]:
    for layer in contents.layers:
        if layer.warning:
            title, _, detail = layer.warning.partition(". ")
            yield Finding("warn", title.removesuffix("."), detail)
