"""A streamed source on which transactions are committed, and the rows that pgbr finds for them.

with shared_source(18) as source:               # once per module
    shop = Streamed(source, superuser, tmp_path)  # needs transactional_db
    shop.run("CREATE TABLE ...")
    shop.back_up()
    transaction = shop.commit("DELETE FROM ...")
    shop.store()
"""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg

from jobs.connections.conninfo import conninfo_for
from jobs.pitr.transactions.summary import TransactionId
from jobs.repair.engine.model.changes import PARTS, SIDES, TEXT_SETTINGS, Changes, rows_file
from jobs.repair.sources.from_transaction.changes import transaction_changes
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from pgbr.postgres.wal.lsn import parse_lsn
from tests.jobs.pitr import sources
from tests.jobs.pitr.indexing import flushed_lsn, tools_of
from tests.jobs.pitr.recovering import Protected
from tests.servers import APP

TABLES = """
SELECT c.oid, c.relkind = 'p', c.oid::regclass::text, (
    SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '')
FROM pg_class c WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition
    AND c.relpersistence = 'p' AND c.oid >= 16384
"""


@dataclass
class Found:
    """The result of `transaction_changes`. `old` and `new` have lines by table name and then number."""

    changes: Changes
    old: dict[str, dict[int, bytes]]
    new: dict[str, dict[int, bytes]]
    replay_notice: str = ""

    def pairs(self, table: str) -> Counter[tuple[bytes | None, bytes | None]]:
        old, new = self.old[table], self.new[table]
        return Counter((old.get(number), new.get(number)) for number in old.keys() | new.keys())


class Streamed(Protected):
    """`Protected`, with the IDs of its transactions. They are read from the source's own WAL directory."""

    def connect(self, database: str = sources.SHOP, **options) -> psycopg.Connection:
        """Return a connection of the owner, which is not in autocommit mode."""
        return psycopg.connect(self.source.url(database, APP), **options)

    def commit(self, statements: str, database: str = sources.SHOP) -> TransactionId:
        """Run statements in one transaction as the owner, and return its ID."""
        with self.connect(database) as conn:
            conn.execute(statements.encode())
            return self.finish(conn)

    def finish(self, conn: psycopg.Connection) -> TransactionId:
        """Commit a connection's open transaction, and return its ID."""
        xid, since = current_xid(conn), flushed_lsn(self.source)
        conn.commit()
        return self.id_of(xid, since)

    def id_of(self, xid: int, since_lsn: int) -> TransactionId:
        """Return the ID of a transaction that committed after `since_lsn`, on the followed timeline."""
        commit = rf"tx: +{xid}, lsn: (\S+), .*desc: COMMIT |lsn: (\S+), .*desc: COMMIT_PREPARED {xid}:"
        found = re.search(commit, waldump(self, since_lsn, "Transaction"))
        assert found
        return TransactionId(self.follower.timeline, parse_lsn(found[1] or found[2]), xid)

    def snapshot(self, database: str = sources.SHOP) -> dict[int, Counter[bytes]]:
        """Return the rows of each logged table and partition tree as COPY's lines, by OID."""
        with psycopg.connect(self.source.superuser_url(database), client_encoding="SQL_ASCII") as conn:
            conn.execute(f"{TEXT_SETTINGS}; SET TimeZone = UTC")
            return {
                oid: Counter(
                    _copied(
                        conn, b"SELECT %s FROM %s %s" % (columns or b"", b"" if is_tree else b"ONLY", name)
                    )
                )
                for oid, is_tree, name, columns in conn.execute(TABLES).fetchall()
            }

    @contextmanager
    def changes(self, transaction: TransactionId, keys=()) -> Iterator[Changes]:
        """Yield the changes of a transaction whose WAL is stored."""
        with scratch.make_temporary_directory("repair") as folder:
            yield transaction_changes(None, self.server, [transaction], keys, folder, JobControl())

    def find(self, transaction: TransactionId, keys=()) -> Found:
        """Store the WAL, and return the changes that a replay finds, in memory."""
        self.store()
        with self.changes(transaction, keys) as changes:
            return _in_memory(changes)

    def find_both_ways(self, *transactions: TransactionId, database: str = sources.SHOP) -> Found:
        self.store()
        return find_both_ways(
            self.server, transactions, conninfo_for(self.database).replace_database(database)
        )


def find_both_ways(server, transactions, target) -> Found:
    """Return the changes that a job finds. Unless it replayed, check that a replay gives the same bytes."""
    notices = [""]

    def read(*options):
        with scratch.make_temporary_directory("repair") as folder:
            changes = transaction_changes(None, server, transactions, (), folder, JobControl(), *options)
            return _in_memory(changes), _contents(changes)

    found, contents = read(target, notices.append)
    found.replay_notice = notices[-1]
    if not found.replay_notice:
        _, replayed = read()
        assert contents == replayed
    return found


def _in_memory(changes: Changes) -> Found:
    assert Changes.load(changes.folder) == changes
    old, new = (
        {each.key[1]: _lines(rows_file(changes.folder, n, side)) for n, each in enumerate(changes.tables)}
        for side in SIDES
    )
    return Found(replace(changes, folder=Path()), old, new)


def _contents(changes: Changes) -> dict:
    """Return the descriptions and all lines of the tables. Neither lines nor partitions have an order."""
    contents = {"encoding": changes.encoding, "warnings": [*changes.warnings, *changes.unchecked]}
    for index, table in enumerate(changes.tables):
        contents[table.key] = replace(table, partitions=sorted(table.partitions))
        for part in PARTS:
            path = rows_file(changes.folder, index, part)
            contents[table.key, part] = sorted(path.read_bytes().split(b"\n")[:-1]) if path.exists() else []
    return contents


def waldump(shop: Protected, since_lsn: int, manager: str) -> str:
    """Return pg_waldump's lines for one resource manager, from the segment of `since_lsn` on."""
    # Unless segments are named, pg_waldump may take their size from one that is still empty.
    segments = (str(shop.follower.segment(lsn)) for lsn in (since_lsn, flushed_lsn(shop.source) - 1))
    return tools_of(shop.source).run("pg_waldump", f"--rmgr={manager}", *segments, account=None).stdout


def current_xid(conn: psycopg.Connection) -> int:
    return conn.execute("SELECT pg_current_xact_id()::text::bigint").fetchone()[0] % 2**32


def assert_explains(
    found: Found, before: dict[int, Counter[bytes]], after: dict[int, Counter[bytes]]
) -> None:
    """Check that replacing the old rows with the new ones turns one snapshot into the other."""
    names = {table.oid: table.key[1] for table in found.changes.tables}
    assert names.keys() <= before.keys()
    for oid, rows in before.items():
        old, new = (Counter(side.get(names.get(oid), {}).values()) for side in (found.old, found.new))
        assert old <= rows, names.get(oid, oid)
        assert rows - old + new == after[oid], names.get(oid, oid)


def _copied(conn: psycopg.Connection, query: bytes) -> list[bytes]:
    with conn.cursor().copy(b"COPY (%s) TO STDOUT" % query) as copy:
        return [bytes(line).removesuffix(b"\n") for line in copy]


def _lines(path: Path) -> dict[int, bytes]:
    lines = [line.partition(b"\t") for line in path.read_bytes().split(b"\n")[:-1]] if path.exists() else []
    found = {int(number): values for number, _, values in lines}
    assert len(found) == len(lines)
    return found
