"""Dumping a server's global objects: roles, their settings and memberships, and tablespaces.

A database depends on these, but pg_dump does not include them.
"""

from __future__ import annotations

from pathlib import Path

from psycopg.conninfo import make_conninfo

from jobs.catalog.manifest import MAX_GLOBALS_BYTES
from jobs.databases.source import SourceDatabase
from jobs.pgtools.dump.flags import globals_argv
from jobs.pgtools.errors import ToolFailed
from jobs.pgtools.programs.process import ToolProcess, spawn
from jobs.processors.control import JobControl
from jobs.storage.base import limit_chunks


def dump_globals(
    source: SourceDatabase, folder: Path, environment: dict[str, str], control: JobControl
) -> tuple[bytes, str | None]:
    """Run `pg_dumpall --globals-only`, and return its output and a warning or None.

    If it fails, as it does on managed servers that deny access, return empty bytes and a warning. That does
    not fail the backup.
    """
    # libpq would parse a database name such as "host=... user=..." as a connection string, so quote it.
    dbname = make_conninfo("", dbname=source.conninfo.dbname)
    argv = globals_argv(source.toolset, dbname, role_passwords=source.facts.reads_role_passwords)
    try:
        child = spawn(argv, environment, cwd=folder, secrets=source.conninfo.secrets)
        with child, control.kill_on_stop(child.kill):
            sql = _read_output(child)
            child.check()
    except ToolFailed as error:
        control.check_tool(error)
        return b"", (
            f"The server's globals (roles) could not be saved: {error.message} The database can still be "
            "restored. On a new server, create its roles first or restore without them."
        )
    return sql, None


def _read_output(child: ToolProcess) -> bytes:
    sql = b"".join(limit_chunks(MAX_GLOBALS_BYTES, iter(lambda: child.stdout.read(65536), b"")))
    if len(sql) > MAX_GLOBALS_BYTES:
        raise ToolFailed("pg_dumpall", -1, "", f"the globals are larger than {MAX_GLOBALS_BYTES} bytes")
    return sql
