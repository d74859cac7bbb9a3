"""The rows that are found for a transaction, judged by snapshots of the source from before and after it."""

import re
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from psycopg import sql

from jobs.repair.engine.model.changes import ChangedColumn
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.repair.streamed import Streamed, assert_explains, current_xid, waldump
from tests.servers import TestServer
from tests.waiting import until

pytestmark = pytest.mark.slow
SCHEMA = """
CREATE TABLE customers (id int PRIMARY KEY, email text UNIQUE, notes text, total int DEFAULT 0, favorite int,
    twice int GENERATED ALWAYS AS (id * 2) STORED);
CREATE TABLE orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    customer int REFERENCES customers ON DELETE CASCADE ON UPDATE CASCADE, amount float8, details json);
ALTER TABLE customers ADD FOREIGN KEY (favorite) REFERENCES orders ON DELETE SET NULL;
CREATE TABLE reviews (id int PRIMARY KEY,
    customer int REFERENCES customers ON DELETE SET NULL ON UPDATE CASCADE);
CREATE TABLE audit (what text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN INSERT INTO audit VALUES (TG_OP || TG_TABLE_NAME); RETURN NEW; END';
CREATE TRIGGER note AFTER DELETE ON orders FOR EACH ROW EXECUTE FUNCTION note();
CREATE TABLE events (gone int, id int, region text, at timestamptz, body text) PARTITION BY LIST (region);
ALTER TABLE events DROP gone;
CREATE TABLE events_east PARTITION OF events FOR VALUES IN ('east');
CREATE TABLE events_west (body text, at timestamptz, region text, id int);
ALTER TABLE events ATTACH PARTITION events_west FOR VALUES IN ('west');
CREATE TABLE events_north PARTITION OF events FOR VALUES IN ('north');
CREATE TRIGGER note BEFORE INSERT ON events_west FOR EACH ROW EXECUTE FUNCTION note();
CREATE TABLE animals (id int, name text);
CREATE TABLE dogs (breed text) INHERITS (animals);
CREATE TABLE "odd ""%s.{x} é" ("a ""%b é" money, gone int, tag regclass, blob bytea, span interval);
ALTER TABLE "odd ""%s.{x} é" DROP gone;
CREATE TABLE counters (id int PRIMARY KEY, value int);
CREATE TABLE bulk (id int, filler text);
CREATE TABLE others (id serial PRIMARY KEY, customer int REFERENCES customers);
CREATE FUNCTION long_text(int) RETURNS text LANGUAGE sql AS
    'SELECT string_agg(md5(($1 * n)::text), '''') FROM generate_series(1, 400) n';

INSERT INTO customers SELECT n, n || '@example.com', long_text(n) FROM generate_series(1, 30) n;
INSERT INTO orders (customer, amount, details)
    SELECT n % 30 + 1, n / 7.0, '{"a":  1}' FROM generate_series(1, 90) n;
UPDATE customers c SET favorite = (SELECT min(id) FROM orders WHERE customer = c.id);
INSERT INTO reviews SELECT n, n FROM generate_series(1, 30) n;
INSERT INTO events SELECT n, 'east', '2025-03-01 12:00+02', long_text(n) FROM generate_series(1, 5) n;
INSERT INTO animals VALUES (1, 'cat'), (1, 'cat'), (1, 'cat'); INSERT INTO dogs VALUES (2, 'rex', 'pug');
INSERT INTO "odd ""%s.{x} é" VALUES (1.5, 'orders', '\\x00ff', '1 month -3 seconds');
INSERT INTO counters SELECT n, 0 FROM generate_series(1, 500) n;
INSERT INTO bulk VALUES (0, 'first');
ALTER TABLE reviews ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY most ON reviews USING (id > 0);
"""
FIRST_HALF = """
DELETE FROM customers WHERE id <= 5;
UPDATE customers SET notes = long_text(-id) WHERE id = 6;
UPDATE customers SET id = 107 WHERE id = 7;
UPDATE customers SET total = 1 WHERE id BETWEEN 20 AND 24;
SELECT FROM customers WHERE id BETWEEN 10 AND 19 FOR NO KEY UPDATE;
SAVEPOINT undone; DELETE FROM reviews; INSERT INTO bulk VALUES (-1, 'undone'); UPDATE counters SET value = -1;
SAVEPOINT nested; DELETE FROM dogs; RELEASE nested; CREATE TABLE never (id int); ROLLBACK TO undone;
DO $$ BEGIN FOR n IN 1..100 LOOP
    BEGIN UPDATE counters SET value = value + 1 WHERE id = 1; EXCEPTION WHEN OTHERS THEN NULL; END;
END LOOP; END $$;
"""
SECOND_HALF = """
UPDATE counters SET value = 7 WHERE id > 100;
UPDATE counters SET value = 8 WHERE id = 2; DELETE FROM counters WHERE id = 2;
INSERT INTO counters VALUES (3, 9), (501, 9) ON CONFLICT (id) DO UPDATE SET value = excluded.value;
INSERT INTO counters VALUES (502, 0), (503, 0); DELETE FROM counters WHERE id = 502;
UPDATE counters SET value = 1 WHERE id = 503;
UPDATE events SET region = 'west' WHERE id <= 3; UPDATE events SET region = 'east' WHERE id = 3;
UPDATE events SET body = 'short' WHERE id = 2; DELETE FROM events WHERE id = 4;
INSERT INTO events VALUES (6, 'west', NULL, 'new');
UPDATE animals SET name = E'tab\\tand\\nline' WHERE id = 2;
DELETE FROM ONLY animals WHERE ctid = '(0,1)';
DELETE FROM "odd ""%s.{x} é";
DELETE FROM bulk WHERE id % 10 = 1; UPDATE bulk SET filler = 'changed' WHERE id % 10 = 2;
"""


@pytest.fixture(scope="module", params=[14, 18, 15, 16, 17])
def source(request) -> Iterator[TestServer]:
    with shared_source(request.param) as server:
        yield server


@pytest.fixture
def shop(transactional_db, source, superuser, tmp_path) -> Streamed:
    return Streamed(source, superuser, tmp_path)


def test_every_kind_of_change_is_found_despite_other_writers_and_later_vacuums(shop):
    shop.run(SCHEMA)
    shop.admin("VACUUM FULL counters, pg_class")  # Their files are no longer named after their OIDs.
    shop.back_up()
    shop.admin("VACUUM")
    before, done = shop.snapshot(), threading.Event()

    def write() -> None:
        with shop.connect(autocommit=True) as conn:
            while not done.wait(0.002):
                conn.execute("INSERT INTO others (customer) VALUES (30)")

    with ThreadPoolExecutor(1) as pool, shop.connect() as sharer, shop.connect() as conn:
        writer = pool.submit(write)
        try:
            sharer.execute("SELECT FROM customers WHERE id >= 15 FOR KEY SHARE")  # This causes multixacts.
            conn.execute(FIRST_HALF.encode())
            shop.admin("CHECKPOINT")
            shop.admin("SELECT pg_switch_wal()")
            with conn.cursor().copy("COPY bulk FROM STDIN") as copy:
                copy.write("".join(f"{n}\t{'x' * 100}\n" for n in range(1, 301)))
            conn.execute(SECOND_HALF.encode())
            transaction = shop.finish(conn)
            after = shop.snapshot()
        finally:
            done.set()
        writer.result()
    shop.run("UPDATE counters SET value = 1000; DELETE FROM events; DELETE FROM bulk")
    shop.admin("VACUUM FULL")
    shop.admin("VACUUM FREEZE")

    found = shop.find(transaction)

    (others,) = shop.run("SELECT 'others'::regclass::oid")
    assert_explains(found, before, after | {others: before[others]})
    assert {name: (len(found.old[name]), len(found.new[name])) for name in found.old} == {
        "animals": (1, 0), "dogs": (1, 1), "audit": (0, 19), "bulk": (0, 270), "counters": (403, 404),
        "customers": (12, 7), "events": (4, 4), 'odd "%s.{x} é': (1, 0), "orders": (18, 3), "reviews": (6, 6),
    }  # fmt: skip
    assert paired_keys(found, "counters") == Counter(
        [(1, 1), (2, None), (3, 3), (None, 501), (None, 503), *((n, n) for n in range(101, 501))]
    )
    assert paired_keys(found, "customers") == Counter(
        [(7, 107), *((n, None) for n in range(1, 6)), *((n, n) for n in (6, 20, 21, 22, 23, 24))]
    )
    assert paired_keys(found, "events") == Counter([(1, 1), (2, 2), (3, 3), (4, None), (None, 6)])
    tables = {table.key: table for table in found.changes.tables}
    events = tables["public", "events"]
    assert sorted(events.partitions) == shop.run(
        "SELECT unnest('{events_east,events_west}'::regclass[])::oid"
    )
    assert events.columns[::2] == [
        ChangedColumn("id", "integer", 2),
        ChangedColumn("at", "timestamp with time zone", 4),
    ]
    assert [column.name for column in tables["public", "customers"].columns][-1] == "favorite"
    assert (tables["public", "dogs"].partitions, found.changes.warnings) == ([], [])


def test_prepared_transaction_from_before_the_base_backup_is_found_without_forged_or_aborted_rows(shop):
    shop.run("""
        CREATE TABLE items (id int, value text);
        CREATE FUNCTION pause(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_advisory_xact_lock_shared(1) WHERE current_setting('test.pause', true) = 'on';
            RETURN $1;
        END $$;
        CREATE INDEX ON items (pause(id));
        CREATE UNIQUE INDEX ON items (id);
        CREATE TABLE locked (id int);
        INSERT INTO items SELECT n, 'first' FROM generate_series(1, 4) n; INSERT INTO locked VALUES (1)""")
    shop.back_up()
    with shop.connect() as conn, shop.connect(autocommit=True) as other, ThreadPoolExecutor(1) as pool:
        since = flushed_lsn(shop.source)
        conn.execute("DELETE FROM items WHERE id = 1; LOCK locked; DELETE FROM locked")
        xid = current_xid(conn)
        shop.admin("SELECT pg_switch_wal()")
        shop.store()
        assert base_backups.start(shop.server).result().status == "completed"
        # The upsert has inserted its row when it pauses in the first index, and then loses the race.
        other.execute("SELECT pg_advisory_lock(1)")
        conn.execute("SET test.pause = on")
        upsert = "INSERT INTO items VALUES (5, 'upsert') ON CONFLICT (id) DO UPDATE SET value = 'conflict'"
        pending = pool.submit(conn.execute, upsert)
        until(lambda: shop.admin("SELECT 1 FROM pg_locks WHERE NOT granted"), "the upsert is paused")
        other.execute("INSERT INTO items VALUES (5, 'winner'); SELECT pg_advisory_unlock(1)")
        pending.result()
        # This imitates one of its own records, with a real header, but for another row.
        (real, *_) = re.findall(rf"rmgr: Heap .*tx: +{xid},.*desc: DELETE.*", waldump(shop, since, "Heap"))
        forged = "\n" + re.sub(r"(off:? )1\b", r"\g<1>2", " ".join(real.split())) + "\n"
        other.execute("SELECT pg_logical_emit_message(false, %s, 'x')", [forged])
        conn.execute("SELECT pg_logical_emit_message(true, %s, repeat('x', 20000))", [forged])
        conn.execute("UPDATE items SET value = 'last' WHERE id = 3")
        conn.execute(sql.SQL("PREPARE TRANSACTION {}").format(forged))
        shop.admin("CHECKPOINT")
        other.execute(sql.SQL("COMMIT PREPARED {}").format(forged))

    assert re.search("desc: DELETE .*flags:? 0x08", waldump(shop, since, "Heap"))
    found = shop.find(shop.id_of(xid, since))

    assert found.pairs("items") == Counter(
        [(b"1\tfirst", None), (b"3\tfirst", b"3\tlast"), (b"5\twinner", b"5\tconflict")]
    )
    assert found.pairs("locked") == Counter([(b"1", None)])


def paired_keys(found, table):
    pairs = found.pairs(table).elements()
    return Counter(tuple(row and int(row.partition(b"\t")[0]) for row in pair) for pair in pairs)
