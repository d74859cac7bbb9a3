"""The temporary servers from which a transaction's rows are read: their input, their limits and their end."""

import shutil
import threading
from collections import Counter
from collections.abc import Iterator

import pytest

from jobs.pitr.recovery import replay
from jobs.repair.sources.from_transaction import changes, positions
from jobs.repair.sources.from_transaction.with_replay import replaying
from jobs.runtime import scratch
from jobs.runtime.control import JobControl, Stop, Stopped
from jobs.runtime.interface import JobFailed
from pgbr.postgres.servers import postmaster, server_tools
from pgbr.postgres.wal import heap
from tests import add_ons, servers
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.repair.streamed import Streamed, assert_explains
from tests.servers import TestServer, is_alive

pytestmark = pytest.mark.slow
UPDATE = "UPDATE orders SET note = 'second' WHERE id = 1"
UPDATED = Counter([(b"1\tfirst", b"1\tsecond")])


@pytest.fixture(scope="module")
def source() -> Iterator[TestServer]:
    with shared_source(14) as server:  # From 17 on, a setting disables event triggers.
        yield server


@pytest.fixture
def shop(transactional_db, source, superuser, tmp_path) -> Streamed:
    shop = Streamed(source, superuser, tmp_path)
    shop.run("CREATE TABLE orders (id int PRIMARY KEY, note text); INSERT INTO orders VALUES (1, 'first')")
    shop.back_up()
    return shop


def test_only_deleting_or_only_inserting_needs_no_copy_but_updating_needs_the_space(shop, monkeypatch):
    inserted = shop.commit("INSERT INTO orders VALUES (2, NULL)")
    deleted, updated = shop.commit("DELETE FROM orders WHERE id = 2"), shop.commit(UPDATE)
    usage, halt = shutil.disk_usage, replay.halt_before

    def halt_and_fill_disk(*arguments):
        halt(*arguments)
        monkeypatch.setattr(
            shutil, "disk_usage", lambda path: usage(path)._replace(free=scratch.RESERVE_BYTES + 9)
        )

    monkeypatch.setattr(replay, "halt_before", halt_and_fill_disk)
    assert shop.find(inserted).pairs("orders") == Counter([(None, b"2\t\\N")])
    assert shop.find(deleted).pairs("orders") == Counter([(b"2\t\\N", None)])
    with pytest.raises(JobFailed, match=r"free disk space.*a second copy"):
        shop.find(updated)


def test_space_for_the_copy_is_checked_before_the_replay(shop, monkeypatch):
    updated, usage, unpack = shop.commit(UPDATE), shutil.disk_usage, replay.unpack_verified

    def unpack_and_fill_disk(*arguments):
        unpack(*arguments)
        monkeypatch.setattr(
            shutil, "disk_usage", lambda path: usage(path)._replace(free=scratch.RESERVE_BYTES + 9)
        )

    monkeypatch.setattr(replay, "unpack_verified", unpack_and_fill_disk)
    monkeypatch.setattr(replay, "start_feed", lambda *_: pytest.fail("The replay has started."))
    with pytest.raises(JobFailed, match=r"free disk space.*a second copy"):
        shop.find(updated)


def test_other_tables_are_neither_unpacked_nor_copied(
    transactional_db, source, superuser, tmp_path, monkeypatch
):
    shop = Streamed(source, superuser, tmp_path)
    shop.run("""
        CREATE TABLE orders AS SELECT n AS id, 'first' AS note FROM generate_series(1, 5000) AS n;
        CREATE TABLE large AS SELECT repeat('x', 1000) FROM generate_series(1, 40000)""")
    shop.back_up()
    copy, sizes = replaying._copy_directory, []

    def measure(original, spare, control):
        copy(original, spare, control)
        sizes.extend(
            sum(512 * path.stat().st_blocks for path in top.glob("base/*/*")) for top in (original, spare)
        )

    monkeypatch.setattr(replaying, "_copy_directory", measure)
    assert shop.find(shop.commit(UPDATE)).pairs("orders") == UPDATED
    assert len(sizes) == 2
    assert max(sizes) < shop.run("SELECT pg_table_size('large')")[0]


@pytest.mark.parametrize("side", ["old", "new"])
def test_cancelling_while_rows_are_read_ends_the_server_and_removes_its_copy(shop, monkeypatch, side):
    transaction, control, pids = shop.commit(UPDATE), JobControl(), []
    shop.store()
    find_positions = positions.find_positions

    def cancel(session, path, files, at):
        if at == side:
            pids.append(postmaster.read_pid_file(folder / "server/data").pid)
            threading.Thread(target=control.stop, args=[Stop.CANCEL]).start()
            session.execute("SELECT pg_sleep(60)")
        return find_positions(session, path, files, at)

    monkeypatch.setattr(positions, "find_positions", cancel)
    with scratch.make_temporary_directory("repair") as folder:
        with pytest.raises(Stopped):
            changes.transaction_changes(None, shop.server, [transaction], (), folder, control)
        assert [is_alive(pid) for pid in pids] == [False]
        assert not (folder / "server").exists()
        assert not (folder / "changes/changes.json").exists()


def test_a_row_that_the_wal_has_and_the_server_lacks_fails_the_job(shop, monkeypatch):
    transaction = shop.commit("DELETE FROM orders")
    (path,) = shop.run("SELECT pg_relation_filepath('orders')")
    opened = replay.opened

    def lose_table(server, *arguments):
        (server.data / path).write_bytes(b"")
        return opened(server, *arguments)

    monkeypatch.setattr(replay, "opened", lose_table)
    with pytest.raises(
        JobFailed, match=r"has 1 old row .* in public\.orders, but the recovered server has 0"
    ):
        shop.find(transaction)
    monkeypatch.setattr(heap, "WRITE_KINDS", heap.WRITE_KINDS - {heap.DELETE})
    with pytest.raises(JobFailed, match="heap record of the unknown kind 0x0A10"):
        shop.find(transaction)


def test_functions_of_the_source_never_run_on_the_temporary_server(shop):
    shop.admin("""
        CREATE FUNCTION trap() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
            IF current_user LIKE 'pgbr%' THEN RAISE 'the function ran'; END IF; RETURN 0; END $$;
        CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM public.trap(); END';
        CREATE INDEX ON orders ((id + trap()));
        CREATE STATISTICS sums ON (id + trap()) FROM orders;
        ALTER TABLE orders ADD CHECK (id > trap());
        ALTER DATABASE shop SET constraint_exclusion = on;
        CREATE EVENT TRIGGER usual ON ddl_command_start EXECUTE FUNCTION on_ddl();
        CREATE EVENT TRIGGER always ON ddl_command_end EXECUTE FUNCTION on_ddl();
        ALTER EVENT TRIGGER always ENABLE ALWAYS""")
    assert shop.find(shop.commit("DELETE FROM orders")).pairs("orders") == Counter([(b"1\tfirst", None)])


@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1"])
def test_rows_are_written_in_the_databases_encoding(shop, encoding):
    shop.run(f"CREATE DATABASE other TEMPLATE template0 ENCODING {encoding} LOCALE 'C'")
    with shop.connect("other", client_encoding=encoding) as conn:
        conn.execute(b"CREATE TABLE t\xe9 (c\xe9 text); INSERT INTO t\xe9 VALUES ('caf\xe9')")
        conn.commit()
        conn.execute(b"UPDATE t\xe9 SET c\xe9 = 'th\xe9'")
        transaction = shop.finish(conn)

    found = shop.find(transaction)

    accent = "é" if encoding == "LATIN1" else r"\xe9"
    assert found.pairs(f"t{accent}") == Counter([(b"caf\xe9", b"th\xe9")])
    assert (found.changes.encoding, found.changes.tables[0].columns[0].name) == (encoding, f"c{accent}")


def test_many_successive_versions_and_many_partitions_are_paired(shop):
    shop.run("""
        CREATE TABLE parts (id int, value int) PARTITION BY HASH (value);
        DO $$ BEGIN FOR n IN 0..11 LOOP
            EXECUTE format(
                'CREATE TABLE part_%s PARTITION OF parts FOR VALUES WITH (MODULUS 12, REMAINDER %1$s)', n);
        END LOOP; END $$;
        INSERT INTO parts SELECT n, n FROM generate_series(1, 100) n""")
    transaction = shop.commit("""DO $$ DECLARE at tid := '(0,1)'; BEGIN
        FOR n IN 1..20 LOOP UPDATE parts SET value = value + 1; END LOOP;
        FOR n IN 1..20000 LOOP UPDATE orders SET note = n WHERE ctid = at RETURNING ctid INTO at; END LOOP;
    END $$""")

    found = shop.find(transaction)

    assert found.pairs("orders") == Counter([(b"1\tfirst", b"1\t20000")])
    assert found.pairs("parts") == Counter(
        (b"%d\t%d" % (n, n), b"%d\t%d" % (n, n + 20)) for n in range(1, 101)
    )


def test_logical_and_compressed_wal_is_read(transactional_db, superuser, tmp_path):
    with shared_source(18) as source:
        sources.configure(source, wal_level="logical", wal_compression="pglz")
        shop = Streamed(source, superuser, tmp_path)
        shop.run(
            "CREATE TABLE t AS SELECT generate_series(1, 300) AS id; ALTER TABLE t REPLICA IDENTITY FULL"
        )
        shop.back_up()
        before = shop.snapshot()
        with shop.connect() as conn:
            conn.execute("SAVEPOINT kept")
            with conn.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write("-1\n-2\n-3\n")
            conn.execute("UPDATE t SET id = 0 WHERE id IN (1, -1); DELETE FROM t WHERE id IN (2, -2)")
            transaction = shop.finish(conn)

        found = shop.find(transaction)

        assert_explains(found, before, shop.snapshot())
        assert found.pairs("t") == Counter([(b"1", b"0"), (b"2", None), (None, b"0"), (None, b"-3")])


def test_records_that_span_segments_are_read(shop):
    with shop.connect() as conn:
        conn.execute(UPDATE)
        conn.execute("SELECT pg_logical_emit_message(true, 'large', repeat('x', 34000000))")
        conn.execute("INSERT INTO orders SELECT n, repeat('x', 1000) FROM generate_series(2, 20001) n")
        transaction = shop.finish(conn)

    found = shop.find(transaction)

    assert (len(found.old["orders"]), len(found.new["orders"])) == (1, 20001)


def test_rows_of_an_extensions_type_are_read_with_its_library(
    transactional_db, superuser, tmp_path, settings, monkeypatch
):
    settings.PGTOOLS_FOLDER = servers.cache()
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    with add_ons.private_server(17, "pgvector") as source:
        sources.configure(source, **sources.SETTINGS, wal_keep_size="1GB", autovacuum="off")
        shop = Streamed(source, superuser, tmp_path)
        shop.admin("ALTER ROLE app SUPERUSER")
        shop.run("""
            CREATE EXTENSION vector; CREATE TABLE early AS SELECT 1 AS id;
            CREATE TABLE items AS SELECT id, ARRAY[id, 0.5]::vector(2) AS value
                FROM generate_series(1, 9) id""")
        shop.back_up()
        before = shop.snapshot()
        transaction = shop.commit("UPDATE early SET id = 2; UPDATE items SET value = '[0,0]' WHERE id < 4")

        found = shop.find(transaction)

        assert_explains(found, before, shop.snapshot())
        assert len(found.old["items"]) == 3
