"""Database-level properties of a source: encoding, locale, settings, owner, comment and grants."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.archive.entry import Entry
from jobs.pgtools.archive.toc import Toc
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.script.errors import Interrupted
from jobs.pgtools.script.loader import Loader
from jobs.processors.at_target import creation
from jobs.processors.at_target.creation import Properties
from jobs.processors.at_target.landing import Landing
from jobs.processors.at_target.lock import Hold
from jobs.processors.control import Control

OF_DATABASE = "DATABASE "


def of_source(manifest: Mapping[str, Any], contents: Contents) -> Properties:
    """Return the source's encoding and locale from the manifest, or else from the archive.

    For plain SQL without a manifest they are unknown, and the server's defaults apply.
    """
    if manifest.get("encoding"):
        return Properties.from_manifest(manifest)
    found = contents.toc.database() if contents.toc is not None else None
    if found is None:
        return Properties()
    return Properties(found.encoding, found.locale_provider, found.collate, found.ctype, found.locale)


def owner_of_source(manifest: Mapping[str, Any], contents: Contents, flags: RestoreFlags) -> str:
    """Return the role that should own a new database, or "" if it is unknown.

    If owners are not restored, this is the role given by the "role" option, if any. That role must own the
    database to create objects in the schema public.
    """
    if not flags.restores_owners:
        return flags.role
    listed = contents.toc.entries if contents.toc is not None else ()
    owner = next((entry.owner for entry in listed if entry.kind == "DATABASE"), "")
    return owner or str(manifest.get("owner") or "")


def finish(
    hold: Hold,
    place: Landing,
    contents: Contents,
    settings: Mapping[str, Any],
    flags: RestoreFlags,
    mode: str,
    control: Control,
) -> list[str]:
    """Apply the source's database-level properties to a temporary database. Return warnings.

    An archive holds these properties as SQL, which is run against the temporary name. When a database is
    replaced, its grants are copied from the previous database later.
    """
    if not place.beside or flags.selects or flags.data_only:
        return []
    if contents.toc is None:
        return creation.apply_settings(hold.orders, place.conninfo.dbname, settings)
    return _apply(hold, place, contents.toc, flags, mode, control)


def _apply(
    hold: Hold, place: Landing, toc: Toc, flags: RestoreFlags, mode: str, control: Control
) -> list[str]:
    texts = [entry.definition for entry in toc.entries if _is_wanted(entry, flags, mode)]
    if not texts:
        return []
    script = f"{_connect(toc.dbname)}\n" + "\n".join(texts)
    with hold.open(place.conninfo.dbname) as session:
        loader = Loader(
            session,
            target_name=place.conninfo.dbname,
            single_transaction=False,
            accept_errors=True,
            on_progress=_silent,
            stop=control.stopped,
        )
        try:
            result = loader.run(iter([script.encode()]), before_commit=lambda: None)
        except Interrupted:
            control.check()
            raise
    return [f"Of the database's own properties: {problem}" for problem in result.first]


def _connect(name: str) -> str:
    r"""Return the \connect line that tells the loader which database the properties refer to.

    The name is quoted as pg_dump quotes it. Otherwise a name such as "host=..." would be read as a connection
    string.
    """
    escaped = name.replace("\\", "\\\\").replace("'", "\\'").replace('"', '""')
    return f"\\connect -reuse-previous=on \"dbname='{escaped}'\""


def _silent(line: int, words: str) -> None:
    """Ignore progress reports, because the script finishes almost immediately."""


def _is_wanted(entry: Entry, flags: RestoreFlags, mode: str) -> bool:
    if entry.kind == "DATABASE PROPERTIES":
        return True
    if not entry.name.startswith(OF_DATABASE):
        return False
    if entry.kind == "ACL":
        return mode == "new" and flags.restores_privileges
    return entry.kind == "COMMENT" and not flags.no_comments
