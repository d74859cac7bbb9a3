"""Indexing a source's WAL straight from its data directory, as a receiver does with its copy."""

import os
from pathlib import Path

import psycopg

from pgbr.postgres.servers.server_tools import ServerTools
from pgbr.postgres.wal.indexer import RangeIndex, WalIndexer
from pgbr.postgres.wal.lsn import parse_lsn, segment_name, segment_start
from tests.servers import TEST_MAJOR, TestServer

# pg_waldump's text differs between versions. Set the variable to "15 16 17" after changing a pattern.
MAJORS = [int(major) for major in os.environ.get("PITR_TEST_MAJORS", str(TEST_MAJOR or "14 18")).split()]


def tools_of(source: TestServer) -> ServerTools:
    return ServerTools(Path((source.cluster.data.parent / "binaries").read_text()))


def flushed_lsn(source: TestServer) -> int:
    with psycopg.connect(source.superuser_url(), autocommit=True) as conn:
        return parse_lsn(conn.execute("SELECT pg_current_wal_flush_lsn()::text").fetchone()[0])


class Follower:
    """Indexes the WAL that is written after its creation."""

    def __init__(self, source: TestServer, folder: Path, size: int = 2**24, timeline: int = 1) -> None:
        self.timeline = timeline
        self.source = source
        self.size = size
        self.indexer = WalIndexer(tools_of(source), folder / "index", self.size)
        self.lsn = flushed_lsn(source)

    def segment(self, lsn: int) -> Path:
        return self.source.cluster.data / "pg_wal" / segment_name(self.timeline, lsn, self.size)

    def catch_up(self, step: int = 2**30) -> list[RangeIndex]:
        ranges, end = [], flushed_lsn(self.source)
        while self.lsn < end:
            until = min(end, self.lsn + step, segment_start(self.lsn, self.size) + self.size)
            ranges.append(self.indexer.index(self.segment(self.lsn), self.timeline, self.lsn, until))
            self.lsn = until
        return ranges
