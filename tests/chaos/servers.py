"""The users' PostgreSQL servers, and direct connections that bypass the injected faults."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

from tests import servers
from tests.proxy import Proxy
from tests.workers import database_url

WRITING = "-c default_transaction_read_only=off"


class Server:
    """A user's PostgreSQL server, which pgbr reaches only through a proxy."""

    def __init__(self, major: int) -> None:
        self.itself = servers.private(major)
        self.major = major
        self.name = f"server {major}"
        self.proxy = Proxy(("127.0.0.1", self.itself.port))

    def url(self, dbname: str, role: str = servers.RESTORER) -> str:
        """Return the URL to register in pgbr, which goes through the proxy."""
        return self.itself.url(dbname, role).replace(f":{self.itself.port}/", f":{self.proxy.port}/")

    def session(self, dbname: str = "postgres") -> psycopg.Connection[Any]:
        """Return a direct superuser connection in autocommit mode. Use it as a context manager."""
        return psycopg.connect(
            self.itself.superuser_url(dbname), autocommit=True, application_name="chaos", connect_timeout=10
        )


@contextmanager
def direct() -> Iterator[psycopg.Connection[tuple[Any, ...]]]:
    """Connect directly to the metadata database.

    This bypasses both the proxies and Django's connection, which breaks when the server stops.
    """
    with psycopg.connect(
        database_url(), autocommit=True, application_name="chaos", options=WRITING, connect_timeout=10
    ) as session:
        yield session
