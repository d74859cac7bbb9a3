"""Workloads after which an incremental of PostgreSQL 17.10, 18.6 or 19rc1 gives wrong answers.

Each has `prepare` for before the full backup, `change` for after it, `afterwards` for after the incremental,
and `is_exact`, which judges a recovered server by what the workload wrote.
"""

import os

from jobs.databases.registration import register
from tests import servers
from tests.jobs.pitr import sources
from tests.jobs.pitr.into_service import as_owner, shell
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.waiting import until

FIRST_FIXED = {17: (17, 12), 18: (18, 7), 19: (19, 0)}


def is_affected(source):
    return source.version < FIRST_FIXED[source.version[0]]


def summaries(source):
    """Wait until all changes are summarized, and return the summary files, oldest first."""
    ((end,),) = run(source, "CHECKPOINT", "SELECT redo_lsn::text FROM pg_control_checkpoint()")
    query = f"SELECT 1 FROM pg_available_wal_summaries() WHERE end_lsn >= '{end}'"
    # A reload wakes the summarizer.
    until(lambda: run(source, "SELECT pg_reload_conf()", query), "the WAL is summarized")
    return sorted(source.cluster.data.glob("pg_wal/summaries/*.summary"))


class Healthy:
    """Rows are only added, to a table without a visibility map."""

    def prepare(self, source):
        run(
            source, "SET ROLE app", "CREATE TABLE t0 (id int PRIMARY KEY, note text)", self.insert(0, 1, 5000)
        )

    def change(self, source):
        run(source, self.insert(0, 5001, 5100))

    def afterwards(self, source):
        run(source, "UPDATE t0 SET note = 'later' WHERE id = 5100")

    def is_exact(self, ask):
        return sorted(ask("SELECT id FROM t0")) == list(range(1, 5101))

    @staticmethod
    def insert(table, first, last):
        return f"INSERT INTO t{table} SELECT n, repeat('x', 100) FROM generate_series({first}, {last}) AS n"


class Regrown(Healthy):
    """Tables shrink and grow again. The server loses the growth if it reads that summary first."""

    TABLES = range(16)  # In a hashed directory, each has an even chance of being damaged.
    IDS = (*range(1, 2501), *range(10_001, 12_501))

    def prepare(self, source):
        for table in self.TABLES:
            create = f"CREATE TABLE t{table} (id int PRIMARY KEY, note text)"
            run(source, "SET ROLE app", create, self.insert(table, 1, 5000))

    def change(self, source):
        for table in self.TABLES:
            run(source, f"DELETE FROM t{table} WHERE id > 2500", f"VACUUM t{table}", "CHECKPOINT")
            run(source, self.insert(table, 10_001, 12_500), "CHECKPOINT")
        files = summaries(source)
        listed = [entry.name for entry in os.scandir(files[0].parent) if entry.name[0] == "0"]
        if listed == sorted(listed):  # The file system lists them in the order of their creation.
            for path in reversed(files):
                path.rename(path.with_suffix(".moved")).rename(path)

    def is_exact(self, ask):
        return all(sorted(ask(f"SELECT id, note FROM t{table}")) == list(self.IDS) for table in self.TABLES)


class DeletedFrozenRows(Healthy):
    """The incremental lacks the page of the visibility map that a DELETE changed."""

    COUNT = 49_000

    def prepare(self, source):
        run(source, "SET ROLE app", "CREATE TABLE t0 (id int PRIMARY KEY, note text)")
        run(source, self.insert(0, 1, 50_000), "VACUUM (FREEZE, ANALYZE) t0")

    def change(self, source):
        run(source, "DELETE FROM t0 WHERE id <= 1000")

    def is_exact(self, ask):
        count = "SELECT count(*) FROM t0 WHERE id > 0"
        assert "Index Only Scan" in str(ask(f"EXPLAIN {count}"))
        return ask(count) == [self.COUNT]

    def afterwards(self, source):
        run(source, *(f"ALTER DATABASE shop SET enable_{scan}scan = off" for scan in ("seq", "bitmap")))


class ShortenedWithoutChecksums(DeletedFrozenRows):
    """The visibility map keeps its bits for the pages that VACUUM cut off, which later rows then fill."""

    KEPT = 400 * 58  # whole pages, because an INSERT into an old one would log the correct map
    COUNT = KEPT + 4000

    def prepare(self, source):
        if run(source, "SHOW data_checksums") == [("on",)]:
            source.stop("fast")
            shell(as_owner(source.cluster.tools.bin / "pg_checksums", "--disable", source.cluster.data))
            source.start()
        super().prepare(source)
        run(source, f"DELETE FROM t0 WHERE id > {self.KEPT}", "VACUUM (FREEZE, TRUNCATE false) t0")

    def change(self, source):
        run(source, "VACUUM t0")

    def afterwards(self, source):
        run(source, self.insert(0, 60_001, 65_000), "DELETE FROM t0 WHERE id > 64000")
        super().afterwards(source)


class LostSummary(Healthy):
    """An unknown bug, on any version: a summary omits an UPDATE, so the row count stays the same."""

    def change(self, source):
        summaries(source)
        before = summaries(source)
        run(source, "UPDATE t0 SET id = -id WHERE id = 1")
        for path in set(summaries(source)) - set(before):
            path.write_bytes(before[-1].read_bytes())

    def is_exact(self, ask):
        return sorted(ask("SELECT id, note FROM t0")) == [-1, *range(2, 5001)]


BUGS = [(17, Regrown), (17, DeletedFrozenRows), (18, ShortenedWithoutChecksums), (18, Regrown)]
BUGS += [servers.newer(19, Regrown)]
FIXED = [servers.newer(sources.FIXED_17, kind) for kind in (Regrown, DeletedFrozenRows)]


def store_chain(source, workload, superuser, **settings):
    """Store a full backup and an incremental around the workload. Return the server and its last time."""
    sources.configure(source, summarize_wal="on", autovacuum="off")
    workload.prepare(source)
    server = protect(register(superuser, "shop", source.url("shop"), by=superuser), superuser, **settings)
    with streaming(server) as streamer:
        workload.change(source)
        run(source, "SELECT pg_switch_wal()")  # The backups start in different segments.
        streamer.catch_up()
        incremental = streamer.back_up(incremental=True)
        assert incremental.base.parent_id, incremental.log
        workload.afterwards(source)
        return server, streamer.catch_up()
