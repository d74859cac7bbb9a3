"""Dedicated servers to stream from. Each has the database "shop", whose owner may replicate."""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest
from django.conf import settings as django_settings
from psycopg import sql

from pgbr.postgres.servers.cluster import Cluster
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import chown_tree
from tests import servers
from tests.servers import TestServer

SHOP = "shop"
FIXED_17 = "17.12"  # In place of a major version, it selects a release whose incrementals are correct.
# The shared test servers turn off the last two, but ordinary servers have them on.
SETTINGS = {"max_slot_wal_keep_size": "1GB", "synchronous_commit": "on", "full_page_writes": "on"}


def configure(server: TestServer, **settings: str) -> None:
    """Change settings and restart the server, so that they have taken effect on return."""
    for name, value in settings.items():
        server.execute(sql.SQL("ALTER SYSTEM SET {} = {}").format(sql.Identifier(name), value))
    server.stop("fast")
    server.start()


@contextmanager
def _programs_of(server: TestServer) -> Iterator[None]:
    """Let this process and its workers find the server's programs, so that they do not download them."""
    folder, known = str(server.cluster.tools.bin), django_settings.PGBR_PG_BIN
    known.append(folder)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PGBR_PG_BIN", f"{os.environ['PGBR_PG_BIN']},{folder}")
            yield
    finally:
        known.pop()


def _fixed_17() -> TestServer:
    server = servers.private(17, from_debian=True)
    assert server.version >= (17, 12)
    return server


@contextmanager
def started() -> Iterator[Callable[..., TestServer]]:
    """Yield a function that starts a server of a major version. All are discarded on exit."""
    with ExitStack() as stack:

        def start(major: int | str) -> TestServer:
            server = _fixed_17() if major == FIXED_17 else servers.private(int(major))
            stack.callback(servers.discard, server)
            stack.enter_context(_programs_of(server))
            configure(server, **SETTINGS)
            server.execute(sql.SQL("ALTER ROLE app REPLICATION CREATEDB"))
            server.create_database(SHOP)
            return server

        yield start


@contextmanager
def standby_of(source: TestServer) -> Iterator[TestServer]:
    """Yield a standby that streams from the source, which is restarted."""
    source.stop("fast")
    original = source.cluster
    data = original.data.parent / "standby" / "data"
    shutil.copytree(original.data, data)
    (data / "standby.signal").touch()
    with (data / "postgresql.auto.conf").open("a") as conf:
        conf.write(f"primary_conninfo = '{source.superuser_url()}'\n")
    if original.account:
        chown_tree(data.parent, original.account)
    source.start()
    cluster = Cluster(original.tools.bin, data, data.parent / "run", account=original.account)
    cluster.start(free_port())
    try:
        yield TestServer(source.major, cluster, source.version)
    finally:
        cluster.stop("immediate")
