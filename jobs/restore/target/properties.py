"""Database-level properties of a source: encoding, locale, settings, owner, comment and grants."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.archive.entry import Entry
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.script.create_database import script_properties
from jobs.pgtools.script.errors import Interrupted
from jobs.pgtools.script.loader import ScriptLoader
from jobs.processors.control import JobControl
from jobs.restore.target import create
from jobs.restore.target.create import DatabaseProperties
from jobs.restore.target.destination import Destination
from jobs.restore.target.lock import TargetLock

DATABASE_ENTRY_PREFIX = "DATABASE "


def source_properties(manifest: Mapping[str, Any], contents: Contents) -> DatabaseProperties:
    """Return the source's encoding and locale from the manifest, or else from the dump.

    If neither names them, the server's defaults apply.
    """
    if manifest.get("encoding"):
        return DatabaseProperties.from_manifest(manifest)
    found = contents.toc.database() if contents.toc is not None else script_properties(contents.plain_head)
    if found is None:
        return DatabaseProperties()
    return DatabaseProperties(**asdict(found), required=contents.toc is not None)


def source_owner(manifest: Mapping[str, Any], contents: Contents, flags: RestoreFlags) -> str:
    """Return the role that should own a new database, or "" if it is unknown.

    If owners are not restored, this is the role given by the "role" option, if any. That role must own the
    database to create objects in the schema public.
    """
    if not flags.restores_owners:
        return flags.role
    listed = contents.toc.entries if contents.toc is not None else ()
    owner = next((entry.owner for entry in listed if entry.kind == "DATABASE"), "")
    return owner or str(manifest.get("owner") or "")


def apply_properties(
    lock: TargetLock,
    destination: Destination,
    contents: Contents,
    settings: Mapping[str, Any],
    flags: RestoreFlags,
    mode: str,
    control: JobControl,
) -> list[str]:
    """Apply the source's database-level properties to a temporary database. Return warnings.

    An archive holds these properties as SQL, which is run against the temporary name. When a database is
    replaced, its grants are copied from the previous database later.
    """
    if not destination.via_swap or flags.selects or flags.data_only:
        return []
    if contents.toc is None:
        return create.apply_settings(lock.maintenance_session, destination.conninfo.dbname, settings)
    entries = [entry for entry in contents.toc.entries if _should_apply(entry, flags, mode)]
    if not entries:
        return []
    texts = [entry.definition.encode() for entry in entries]
    if contents.toc.encoding == "SQL_ASCII":  # Decoding has escaped the bytes that are not valid UTF-8.
        texts = [b"SET client_encoding = 'SQL_ASCII';", *(entry.stored_definition for entry in entries)]
    script = b"\n".join([_connect_command(contents.toc.dbname).encode(), *texts])
    with lock.open_session(destination.conninfo.dbname) as session:
        loader = ScriptLoader(
            session,
            target_name=destination.conninfo.dbname,
            single_transaction=False,
            accept_errors=True,
            on_progress=lambda _line, _words: None,
            stop=control.stopped,
        )
        try:
            result = loader.run(iter([script]), before_commit=lambda: None)
        except Interrupted:
            control.check()
            raise
    return [f"A database property could not be restored: {problem}" for problem in result.first]


def _connect_command(name: str) -> str:
    r"""Return the \connect line that tells the loader which database the properties refer to.

    The name is quoted as pg_dump quotes it. Otherwise a name such as "host=..." would be read as a connection
    string.
    """
    escaped = name.replace("\\", "\\\\").replace("'", "\\'").replace('"', '""')
    return f"\\connect -reuse-previous=on \"dbname='{escaped}'\""


def _should_apply(entry: Entry, flags: RestoreFlags, mode: str) -> bool:
    if entry.kind == "DATABASE PROPERTIES":
        return True
    if not entry.name.startswith(DATABASE_ENTRY_PREFIX):
        return False
    if entry.kind == "ACL":
        return mode == "new" and flags.restores_privileges
    return entry.kind == "COMMENT" and not flags.no_comments
