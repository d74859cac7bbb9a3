"""Private servers with pgvector, PostGIS or a compiled locale, from the download cache that tests share."""

from __future__ import annotations

import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pgbr.postgres.client.programs import binaries
from pgbr.postgres.servers import extensions
from pgbr.postgres.servers import locales as host_locales
from pgbr.postgres.servers.cluster import Cluster, PortTaken
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import server_account
from tests import servers


@contextmanager
def private_server(
    major: int, *add_ons: str, locales: Collection[str] = (), is_fixed: bool = False
) -> Iterator[servers.TestServer]:
    """Run a server with the roles of `servers`, add-ons ("pgvector", "postgis") and libc locales.

    Databases can use the locales. A column needs CREATE COLLATION, because initdb does not import them.
    With `is_fixed` or an add-on, TEST_MAJOR does not replace the version.
    """
    cache = servers.cache()
    if add_ons:
        programs = extensions.install_add_ons(major, add_ons, cache)
    else:
        programs = binaries.install_toolset(major, cache) if is_fixed else servers.toolset(major)
    folder = Path(tempfile.mkdtemp(prefix=f"{major}-", dir=servers._session()))
    folder.chmod(0o711)
    (folder / "binaries").write_text(str(programs.bin))
    built = folder / "locales"
    assert not host_locales.provide(locales, built, cache / "locales"), "Install the package locales."
    cluster = Cluster(
        programs.bin,
        folder / "data",
        folder / "run",
        account=server_account(),
        locale_path=built if built.exists() else None,
    )
    tools = binaries.probe_toolset(programs.bin)
    servers._from_template(cluster, tools)
    while not cluster.running():
        with suppress(PortTaken):
            cluster.start(free_port())
    server = servers.TestServer(tools.major, cluster, tools.version)
    try:
        servers._make_app(server)
        yield server
    finally:
        servers.discard(server)
