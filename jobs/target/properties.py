"""The properties with which a source's database is created: encoding, locale and owner."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from jobs.target.create import DatabaseProperties
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.script.create_database import script_properties
from pgbr.postgres.restore.flags import RestoreFlags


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

    If owners are unknown or not restored, this is the role given by the "role" option, if any. That role must
    own the database to create objects in the schema public.
    """
    if not flags.wants_owners:
        return flags.role
    listed = contents.toc.entries if contents.toc is not None else ()
    owner = next((entry.owner for entry in listed if entry.kind == "DATABASE"), "")
    return owner or str(manifest.get("owner") or flags.role)
