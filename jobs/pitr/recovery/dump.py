"""Dumping one database of a recovered server into the job's scratch directory."""

from __future__ import annotations

import hashlib
import shutil
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Protocol

from jobs.backup.dump import Dump
from jobs.backup.globals import dump_globals
from jobs.backup.sink import Sink
from jobs.catalog.artifact import BackupFile
from jobs.databases.source import SourceDatabase, inspect_source
from jobs.pitr.recovery.reading import APPLICATION_NAME, roll_back_prepared, with_extensions
from jobs.pitr.recovery.replay import Recovered
from jobs.pitr.recovery.skipped_relations import MAX_SKIPPED_TABLES
from jobs.pitr.recovery.temporary_server import explain_failure
from jobs.queue.job import Job
from jobs.restore.preflight.money import SOURCE_KEY
from jobs.restore.processor import RestoreSource
from jobs.runtime import scratch
from jobs.runtime.control import JobControl, Stop
from jobs.runtime.interface import JobFailed
from jobs.runtime.progress_writer import ByteMeter, report_progress
from jobs.target.text_formats import MONETARY
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import decode_name, name_bytes
from pgbr.postgres.client.errors import PgToolsError, ToolFailed
from pgbr.postgres.client.programs.process import spawn
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.missing_rows import MissingRows, find_missing_rows
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.postgres.servers.os_user import LocalServerError
from pgbr.storage.local.store import LocalStore
from pgbr.storage.object_names import globals_key
from pgbr.util.text import format_names, quote_identifier

# Unlogged tables are empty. Without data entries, an in-place restore leaves the live rows alone.
DUMP_FLAGS = DumpFlags(no_unlogged_table_data=True)
NOT_UNPACKED = f"""
SELECT {name_bytes("nspname")}, {name_bytes("relname")}
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
WHERE relkind = 'r' AND pg_catalog.pg_stat_file(pg_catalog.pg_relation_filepath(c.oid), true) IS NULL
"""  # noqa: S608
OWNERS_MONETARY = """
SELECT pg_catalog.split_part(entry, '=', 2)
FROM pg_catalog.pg_database d, pg_catalog.pg_db_role_setting s, pg_catalog.unnest(s.setconfig) AS entry
WHERE d.datname = pg_catalog.current_database() AND s.setdatabase IN (0, d.oid) AND s.setrole IN (0, d.datdba)
    AND pg_catalog.starts_with(entry, 'lc_monetary=')
ORDER BY s.setrole = 0, s.setdatabase = 0 LIMIT 1
"""


class Request(Protocol):
    """The options and the mode of a restore, which decide whose rows are dumped."""

    @property
    def flags(self) -> RestoreFlags: ...

    @property
    def mode(self) -> str: ...


def dump_database(
    job: Job,
    recovered: Recovered,
    name: str,
    request: Request | None,
    folder: Path,
    control: JobControl,
) -> RestoreSource:
    """Dump what the requested restore needs of the database `name` into `folder`, and return it.

    Without a request, dump all of it. If the dump needs an extension's library, the server is restarted with
    programs that have it, which may be downloaded. Raises `JobFailed`, `Stopped`, `StoreError` or `OSError`.
    """
    try:
        return with_extensions(
            recovered, name, partial(_dump, job, recovered, name, request, folder, control)
        )
    except (PgToolsError, LocalServerError) as error:
        control.check()
        message = f'The recovered database "{name}" could not be dumped. {error}'
        raise JobFailed(explain_failure(recovered.server, message), log=getattr(error, "log", "")) from error


def dump_definitions(recovered: Recovered, name: str, folder: Path, control: JobControl) -> BackupFile:
    """Dump only the definitions of a database, with money in the locale C. Raise `PgToolsError`."""
    folder.mkdir(exist_ok=True)
    flags = replace(DUMP_FLAGS, schema_only=True)
    source = inspect_source(recovered.login.replace_database(name), flags, folder, APPLICATION_NAME, control)
    path = folder / "definitions.dump"
    environment = source.environment(folder, APPLICATION_NAME)
    environment["PGOPTIONS"] = f"{environment.get('PGOPTIONS', '')} -c lc_monetary=C"
    options = ["--schema-only", "--format=custom", "--encoding=UTF8", f"--file={path}"]
    child = spawn([str(source.toolset.tool("pg_dump")), *options], environment, cwd=folder, stdout=False)
    with child, control.kill_on_stop(child.kill):
        child.check()
    store = LocalStore(folder, name="the worker's temporary directory")
    return BackupFile(store, path.name, path.stat().st_size, "", {}, recovered=True)


def _dump(
    job: Job,
    recovered: Recovered,
    name: str,
    request: Request | None,
    folder: Path,
    control: JobControl,
) -> RestoreSource:
    shutil.rmtree(folder, ignore_errors=True)  # It is left from an attempt without an extension's library.
    folder.mkdir()
    login = recovered.login.replace_database(name)
    unlogged, absent, monetary = _prepare(login, folder)
    source = inspect_source(login, DUMP_FLAGS, folder, APPLICATION_NAME, control)
    dumper = _Dumper(job, source, folder, control)
    dump_flags = DUMP_FLAGS
    if request is not None and request.flags.selects:
        outline = dumper.run("outline.dump", replace(DUMP_FLAGS, schema_only=True)).contents().toc
        assert outline is not None  # noqa: S101  # The custom format has a table of contents.
        skipped = _unselected_tables(outline, request, source, absent)
        dump_flags = replace(DUMP_FLAGS, exclude_table_data=tuple(skipped.values()))
        unlogged = [table for table in unlogged if table not in skipped]
        weights = {table: size for table, size in source.weights.items() if table not in skipped}
        dumper.source = replace(source, weights=weights)
    stored = dumper.add_roles(dumper.run("recovered.dump", dump_flags))
    monetary = monetary or recovered.server.source_settings.get(MONETARY, "")
    # The recovered server's default time zone is not the source's.
    manifest = stored.manifest | {"database": stored.database | {SOURCE_KEY: monetary, "timezone": ""}}
    stored = replace(stored, manifest=manifest | MissingRows(unlogged).as_manifest())
    warnings = [*recovered.route.warnings, *dumper.warnings]
    if unlogged:
        warnings.append(
            f"The WAL does not contain the rows of unlogged tables, so none were recovered for "
            f"{format_names(unlogged)}."
        )
    return RestoreSource([stored], stored.contents(stop=control.stopped), warnings)


def _prepare(login: Conninfo, folder: Path) -> tuple[list[str], set[str], str]:
    """Roll back prepared transactions, whose locks would block the dump.

    Return the unlogged tables, those that were not unpacked, and the lc_monetary that overrides the server's
    for the owner, or "".
    """
    with login.connect(folder, APPLICATION_NAME) as session:
        roll_back_prepared(session)
        (monetary,) = session.execute(OWNERS_MONETARY).fetchone() or ("",)
        unlogged = find_missing_rows(session, DumpFlags(), in_recovery=True).unlogged
        absent = {".".join(map(decode_name, row)) for row in session.execute(NOT_UNPACKED)}
        return list(unlogged), absent, decode_name(monetary)


def _unselected_tables(
    toc: Toc, request: Request, source: SourceDatabase, absent: set[str]
) -> dict[str, str]:
    """Return a pg_dump pattern by "schema.table" for the absent or large tables that will not be loaded."""
    flags = replace(request.flags, data_only=False, section=())
    selected = restore_scope(toc, flags, request.mode).toc.by_id
    # A name in another encoding would have to be converted for pg_dump's command line.
    any_name = source.facts.encoding == "UTF8"
    patterns = {
        name: f"{quote_identifier(entry.schema)}.{quote_identifier(entry.name)}"
        for entry in toc.entries
        if entry.kind == "TABLE" and entry.dump_id not in selected
        if (name := f"{entry.schema}.{entry.name}").isascii() or any_name
    }
    largest = sorted(patterns, key=lambda name: (name not in absent, -source.weights.get(name, 0)))
    return {name: patterns[name] for name in largest[:MAX_SKIPPED_TABLES]}


class _Dumper:
    def __init__(self, job: Job, source: SourceDatabase, folder: Path, control: JobControl) -> None:
        self.job, self.source, self.folder, self.control = job, source, folder, control
        self.store = LocalStore(folder, name="the worker's temporary directory")
        self.environment = source.environment(folder, APPLICATION_NAME)
        self.warnings: list[str] = []

    def run(self, key: str, flags: DumpFlags) -> BackupFile:
        # The dump has a separate control, so that a full disk can stop it without stopping the job.
        own = JobControl()
        dump = Dump(self.source, flags, self.folder, self.environment, own, None)
        dump.guard.has_other_users = False
        try:
            with (
                self.control.kill_on_stop(lambda: own.stop(self.control.why or Stop.CANCEL)),
                scratch.guard_free_space(self.folder, lambda: own.stop(Stop.CANCEL)),
                self.store.writer(key) as writer,
            ):
                sink = Sink(writer, own, ByteMeter(None, own.wait))
                with report_progress(self.job, self.control, dump):
                    dump.run(sink)
                writer.commit()
        except ToolFailed as error:
            self.control.check_tool(error)
            raise
        facts = self.source.facts
        database = asdict(facts) | {"settings": facts.database_settings, "table_bytes": self.source.weights}
        manifest = {"server_version": facts.version, "database": database}
        return BackupFile(self.store, key, sink.size, sink.sha256, manifest, recovered=True)

    def add_roles(self, stored: BackupFile) -> BackupFile:
        """Save the server's roles next to the dump, so that the restore can create missing ones."""
        content, warning = dump_globals(self.source, self.folder, self.environment, self.control)
        if warning:
            self.warnings.append(warning)
            return stored
        self.store.put_bytes(globals_key(stored.key), content)
        manifest = stored.manifest | {"globals_sha256": hashlib.sha256(content).hexdigest()}
        return replace(stored, manifest=manifest, has_globals=True)
