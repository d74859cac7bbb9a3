"""Discovery of the PostgreSQL client tools on this machine, and the choice of tools for a server.

pg_dump refuses to dump a newer server, and an archive written by a newer client may not load into an older
server. The server's own major version is therefore preferred, then the next newer one. An older client is
never used.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from pgbr.invocation import command
from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs.install import install_toolset
from pgbr.postgres.client.programs.toolset import Toolset, probe_toolset
from pgbr.postgres.servers.server_tools import (
    INSTALLABLE,
    download_advice,
    installed_directories,
)
from pgbr.postgres.versions import UNCONFIRMED_DOWNLOADS

__all__ = ["INSTALLABLE", "Toolset", "install_toolset", "probe_toolset"]  # re-exported

# conda-forge builds older versions without lz4 and zstd.
FIRST_WITH_ALL_CODECS = 17
SYSTEM_GLOBS = (
    "/usr/lib/postgresql/*/bin",
    "/usr/pgsql-*/bin",
    "/usr/libexec/postgresql*",
    "/opt/homebrew/opt/postgresql@*/bin",
    "/opt/homebrew/opt/libpq/bin",
    "/usr/local/opt/postgresql@*/bin",
    "/usr/local/opt/libpq/bin",
)


def discover_toolsets(extra: Sequence[Path] = (), installed: Path | None = None) -> list[Toolset]:
    """Return all usable toolsets on this machine, one per directory, most trusted origin first.

    `extra` lists the directories configured in PGBR_PG_BIN, and `installed` is where `install_toolset` puts
    its files. Directories without a complete, working set are skipped. Call `probe_toolset` to find out why.
    """
    toolsets: dict[tuple[int, int], Toolset] = {}
    for directory in _candidate_directories(extra, installed):
        try:
            status = directory.stat()
        except OSError:
            continue
        if (identity := (status.st_dev, status.st_ino)) not in toolsets:
            with suppress(NoClientTools):
                toolsets[identity] = probe_toolset(directory)
    return list(toolsets.values())


def choose_toolset(server_major: int, toolsets: Sequence[Toolset]) -> Toolset:
    """Return the toolset of the server's major version, or else of the next newer one.

    The newest minor release wins, then the first in `toolsets`. Raise `NoClientTools` if all are older than
    the server.
    """
    usable = [toolset for toolset in toolsets if toolset.major >= server_major]
    if usable:
        return min(usable, key=lambda toolset: (toolset.major, -toolset.version[1]))
    raise NoClientTools(
        f"The server runs PostgreSQL {server_major}, and pg_dump must be at least that version. Client "
        f"tools found: {_format_majors(toolsets)}. {install_advice(server_major)}"
    )


def ensure_toolset(
    major: int, toolsets: Sequence[Toolset], installed: Path, compression: str = "none"
) -> list[Toolset]:
    """Install PostgreSQL client tools if none of `toolsets` fits, and return the resulting list.

    Tools fit if they are of version `major` or newer and support `compression`. Nothing is installed if pgbr
    cannot install the required version. Raise `NoClientTools` if the installation fails.
    """

    def fits(tools: Toolset) -> bool:
        return tools.major >= major and compression in tools.compressors

    to_install = major_to_install(major, compression)
    if any(map(fits, toolsets)) or to_install not in INSTALLABLE:
        return list(toolsets)
    try:
        return [*toolsets, install_toolset(to_install, installed)]
    except NoClientTools as error:
        raise NoClientTools(
            f"This requires the client tools of PostgreSQL {to_install} or newer. Client tools found: "
            f"{_format_majors(toolsets)}. {error}"
        ) from error


def major_to_install(major: int, compression: str = "none") -> int:
    """Return the PostgreSQL major version to install for a server version and compression method.

    This is the oldest version from `major` on that conda-forge builds with that method.
    """
    return max(major, INSTALLABLE[0] if compression in ("none", "gzip") else FIRST_WITH_ALL_CODECS)


def install_advice(major: int) -> str:
    """Return the sentence that tells the user how to get the client tools of a major version."""
    if major > INSTALLABLE[-1]:
        return (
            f"pgbr cannot download version {major}. Install postgresql-client-{major} on every worker, or "
            "add the directory of those tools to PGBR_PG_BIN."
        )
    if major in UNCONFIRMED_DOWNLOADS:
        return download_advice(major)
    major = major_to_install(major)
    return (
        f"Run `{command(f'pgtools install {major}')}`, install postgresql-client-{major}, or add the "
        "directory of those tools to PGBR_PG_BIN."
    )


def _format_majors(toolsets: Sequence[Toolset]) -> str:
    return ", ".join(sorted({str(toolset.major) for toolset in toolsets}, key=int)) or "none"


def _candidate_directories(extra: Sequence[Path], installed: Path | None) -> Iterator[Path]:
    yield from extra
    for pattern in SYSTEM_GLOBS:
        yield from map(Path, sorted(glob.glob(pattern)))  # Path.glob is several times slower
    yield from (Path(entry) for entry in os.get_exec_path() if os.path.isabs(entry))
    if installed is not None:
        yield from installed_directories(installed)
