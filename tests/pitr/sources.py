"""Dedicated servers to stream from. Each has the database "shop", whose owner may replicate."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from psycopg import sql

from tests import servers
from tests.servers import TestServer

SHOP = "shop"
# The shared test servers turn off the last two, but ordinary servers have them on.
SETTINGS = {"max_slot_wal_keep_size": "1GB", "synchronous_commit": "on", "full_page_writes": "on"}


def configure(server: TestServer, **settings: str) -> None:
    """Change settings and restart the server, so that they have taken effect on return."""
    for name, value in settings.items():
        server.execute(sql.SQL("ALTER SYSTEM SET {} = {}").format(sql.Identifier(name), value))
    server.stop("fast")
    server.start()


@contextmanager
def started() -> Iterator[Callable[[int], TestServer]]:
    """Yield a function that starts a server of a major version. All are discarded on exit."""
    with ExitStack() as stack:

        def start(major: int) -> TestServer:
            server = servers.private(major)
            stack.callback(servers.discard, server)
            configure(server, **SETTINGS)
            server.execute(sql.SQL("ALTER ROLE app REPLICATION CREATEDB"))
            server.create_database(SHOP)
            return server

        yield start
