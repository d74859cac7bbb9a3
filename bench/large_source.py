"""The source server of `bench.large`, `bench.repair_cost` and `bench.pgbackrest`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
from psycopg import sql

from bench import data
from bench.installation import DEFAULT_SETTINGS, GRANT_PRIVILEGES
from tests.servers import TestServer

CHANGED_PERCENT = 0.1
# These columns have no index. Most pages are full, so an update usually changes the indexes anyway.
CHANGES = {
    "orders": "quantity = quantity + 1",
    "readings": "low = low + 1",
    "customers": "since = since + 1",
    "files": "content = content || '\\x00'",
}


def query(source: TestServer, *statements: Any) -> Any:
    """Run statements in the database "source", and return the first value of the last one."""
    with psycopg.connect(source.url("source"), autocommit=True) as conn:
        for statement in statements:
            cursor = conn.execute(statement)
        return cursor.fetchall()[0][0] if cursor.description else None


def fill(source: TestServer, megabytes: int, **settings: str) -> None:
    """Fill the database "source" quickly, then restart with PostgreSQL's defaults and `settings`."""
    with loading(source, **settings) as url:
        data.fill(url, megabytes)


@contextmanager
def loading(source: TestServer, **settings: str) -> Iterator[str]:
    """Create the database "source", and yield its URL while the server has settings for fast loading."""
    url = source.create_database("source")
    source.execute(GRANT_PRIVILEGES)
    with fast_settings(source, **settings):
        yield url


@contextmanager
def fast_settings(source: TestServer, **settings: str) -> Iterator[None]:
    """Restart for fast loading, and after the block with PostgreSQL's defaults and `settings`."""
    _restart(source, {"wal_level": "minimal", "max_wal_senders": "0", "maintenance_work_mem": "256MB"})
    yield
    _restart(source, DEFAULT_SETTINGS | settings)


def server_bytes(source: TestServer) -> int:
    """Return the size of all databases, which excludes the WAL."""
    return int(query(source, "SELECT sum(pg_database_size(oid)) FROM pg_database"))


def change_rows(source: TestServer) -> None:
    """Update `CHANGED_PERCENT` of each table's rows, chosen at random."""
    update = "UPDATE {0} SET {1} WHERE ctid = ANY (ARRAY(SELECT ctid FROM {0} TABLESAMPLE BERNOULLI ({2})))"
    query(source, *(update.format(table, change, CHANGED_PERCENT) for table, change in CHANGES.items()))


def now(source: TestServer) -> str:
    """Return a recovery target after all changes. PostgreSQL needs a later commit to stop at it."""
    moment = query(source, "SELECT clock_timestamp()::text")
    query(source, "SELECT pg_logical_emit_message(true, 'bench', '')", "SELECT pg_switch_wal()")
    return str(moment)


def checksum_sql(table: str) -> str:
    return f"SELECT concat(count(*), ' ', sum(hashtextextended({table}::text, 0))) FROM {table}"


def _restart(source: TestServer, settings: dict[str, str]) -> None:
    source.execute(sql.SQL("ALTER SYSTEM RESET ALL"))
    for name, value in settings.items():
        source.execute(sql.SQL("ALTER SYSTEM SET {} = {}").format(sql.Identifier(name), value))
    source.stop("fast")
    source.start()
