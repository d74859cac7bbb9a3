"""Lookup and installation of the PostgreSQL server programs for a major version."""

from __future__ import annotations

from pathlib import Path

from django.conf import settings

from pgbr.server_tools import ServerTools, choose, provide


def present(major: int) -> ServerTools:
    """Return the server programs installed on this host. Raise `ClusterError` if there are none."""
    return choose(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))


def programs(major: int) -> ServerTools:
    """Return the server programs, downloading them if necessary. Raise `ClusterError` on failure."""
    return provide(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))
