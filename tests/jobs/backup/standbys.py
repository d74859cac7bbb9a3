"""A private primary with a streaming standby."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import psycopg

from pgbr.postgres.servers.os_user import chown_tree
from tests import servers
from tests.waiting import until

DATABASE = "shop"


def ask(server: servers.TestServer, query: str, *values: object) -> Any:
    with psycopg.connect(server.superuser_url(DATABASE), autocommit=True) as session:
        return session.execute(query.encode(), values).fetchall()[0][0]


@dataclass
class Pair:
    primary: servers.TestServer
    standby: servers.TestServer

    @property
    def url(self) -> str:
        """The standby's database, for a role without pg_monitor."""
        return self.standby.url(DATABASE)

    def write(self, statements: str) -> None:
        """Run statements on the primary, and wait until the standby has received them."""
        with psycopg.connect(self.primary.url(DATABASE), autocommit=True) as session:
            session.execute("SET synchronous_commit = on")
            session.execute(statements.encode())
        self._wait_for("pg_last_wal_receive_lsn")

    def catch_up(self) -> None:
        until(lambda: ask(self.standby, "SELECT count(*) FROM pg_stat_wal_receiver"), "the standby streams")
        self._wait_for("pg_last_wal_replay_lsn")

    def _wait_for(self, function: str) -> None:
        position = ask(self.primary, "SELECT pg_current_wal_flush_lsn()")
        until(lambda: ask(self.standby, f"SELECT {function}() >= %s::pg_lsn", position), function)


@contextmanager
def replicated(statements: str, major: int = 17) -> Iterator[Pair]:
    """Run a pair whose database was filled by `statements`."""
    with ExitStack() as stack:
        primary, standby = servers.private(major), servers.private(major)
        stack.callback(servers.discard, primary)
        stack.callback(servers.discard, standby)
        primary.create_database(DATABASE)
        standby.stop()
        primary.stop("fast")
        data = standby.cluster.data
        shutil.rmtree(data)
        shutil.copytree(primary.cluster.data, data)
        with (primary.cluster.data / "pg_hba.conf").open("a") as rules:
            rules.write("\nhost replication all 127.0.0.1/32 scram-sha-256\n")
        (data / "standby.signal").touch()
        with (data / "postgresql.auto.conf").open("a") as settings:
            settings.write(
                f"primary_conninfo = '{primary.superuser_url()}'\nwal_retrieve_retry_interval = 100\n"
            )
        if standby.cluster.account is not None:
            chown_tree(data, standby.cluster.account)
        primary.start()
        standby.start()
        pair = Pair(primary, standby)
        pair.write(statements)
        pair.catch_up()
        yield pair


def other_warnings(row) -> list[str]:
    """Return a job's warnings, except the one that depends on the standby's minor release."""
    return [warning for warning in row.warnings if "is dumped serially" not in warning]
