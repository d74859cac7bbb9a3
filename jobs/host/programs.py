"""Lookup and installation of PostgreSQL's server programs and client tools on this host."""

from __future__ import annotations

from pathlib import Path

from django.conf import settings

from jobs.pgtools.programs import binaries
from jobs.pgtools.programs.toolset import Toolset
from pgbr.postgres.server_tools import ServerTools, ensure_server_tools, find_server_tools


def find_server_programs(major: int) -> ServerTools:
    """Return this host's PostgreSQL server programs for a major version, or raise `ClusterError`."""
    return find_server_tools(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))


def ensure_server_programs(major: int) -> ServerTools:
    """Return the PostgreSQL server programs for a major version, downloading them if necessary.

    Raise `ClusterError` on failure.
    """
    return ensure_server_tools(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))


def toolsets() -> list[Toolset]:
    """Return all sets of PostgreSQL client tools installed on this host."""
    return binaries.discover_toolsets(list(map(Path, settings.PGBR_PG_BIN)), settings.PGTOOLS_FOLDER)


def toolsets_for(major: int, compression: str = "none") -> list[Toolset]:
    """Return all sets of PostgreSQL client tools, after installing a suitable one if there is none.

    A suitable set supports the server version `major` and `compression`. Raises `NoClientTools`.
    """
    return binaries.ensure_toolset(major, toolsets(), settings.PGTOOLS_FOLDER, compression)
