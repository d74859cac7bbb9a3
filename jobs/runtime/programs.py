"""Lookup and installation of PostgreSQL's server programs and client tools on this host."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from pathlib import Path

from django.conf import settings

from pgbr.postgres.client.programs import binaries
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.servers import features, locales
from pgbr.postgres.servers.extensions import Programs, ensure_programs
from pgbr.postgres.servers.os_user import Account
from pgbr.postgres.servers.server_tools import (
    ServerTools,
    ensure_readable,
    ensure_server_tools,
    find_server_tools,
)


def find_server_programs(major: int) -> ServerTools:
    """Return this host's PostgreSQL server programs for a major version, or raise `ClusterError`."""
    return find_server_tools(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))


def ensure_server_programs(major: int) -> ServerTools:
    """Return the PostgreSQL server programs for a major version, downloading them if necessary.

    Raise `ClusterError` on failure.
    """
    return ensure_server_tools(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))


def temporary_server_programs(
    major: int, account: Account | None, extensions: Collection[str] = (), *, only_dumps: bool = False
) -> Programs:
    """Return server programs that the account can run, with as many of `extensions` as can be provided.

    Raise `ClusterError` if there are none of this major version, and none can be downloaded.
    """
    folder = settings.PGTOOLS_FOLDER
    found = ensure_programs(
        major, extensions, folder, list(map(Path, settings.PGBR_PG_BIN)), only_dumps=only_dumps
    )
    return replace(found, tools=ensure_readable(found.tools, account, folder / "readable"))


def recovery_programs(major: int, account: Account | None, libraries: Collection[str] = ()) -> Programs:
    """Like `temporary_server_programs`, but prefer programs with `libraries`, and with lz4, zstd and ICU."""
    build = features.most_capable(installed_builds(), major, libraries)
    if build is None:
        return temporary_server_programs(major, account)
    return Programs(ensure_readable(build.tools, account, settings.PGTOOLS_FOLDER / "readable"), major)


def recovery_features() -> dict[str, list[str]]:
    """Return the build features of `recovery_programs` by major version, without downloading any."""
    return features.features_by_major(installed_builds())


def installed_builds(also: Iterable[Path] = ()) -> list[features.Build]:
    """Return this host's server programs, and those in the directories `also`."""
    return features.find_builds(settings.PGTOOLS_FOLDER, [*map(Path, settings.PGBR_PG_BIN), *also])


def provide_locales(names: Iterable[str], folder: Path) -> set[str]:
    """Call `locales.provide` with this host's cache."""
    return locales.provide(names, folder, settings.PGTOOLS_FOLDER / "locales")


def toolsets() -> list[Toolset]:
    """Return all sets of PostgreSQL client tools installed on this host."""
    return binaries.discover_toolsets(list(map(Path, settings.PGBR_PG_BIN)), settings.PGTOOLS_FOLDER)


def client_majors() -> list[int]:
    """Return the major versions of the PostgreSQL client tools on this host."""
    return sorted({tools.major for tools in toolsets()})


def toolsets_for(major: int, compression: str = "none") -> list[Toolset]:
    """Return all sets of PostgreSQL client tools, after installing a suitable one if there is none.

    A suitable set supports the server version `major` and `compression`. Raises `NoClientTools`.
    """
    return binaries.ensure_toolset(major, toolsets(), settings.PGTOOLS_FOLDER, compression)
