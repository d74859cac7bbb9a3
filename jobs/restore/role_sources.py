"""Read what a backup, an upload or the source of a migration says about roles."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile

from jobs.catalog.artifact import BackupFile
from jobs.catalog.manifest import MAX_GLOBALS_BYTES
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive import cancellation, limits
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.inputs import close_chunks
from pgbr.postgres.dumpfiles.normalize.cluster import ClusterDatabase, read_globals
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.named_roles import NamedRoles, script_roles
from pgbr.postgres.restore.saved_roles import SavedRoles, parse_roles
from pgbr.storage.base import StoreError

# A user may be waiting. Only a job that creates roles reads a script to its end in any case.
SCAN_SECONDS = 3.0

ScriptReader = Callable[[], Generator[bytes]]


@dataclass
class SourceRoles:
    """A source's role definitions, and the roles that it names if it is a script.

    `saved` is None if there are no definitions, if the options need none, or if reading them failed with
    `error`. `in_script` is None until the script has been scanned, and `complete` says whether all of it was.
    """

    saved: SavedRoles | None = None
    error: str = ""
    script: ScriptReader | None = None
    flags: RestoreFlags = field(default_factory=RestoreFlags)
    in_script: NamedRoles | None = None
    complete: bool = True

    def scan(self, seconds: float | None = None) -> NamedRoles:
        """Return the roles in as much of the script as can be read in time. It is read at most once."""
        if self.in_script is None:
            self.in_script = NamedRoles()
            if self.script is not None:
                deadline = time.monotonic() + (seconds or SCAN_SECONDS)
                try:
                    with closing(self.script()) as chunks:
                        script_roles(_until(deadline, chunks), self.flags, self.in_script)
                except PgToolsError, StoreError, TimeoutError:  # The restore itself reports a corrupt file.
                    cancellation.check_cancelled()
                    self.complete = False
        return self.in_script


def read_source_roles(
    globals_sql: Callable[[], bytes] | None, script: ScriptReader | None, flags: RestoreFlags
) -> SourceRoles:
    """Read the role definitions, unless the options say that the target has other roles."""
    matter = flags.missing_roles == "create" or flags.wants_owners or flags.requires_grantees
    if globals_sql is None or not matter:
        return SourceRoles(script=script if flags.skip_unavailable_owners else None, flags=flags)
    try:
        saved = parse_roles(globals_sql())
    except (JobFailed, PgToolsError, StoreError) as error:
        cancellation.check_cancelled()
        return SourceRoles(error=str(error), script=script, flags=flags)
    return SourceRoles(saved if saved.roles else None, script=script, flags=flags)


def globals_reader(stored: BackupFile, contents: Contents) -> Callable[[], bytes] | None:
    """Return the function that reads the roles of a backup or a pg_dumpall file, or None if it has none."""
    if contents.is_cluster_dump:
        return partial(_read_cluster_globals, stored, contents)
    return stored.globals_sql if stored.has_globals else None


def script_reader(stored: BackupFile, contents: Contents) -> ScriptReader | None:
    """Return the function that reads a plain SQL dump, or None for an archive."""
    return partial(_read_dump, stored, contents) if contents.toc is None else None


def _read_cluster_globals(stored: BackupFile, contents: Contents) -> bytes:
    outer = takewhile(lambda layer: not isinstance(layer, ClusterDatabase), contents.layers)
    with closing(_read_dump(stored, replace(contents, layers=tuple(outer)))) as chunks:
        return read_globals(chunks, MAX_GLOBALS_BYTES)


def _read_dump(stored: BackupFile, contents: Contents) -> Generator[bytes]:
    """Yield a normalized dump. Until this is closed, the limits for uploads apply only if it is one."""
    raw = stored.read()
    try:
        with limits.lifted(not stored.is_upload):
            yield from contents.normalize(stored.decrypt_if_needed(raw))
    finally:
        close_chunks(raw)


def _until(deadline: float, chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        cancellation.check_cancelled()
        if time.monotonic() > deadline:
            raise TimeoutError
        yield chunk
