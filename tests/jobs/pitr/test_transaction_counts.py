"""Transactions' row changes and dropped columns are counted from real WAL, and named as users know them."""

from concurrent.futures import ThreadPoolExecutor
from itertools import count

import psycopg
import pytest

from jobs.pitr.points import recovery_points
from jobs.pitr.transactions import Transaction, finder, naming, summary
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.wal import catalog, row_counts
from tests.jobs.pitr import sources, stored
from tests.jobs.pitr.indexing import MAJORS, Follower
from tests.waiting import until

pytestmark = pytest.mark.django_db
NUMBERS = count()
ORDERS = """
CREATE TABLE orders (id int PRIMARY KEY, note text);
INSERT INTO orders SELECT generate_series(1, 1000)
"""


@pytest.fixture(scope="module", params=MAJORS)
def source(request):
    with sources.started() as start:
        server = start(request.param)
        sources.configure(server, max_prepared_transactions="2", wal_keep_size="1GB", autovacuum="off")
        yield server


class Watched:
    """A source whose statements run in a new schema, and the finders that follow it."""

    def __init__(self, source, server, folder):
        self.source, self.server, self.folder = source, server, folder
        self.schema = f"s{next(NUMBERS)}"
        self.conn = self.connect()
        self.run(f"CREATE SCHEMA {self.schema}", "SELECT pg_switch_wal()")
        self.take_over()
        self.found("CHECKPOINT", ORDERS)  # A checkpoint logs which transactions are running.

    def connect(self):
        url = self.source.superuser_url(sources.SHOP)
        return psycopg.connect(url, autocommit=True, options=f"-c search_path={self.schema}")

    def take_over(self):
        self.follower = Follower(self.source, self.folder)
        conninfo = Conninfo.parse(self.source.url(sources.SHOP))
        self.points = recovery_points.PointFinder(self.server, conninfo, self.folder)
        self.points.refresh_names()
        self.finder = finder.TransactionFinder(self.points)

    def run(self, *statements):
        for statement in statements:
            self.conn.execute(statement)

    def found(self, *statements, step=2**30):
        self.run(*statements)
        rows = []
        for index in self.follower.catch_up(step):
            self.points.points_in(index)
            rows += self.finder.transactions_in(index)
        return list(map(Transaction.from_row, rows))

    def summaries(self, *statements, **options):
        return [each.summary.replace(f"{self.schema}.", "") for each in self.found(*statements, **options)]


@pytest.fixture
def watched(source, superuser, tmp_path, monkeypatch):
    for module in (recovery_points, finder):
        monkeypatch.setattr(module, "READ_SECONDS", 600)  # The result must not depend on the machine's load.
    for name in ("CONNECT_SECONDS", "STATEMENT_SECONDS", "IDLE_SECONDS"):
        monkeypatch.setattr(catalog, name, 60)
    server = stored.make_server(superuser, stored.folder_storage(tmp_path / "storage"))
    watched = Watched(source, server, tmp_path)
    with watched.conn:
        yield watched


def test_cascading_delete_is_counted_by_table_and_small_transactions_are_not_stored(watched):
    watched.found(
        'CREATE TABLE "order %items.ä" (id int REFERENCES orders ON DELETE CASCADE)',
        'INSERT INTO "order %items.ä" SELECT id FROM orders, generate_series(1, 11) WHERE id <= 120',
        "INSERT INTO orders VALUES (0)",
    )
    watched.run(
        "UPDATE orders SET note = 'small' WHERE id > 901", "BEGIN", "DELETE FROM orders WHERE id <= 120"
    )
    (xid,) = watched.conn.execute("SELECT txid_current()").fetchone()
    (found,) = watched.found("COMMIT", "INSERT INTO orders VALUES (0)")
    assert found.as_dict() == {
        "id": f"1-{found.id.commit_lsn:X}-{xid}",
        "time": found.time.isoformat(),
        "database": "shop",
        "exact": True,
        "by_pgbr": False,
        "tables": [
            {"name": f"{watched.schema}.orders", "inserted": 0, "updated": 0, "deleted": 121},
            {"name": f"{watched.schema}.order %items.ä", "inserted": 0, "updated": 0, "deleted": 1320},
        ],
    }
    schema = watched.schema
    assert found.summary == f"deleted 121 rows from {schema}.orders and 1,320 from {schema}.order %items.ä"


def test_copied_and_updated_row_versions_are_counted_across_ranges_and_toast_is_hidden(watched):
    watched.run("BEGIN")
    with watched.conn.cursor().copy("COPY orders (id) FROM STDIN") as copy:
        copy.write("".join(f"{number}\n" for number in range(2001, 2501)))
    watched.run(*["UPDATE orders SET note = 'again' WHERE id = 2001"] * 70)
    large = "SELECT string_agg(md5(n::text), '') FROM generate_series(1, 9000) n"
    watched.run(f"UPDATE orders SET note = ({large}) WHERE id <= 2", "CREATE TABLE fills_catalogs (a text)")
    assert watched.summaries("COMMIT", step=100_000) == [
        "updated 72 rows in orders; inserted 500 rows into orders"
    ]


def test_copy_of_few_records_with_many_rows_is_a_large_transaction(watched):
    with watched.conn.cursor().copy("COPY orders (id) FROM STDIN") as copy:
        copy.write("".join(f"{number}\n" for number in range(2001, 2151)))
    assert watched.summaries() == ["inserted 150 rows into orders"]


def test_kept_savepoints_are_counted_and_rolled_back_work_is_not(watched):
    assert watched.summaries(
        "BEGIN; DELETE FROM orders; ROLLBACK",
        "BEGIN; DELETE FROM orders WHERE id <= 5",
        "SAVEPOINT a; DELETE FROM orders WHERE id <= 100; SAVEPOINT b; DELETE FROM orders WHERE id <= 150",
        "RELEASE a; SAVEPOINT c; DELETE FROM orders WHERE id <= 300; SAVEPOINT d; DELETE FROM orders",
        "RELEASE d; ROLLBACK TO c; COMMIT",
    ) == ["deleted 150 rows from orders"]


def test_prepared_transaction_is_counted_when_it_commits(watched):
    assert not watched.found("BEGIN; DELETE FROM orders; PREPARE TRANSACTION 'a'", "ROLLBACK PREPARED 'a'")
    watched.run("BEGIN; DELETE FROM orders WHERE id <= 3; SAVEPOINT a; DELETE FROM orders WHERE id <= 200")
    (xid,) = watched.conn.execute("SELECT txid_current()").fetchone()
    assert not watched.found("PREPARE TRANSACTION 'b'", "CHECKPOINT")
    (found,) = watched.found("COMMIT PREPARED 'b'")
    assert (found.id.xid, found.tables[0].deleted, found.is_exact) == (xid, 200, True)


def test_rows_that_others_have_locked_are_counted_and_mere_locks_are_not(watched):
    with watched.connect() as other:
        other.execute("BEGIN; SELECT FROM orders WHERE id <= 500 FOR KEY SHARE")
        watched.run(
            "BEGIN; SELECT FROM orders FOR KEY SHARE; UPDATE orders SET note = 'x' WHERE id <= 200; COMMIT"
        )
        other.execute("COMMIT")
    assert watched.summaries() == ["updated 200 rows in orders"]


def test_insert_that_loses_a_race_on_conflict_counts_neither_as_insert_nor_as_delete(watched):
    # The first index makes the insert wait after writing its row, and the second then finds a conflict.
    watched.found(
        "CREATE FUNCTION waits(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN "
        "IF n = -1 THEN PERFORM pg_advisory_xact_lock_shared(1); END IF; RETURN n; END $$",
        "CREATE TABLE raced (id int, n int); CREATE INDEX ON raced (waits(n))",
        "CREATE UNIQUE INDEX ON raced (id)",
    )
    insert = "INSERT INTO raced SELECT n, -n FROM generate_series(1, 150) n ON CONFLICT (id) DO NOTHING"
    with watched.connect() as other, ThreadPoolExecutor(1) as pool:
        other.execute("SELECT pg_advisory_lock(1)")
        racing = pool.submit(watched.run, insert)
        until(
            lambda: other.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone(), "the insert waits"
        )
        other.execute("INSERT INTO raced VALUES (1, 0)")
        other.execute("SELECT pg_advisory_unlock(1)")
        racing.result()
    assert watched.conn.execute("SELECT min(ctid)::text FROM raced").fetchone() == ("(0,2)",)
    assert watched.summaries() == ["inserted 149 rows into raced"]


def test_partitions_are_summed_under_their_root_table(watched):
    assert watched.summaries(
        "CREATE TABLE log (n int) PARTITION BY RANGE (n)",
        "CREATE TABLE log_1 PARTITION OF log FOR VALUES FROM (0) TO (100)",
        "CREATE TABLE log_2 PARTITION OF log FOR VALUES FROM (100) TO (999) PARTITION BY RANGE (n)",
        "CREATE TABLE log_2a PARTITION OF log_2 FOR VALUES FROM (100) TO (999)",
        "INSERT INTO log SELECT generate_series(0, 199)",
        "UPDATE log SET n = n + 10",
    ) == [
        "inserted 200 rows into log",
        "deleted 10 rows from log; updated 190 rows in log; inserted 10 rows into log",
    ]


def test_tables_keep_their_names_when_their_files_are_replaced_before_indexing(watched):
    assert watched.summaries(
        "DELETE FROM orders WHERE id <= 100",
        "VACUUM FULL orders",
        "DELETE FROM orders WHERE id <= 201",
        "ALTER TABLE orders ALTER id TYPE bigint",  # The copied rows do not count as inserts.
        "TRUNCATE orders; INSERT INTO orders SELECT generate_series(1, 102)",
        "DROP TABLE orders",
    ) == [
        "deleted 100 rows from orders",
        "deleted 101 rows from orders",
        "rewrote orders with ALTER TABLE",
        "inserted 102 rows into orders",
    ]


def test_transaction_that_began_before_the_wal_that_was_read_is_not_exact(watched):
    watched.run("BEGIN; DELETE FROM orders WHERE id <= 100", "SELECT pg_switch_wal()")
    watched.take_over()
    found = watched.summaries(
        "CHECKPOINT", "DELETE FROM orders WHERE id <= 300; COMMIT", "DELETE FROM orders WHERE id <= 400"
    )
    assert found == ["deleted at least 200 rows from orders", "deleted 100 rows from orders"]


def test_transaction_with_more_savepoints_or_tables_than_are_followed_is_not_exact(watched, monkeypatch):
    monkeypatch.setattr(row_counts, "MAX_OPEN", 2)
    monkeypatch.setattr(summary, "MAX_STORED_TABLES", 1)
    deletes = [f"SAVEPOINT a; DELETE FROM orders WHERE id <= {last}" for last in (100, 200, 300)]
    assert watched.summaries("BEGIN", *deletes, "COMMIT") == ["deleted at least 200 rows from orders"]
    both = "CREATE TABLE other AS SELECT 1; UPDATE orders SET note = 'x' WHERE id > 900"
    assert watched.summaries(both) == ["updated at least 100 rows in orders"]


@pytest.mark.parametrize("way", ["message", "restore point", "prepared transaction"])
def test_user_text_that_imitates_row_changes_is_not_counted(watched, way):
    watched.run("BEGIN; DELETE FROM orders WHERE id <= 100")
    xid, database, file = watched.conn.execute(
        "SELECT txid_current(), oid, pg_relation_filenode('orders') FROM pg_database WHERE datname = 'shop'"
    ).fetchone()
    line = (
        f"\nrmgr: Heap        len (rec/tot):     54/    54, tx: {xid:>10}, lsn: 0/01000028, prev 0/00000000, "
        f"desc: DELETE off 1 flags 0x00 , blkref #0: rel 1663/{database}/{file} blk 0\n"
    )
    (counter := row_counts.RowCounter(0)).read(line, [])
    assert counter.open, "the line would count if it were a record"
    with watched.connect() as other:
        if way == "message":
            other.execute("SELECT pg_logical_emit_message(false, %s, %s)", [line * 9000, line])
        elif way == "restore point":
            other.execute("SELECT pg_create_restore_point(%s)", [line[:63]])
        else:
            other.execute(f"BEGIN; SELECT txid_current(); PREPARE TRANSACTION '{line}'")
            other.execute(f"COMMIT PREPARED '{line}'")
    assert watched.summaries("DELETE FROM orders WHERE id <= 101; COMMIT") == ["deleted 101 rows from orders"]


def test_undo_tables_temporary_databases_and_metadata_tables_are_not_listed(watched, monkeypatch):
    name, rows = "pgbr_undo_0123456789ab", "AS SELECT generate_series(1, 200)"
    assert not watched.found(f"CREATE TABLE {name}_1_2_orders {rows}")
    assert not watched.found(f"CREATE SCHEMA {name}; CREATE TABLE {name}.kept {rows}")
    assert watched.summaries(f"CREATE TABLE job_queue {rows}") == ["inserted 200 rows into job_queue"]
    temporary = f"pgbr_{'0' * 32}_{'1' * 8}"
    watched.source.create_database(temporary)
    with psycopg.connect(watched.source.url(temporary), autocommit=True) as conn:
        conn.execute(f"CREATE TABLE loaded {rows}")
    assert not watched.found()
    watched.run(f"ALTER DATABASE {temporary} RENAME TO restored")
    with psycopg.connect(watched.source.url("restored"), autocommit=True) as conn:
        conn.execute("DELETE FROM loaded")
    assert [(each.database_name, each.rows) for each in watched.found()] == [("restored", 200)]
    monkeypatch.setitem(naming.connection.settings_dict, "NAME", "shop")
    monkeypatch.setattr(naming, "fetch_rows", watched.conn.execute)
    watched.take_over()
    assert not watched.found("DELETE FROM job_queue")


def test_repair_is_labeled_as_pgbrs_and_not_marked_as_a_mass_change(watched):
    journal = "CREATE TABLE pgbr_undo_0123456789ab AS SELECT 1"
    (found,) = watched.found("ANALYZE orders", f"{journal}; UPDATE orders SET note = 'old'")
    assert (found.summary, found.changed_most) == (
        f"a pgbr job updated 1,000 rows in {watched.schema}.orders",
        False,
    )


def test_database_that_cannot_be_read_is_listed_with_file_numbers(watched):
    name = f"closed_{watched.schema}"
    watched.run(f"CREATE DATABASE {name}", f"REVOKE CONNECT ON DATABASE {name} FROM PUBLIC")
    with psycopg.connect(watched.source.superuser_url(name), autocommit=True) as conn:
        conn.execute("CREATE TABLE secret AS SELECT generate_series(1, 200)")
        (file,) = conn.execute("SELECT pg_relation_filenode('secret')").fetchone()
        watched.run("SELECT pg_switch_wal()")
        watched.take_over()
        watched.run("CHECKPOINT")
        conn.execute("DELETE FROM secret")
    (found,) = watched.found()
    assert (found.database_name, found.summary) == (
        name,
        f"deleted 200 rows from unknown table in file {file}",
    )


def test_deleting_or_rewriting_most_of_a_table_is_marked_even_if_it_is_small(watched):
    watched.found(
        "CREATE TABLE few AS SELECT generate_series(1, 30) n; CREATE TABLE one AS SELECT 0 n", "ANALYZE"
    )
    found = watched.found(
        "DELETE FROM orders WHERE id <= 400",
        "UPDATE few SET n = n WHERE n <= 14",
        "UPDATE few SET n = n",
        "DELETE FROM few WHERE n > 5",
        "DO $$ BEGIN FOR i IN 1..100 LOOP UPDATE one SET n = i; END LOOP; END $$",
    )
    marked = [(table.table, table.rows, table.most) for each in found for table in each.tables]
    assert marked == [("orders", 400, False), ("few", 30, True), ("few", 25, True), ("one", 100, False)]


def test_dropped_columns_are_attributed_to_their_transactions_with_their_last_names(watched):
    watched.found(
        "ALTER TABLE orders ADD a int, ADD b int, ADD c int", 'ALTER TABLE orders RENAME a TO "Ä b"'
    )
    assert watched.summaries(
        "BEGIN; ALTER TABLE orders DROP note; ROLLBACK",
        "ALTER TABLE orders ADD d int",
        'BEGIN; DELETE FROM orders WHERE id = 1; SAVEPOINT s; ALTER TABLE orders DROP "Ä b", DROP b; COMMIT',
        "ALTER TABLE orders DROP c",
        "ALTER TABLE orders DROP d",  # pgbr had no chance to read its name.
    ) == [
        "dropped column b of orders and column Ä b of orders; deleted 1 row from orders",
        "dropped column c of orders",
        "dropped a column of orders",
    ]


def test_column_that_was_dropped_while_the_catalog_was_unreadable_is_found_later(watched, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(recovery_points, "READ_SECONDS", -1)
        assert not watched.found("ALTER TABLE orders DROP note")
    watched.points.refresh_names()
    assert watched.summaries("INSERT INTO orders VALUES (0)") == ["dropped column note of orders"]
