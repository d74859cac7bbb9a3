"""The programs of a PostgreSQL server of a certain major, wherever this machine has them or gets them."""

from __future__ import annotations

from pathlib import Path

from django.conf import settings

from pgbr.server_tools import ServerTools, choose, provide


def present(major: int) -> ServerTools:
    """Found here. Raises `ClusterError`."""
    return choose(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))


def programs(major: int) -> ServerTools:
    """Found here, or fetched. Raises `ClusterError`."""
    return provide(major, settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))
