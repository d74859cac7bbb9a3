"""The source server and the instance that the checkouts of `bench.repair_cost` take turns to use."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg

from bench import large_source
from bench.installation import LONGEST_JOB
from bench.instance import Instance, new_instance
from jobs.models import RestoreJob, WalFile
from pgbr.embedded import server as embedded
from tests import servers
from tests.delaying_proxy import DelayingProxy
from tests.environment import HOME
from tests.waiting import until
from tests.workers import CHECKOUT

MAJOR = 17
BYTECODE = HOME / "bytecode"  # A checkout's own cache may be missing or read-only, which would slow it down.
IS_STORED = f"SELECT FROM {WalFile._meta.db_table} WHERE end_lsn >= %s LIMIT 1"
PERCENT = f"""
SELECT max(floor((progress ->> 'share')::numeric * 100))::int
FROM {RestoreJob._meta.db_table} WHERE completed_at IS NULL
"""


@dataclass(frozen=True)
class Site:
    """A server with point-in-time recovery. `metadata` is a connection to its instance's own database."""

    source: servers.TestServer
    instance: Instance
    metadata: psycopg.Connection[Any]

    def query(self, *statements: str) -> Any:
        return large_source.query(self.source, *statements)

    def lsn(self) -> int:
        return int(self.query("SELECT pg_current_wal_lsn() - '0/0'"))

    def checksums(self, tables: list[str]) -> list[str]:
        """Return each table's checksum, without the concurrent writers' rows, whose ids are negative."""
        statement = "SELECT concat(count(*), ' ', sum(hash_record_extended(t, 0))) FROM {} AS t WHERE id > 0"
        return [self.query(statement.format(table)) for table in tables]

    def percent(self) -> int | None:
        """Return the progress that users see for the running repair, if it shows any."""
        shown: int | None = self.metadata.execute(PERCENT).fetchall()[0][0]
        return shown

    def settle(self) -> None:
        """Wait until all WAL is stored and all files are on disk, so that neither slows down a repair."""
        self.query("SELECT pg_logical_emit_message(true, 'bench', '')")
        lsn = self.lsn()
        self.query("SELECT pg_switch_wal()")
        until(lambda: self.metadata.execute(IS_STORED, [lsn]).rowcount, "WAL is stored", seconds=LONGEST_JOB)
        os.sync()

    @contextmanager
    def turn_of(self, checkout: Path) -> Iterator[Instance]:
        """Yield the instance with a checkout's commands, and a new worker of it that streams the WAL."""
        instance = replace(self.instance, checkout=checkout)
        with instance.working():
            self.settle()
            yield instance


@contextmanager
def new_site(checkout: Path, *statements: str, delay: float = 0) -> Iterator[Site]:
    """Fill a new server with `statements`, and take its base backup with `checkout`.

    Each of pgbr's round trips to the server takes `delay` seconds longer. Everything is deleted afterwards.
    """
    with ExitStack() as stack:
        source = servers.private(MAJOR)
        stack.callback(servers.discard, source)
        with large_source.loading(source):
            large_source.query(source, *statements, "VACUUM (FREEZE, ANALYZE)", "CHECKPOINT")
            os.sync()
        url = source.url("source")
        if delay:
            port = urlsplit(url).port or 0
            proxy = stack.enter_context(DelayingProxy(port, delay))
            url = url.replace(f":{port}/", f":{proxy.port}/")
        instance = stack.enter_context(new_instance(checkout, PYTHONPYCACHEPREFIX=str(BYTECODE)))
        replace(instance, checkout=CHECKOUT).run("migrate")
        with instance.working():
            instance.protect(url)
        own = embedded.ensure(instance.home)
        metadata = psycopg.connect(
            host=own.host,
            port=own.port,
            user=own.user,
            password=own.password,
            dbname=own.dbname,
            autocommit=True,
        )
        yield Site(source, instance, stack.enter_context(metadata))
