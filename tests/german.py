"""A PostgreSQL server whose messages are in German.

conda-forge's builds have no message catalogs, so this uses Debian's: installed, or unpacked by `.ci/run`.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest

from pgbr.postgres.cluster import Cluster
from pgbr.postgres.free_port import free_port
from pgbr.postgres.os_user import server_account
from pgbr.postgres.server_tools import ServerTools
from tests import servers

UNPACKED = servers.CHECKOUT / "var" / "debian-postgresql"
C_UTF8 = Path("/usr/lib/locale/C.utf8")
LOCALE = "de_DE.utf8"


def _major_with_catalog(root: Path) -> int | None:
    for program in sorted(root.glob("usr/lib/postgresql/*/bin/postgres")):
        major = program.parent.parent.name
        if int(major) in servers.MAJORS and any(root.glob(f"usr/share/locale/de/*/postgres-{major}.mo")):
            return int(major)
    return None


@contextmanager
def german_server() -> Iterator[servers.TestServer]:
    """Run a private server with the roles of `servers`, or skip the test if Debian's is not available."""
    root = next((root for root in (UNPACKED, Path("/")) if _major_with_catalog(root)), None)
    if root is None or not C_UTF8.is_dir():
        pytest.skip("PostgreSQL with message catalogs is not installed (Debian: the package postgresql)")
    major = _major_with_catalog(root) or 0
    folder = Path(tempfile.mkdtemp(prefix="german-", dir=servers._session()))
    folder.chmod(0o711)
    if root == UNPACKED:  # The server's account may be unable to read the checkout.
        root = shutil.copytree(root, folder / "root", symlinks=True, ignore=shutil.ignore_patterns("bitcode"))
    # gettext chooses the catalog by the locale's name, so a copy of any UTF-8 locale will do.
    shutil.copytree(C_UTF8, folder / "locales" / LOCALE)

    class ToolsWithLocale(ServerTools):
        def environment(self) -> dict[str, str]:
            return super().environment() | {"LOCPATH": str(folder / "locales")}

    programs = root / "usr/lib/postgresql" / str(major) / "bin"
    (folder / "binaries").write_text(str(programs))
    cluster = Cluster(programs, folder / "data", folder / "run", account=server_account())
    cluster.tools = ToolsWithLocale(programs, None)
    settings = servers.SETTINGS | {"lc_messages": LOCALE, "jit": "off"}
    cluster.init(servers.SUPERUSER, servers.PASSWORDS[servers.SUPERUSER], settings=settings)
    cluster.start(free_port())
    server = servers.TestServer(major, cluster, (major, 0))
    try:
        servers._make_app(server)
        with pytest.raises(psycopg.Error, match="Division durch Null"):
            server.execute(psycopg.sql.SQL("SELECT 1 / 0"))
        yield server
    finally:
        servers.discard(server)
