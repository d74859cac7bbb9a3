"""The effect of a repair on rows, with and without later writes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from jobs.repair.engine.choices import stage_chosen
from jobs.repair.engine.model.changes import ChangedColumn, Changes, DroppedColumn, TableChanges, rows_file
from jobs.repair.engine.model.report import HasConflicts
from jobs.repair.engine.model.value_parts import MAX_VALUE_CHARS
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.previews.stored_selection import StoredSelector
from jobs.repair.selections.selection import RepairSelection, parse_where
from jobs.runtime.interface import JobFailed
from tests.jobs.repair.rows import on_14_and_18, reasons, said
from tests.jobs.repair.rows import shop as shop
from tests.servers import SUPERUSER
from tests.waiting import until

STORE = """
CREATE TABLE customers (uid serial, id int PRIMARY KEY, email text UNIQUE, name text, doc json);
CREATE TABLE orders (uid serial, id int PRIMARY KEY,
    customer int REFERENCES customers ON DELETE CASCADE ON UPDATE CASCADE, total numeric, touched int);
CREATE TABLE notes (uid serial, id int PRIMARY KEY, order_id int REFERENCES orders ON DELETE SET NULL);
INSERT INTO customers (id, email, name, doc)
    SELECT n, n || '@example.org', 'name ' || n, '{"a":  1}' FROM generate_series(1, 3) n;
INSERT INTO orders (id, customer, total, touched)
    SELECT n, 1 + n % 3, n + 0.50, 0 FROM generate_series(1, 6) n;
INSERT INTO notes (id, order_id) SELECT n, n FROM generate_series(1, 6) n;
"""
PARTITIONED = """
CREATE TABLE events (uid serial, id int, region text, note text, PRIMARY KEY (id, region))
    PARTITION BY LIST (region);
CREATE TABLE eu PARTITION OF events FOR VALUES IN ('eu');
CREATE TABLE us (note text, region text NOT NULL, id int NOT NULL, uid int NOT NULL);
ALTER TABLE events ATTACH PARTITION us FOR VALUES IN ('us');
CREATE UNIQUE INDEX us_note ON us (note);
CREATE TABLE tags (uid serial PRIMARY KEY, id int, region text, FOREIGN KEY (id, region) REFERENCES events);
INSERT INTO events (id, region, note) VALUES (1, 'eu', 'a'), (2, 'eu', 'b'), (3, 'us', 'a');
INSERT INTO tags (id, region) VALUES (2, 'eu');
"""
EXACT = {
    "cascade and SET NULL": (STORE, "DELETE FROM customers WHERE id < 3"),
    "update of all rows": (STORE, "UPDATE orders SET total = total * 1.0; UPDATE customers SET doc = '[]'"),
    "changed key with a cascade": (STORE, "UPDATE customers SET id = id + 10"),
    "inserted parent and child": (
        STORE,
        "INSERT INTO customers (id) VALUES (9); INSERT INTO orders VALUES (90, 9, 9)",
    ),
    "unrelated rows deleted and inserted": (
        """CREATE TABLE t (uid int GENERATED ALWAYS AS IDENTITY PRIMARY KEY); INSERT INTO t DEFAULT VALUES""",
        "DELETE FROM t; INSERT INTO t DEFAULT VALUES",
    ),
    "row replaced under its key": (
        STORE,
        """DELETE FROM customers WHERE id = 1; INSERT INTO customers (id, email) VALUES (1, 'x');
        INSERT INTO orders (id, customer) VALUES (3, 1)""",
    ),
    "unique value passed from a deleted to an updated row": (
        STORE,
        "DELETE FROM customers WHERE id = 1; UPDATE customers SET email = '1@example.org' WHERE id = 2",
    ),
    "unique value passed from an updated to an inserted row": (
        STORE,
        """UPDATE customers SET email = 'x' WHERE id = 1;
        INSERT INTO customers (id, email) VALUES (7, '1@example.org')""",
    ),
    "swap under a deferrable constraint": (
        """CREATE TABLE t (uid int PRIMARY KEY, place int UNIQUE DEFERRABLE);
        INSERT INTO t VALUES (1, 1), (2, 2)""",
        "UPDATE t SET place = 3 - place",
    ),
    "foreign key cycle": (
        """CREATE TABLE a (id int PRIMARY KEY, b int NOT NULL);
        CREATE TABLE b (id int PRIMARY KEY, a int NOT NULL REFERENCES a ON DELETE CASCADE);
        INSERT INTO a VALUES (1, 2); INSERT INTO b VALUES (2, 1);
        ALTER TABLE a ADD FOREIGN KEY (b) REFERENCES b ON DELETE CASCADE""",
        "DELETE FROM a",
    ),
    "move between partitions": (PARTITIONED, "UPDATE events SET region = 'us', note = 'c' WHERE id = 1"),
    "delete from partitions": (PARTITIONED, "DELETE FROM tags; DELETE FROM events"),
    "duplicates without a key": (
        "CREATE TABLE t (a int, b json); INSERT INTO t VALUES (1, '{}'), (1, '{}'), (2, NULL), (2, NULL)",
        "INSERT INTO t VALUES (1, '{}'); DELETE FROM t WHERE ctid = '(0,3)'",
    ),
    "identity and generated columns": (
        """CREATE TABLE t (uid int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, a text,
            b text GENERATED ALWAYS AS (upper(a)) STORED UNIQUE); INSERT INTO t (a) VALUES ('x'), ('y')""",
        "DELETE FROM t WHERE a = 'x'; UPDATE t SET a = 'z'",
    ),
    "inheritance": (
        """CREATE TABLE t (uid int PRIMARY KEY, a int); CREATE TABLE u (b int) INHERITS (t);
        INSERT INTO t VALUES (1, 1); INSERT INTO u VALUES (1, 1, 1)""",
        "UPDATE ONLY t SET a = 2",
    ),
    "awkward names and types": (
        """CREATE EXTENSION citext; CREATE SCHEMA "a.b%s"; CREATE TYPE pair AS (x int, y text);
        CREATE DOMAIN code AS text NOT NULL CHECK (VALUE <> '');
        CREATE TABLE "a.b%s"."T ""x"" {}" (uid serial, "k'%" citext PRIMARY KEY, states pair, p code,
            n float8[], l money, o xml, "ü\\" bpchar, t point);
        INSERT INTO "a.b%s"."T ""x"" {}" VALUES
            (1, 'Ab', '(,)', 'c', '[2:3]={-0,NaN}', 1.5, 'a<b/>', 'a ', '(1,2)'),
            (2, 'cd', NULL, E'\\t\\n\\\\', NULL, NULL, NULL, '', NULL)""",
        '''UPDATE "a.b%s"."T ""x"" {}" SET "k'%" = 'aB', states = NULL, n = '{0,NaN}',
            "ü\\" = 'a', t = '(2,1)' WHERE uid = 1; DELETE FROM "a.b%s"."T ""x"" {}" WHERE uid = 2''',
    ),
}  # fmt: skip


@on_14_and_18
@pytest.mark.parametrize("case", EXACT)
def test_repair_undo_and_redo_are_exact_without_later_writes(shop, case):
    shop.run(EXACT[case][0])
    before = shop.state()
    changes = shop.mistake(EXACT[case][1])
    damaged = shop.state()
    assert damaged != before

    previewed = shop.preview(changes)
    assert shop.state() == damaged
    assert shop.repair(changes).tables == previewed.tables
    assert shop.state() == before
    shop.reverse()
    assert shop.state() == damaged
    shop.reverse()
    assert shop.state() == before


def test_later_writes_to_other_rows_and_columns_survive_repair_and_undo(shop):
    shop.run(STORE)
    changes = shop.mistake("UPDATE orders SET total = 0")
    shop.run("UPDATE orders SET touched = 1 WHERE id = 1; INSERT INTO orders (id, total) VALUES (7, 0)")
    query = "SELECT total::text, touched FROM orders WHERE id IN (1, 2, 7) ORDER BY id"

    shop.repair(changes)
    assert shop.ask(query) == [("1.50", 1), ("2.50", 0), ("0", None)]
    shop.run("UPDATE orders SET touched = 2 WHERE id IN (2, 7)")
    shop.reverse()
    assert shop.ask(query) == [("0", 1), ("0", 2), ("0", 2)]


BOOKINGS = """CREATE TABLE t (uid int PRIMARY KEY, a int, b int, CONSTRAINT ordered CHECK (a < b),
    span int4range, CONSTRAINT apart EXCLUDE USING gist (span WITH &&), name text);
    CREATE UNIQUE INDEX named ON t (lower(name)) WHERE a > 0;
    INSERT INTO t VALUES (1, 5, 9, '[1,5)', 'Ann'), (2, 0, 9, '[7,9)', 'Bob')"""
# The set-up, the mistake, the later writes and the conflicts.
CONFLICTS = {
    "updated again": (STORE, "UPDATE orders SET total = 0", "UPDATE orders SET total = 7 WHERE id = 1",
        {("orders", "changed later in total"): 1}),
    "deleted after the update": (STORE, "UPDATE orders SET total = 0", "DELETE FROM orders WHERE id = 1",
        {("orders", "deleted later"): 1}),
    "inserted row changed": (STORE, "INSERT INTO customers (id) VALUES (9)",
        "UPDATE customers SET doc = '1' WHERE id = 9",
        {("customers", "inserted, and changed later in doc"): 1}),
    "inserted row has a later child": (STORE, "INSERT INTO customers (id) VALUES (9)",
        "INSERT INTO orders (id, customer) VALUES (9, 9)",
        {("customers", "rows of public.orders still refer to it"): 1}),
    "changed key has a later child": (STORE, "UPDATE customers SET id = 11 WHERE id = 1",
        "INSERT INTO orders (id, customer) VALUES (9, 11)",
        {("customers", "rows of public.orders still refer to it"): 1,
         ("orders", "its parent in public.customers has a conflict"): 2}),
    "unique value reused": (STORE, "DELETE FROM customers WHERE id = 1",
        "INSERT INTO customers (id, email) VALUES (9, '1@example.org')",
        {("customers", 'another row has its value in "customers_email_key"'): 1,
         ("orders", "its parent in public.customers has a conflict"): 2,
         ("notes", "its parent in public.orders has a conflict"): 2}),
    "key reused by a stranger": (STORE, "DELETE FROM customers WHERE id = 1",
        "INSERT INTO customers (id) VALUES (1)",
        {("customers", 'another row has its value in "customers_pkey"'): 1,
         ("orders", "its parent in public.customers has a conflict"): 2,
         ("notes", "its parent in public.orders has a conflict"): 2}),
    "parent deleted": (STORE, "DELETE FROM notes WHERE id = 1", "DELETE FROM orders WHERE id = 1",
        {("notes", "its parent in public.orders is missing"): 1}),
    "unique values swapped": (STORE, """UPDATE customers SET email = NULL WHERE id < 3;
        UPDATE customers SET email = (3 - id) || '@example.org' WHERE id < 3""", "SELECT",
        {("customers", 'another row has its value in "customers_email_key"'): 2}),
    "identity updated": ("""CREATE TABLE t (uid int, id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY);
        INSERT INTO t VALUES (1)""", "UPDATE t SET id = DEFAULT", "SELECT",
        {("t", "a GENERATED ALWAYS identity column cannot be updated"): 1}),
    "check on an old and a later value": (BOOKINGS, "UPDATE t SET a = 1 WHERE uid = 1", "UPDATE t SET b = 3",
        {("t", 'would violate the constraint "ordered"'): 1}),
    "NOT NULL added": (BOOKINGS + "; UPDATE t SET b = NULL", "DELETE FROM t WHERE uid = 1",
        "UPDATE t SET b = 9; ALTER TABLE t ALTER b SET NOT NULL",
        {("t", 'would violate the constraint "b NOT NULL"'): 1}),
    "exclusion constraint": (BOOKINGS, "DELETE FROM t", "INSERT INTO t (uid, span) VALUES (3, '[4,6)')",
        {("t", 'another row has its value in "apart"'): 1}),
    "partial index on an expression": (BOOKINGS, "DELETE FROM t",
        "INSERT INTO t (uid, a, name) VALUES (3, 1, 'ANN'), (4, 1, 'BOB')",
        {("t", 'another row has its value in "named"'): 1}),
    "index of one partition": (PARTITIONED, "DELETE FROM events WHERE note = 'a'",
        "INSERT INTO events (id, region, note) VALUES (8, 'us', 'a')",
        {("events", 'another row has its value in "us_note"'): 1}),
    "citext value reused": ("""CREATE EXTENSION citext; CREATE TABLE t (uid int, name citext PRIMARY KEY);
        INSERT INTO t VALUES (1, 'Ann')""", "DELETE FROM t", "INSERT INTO t VALUES (2, 'ANN')",
        {("t", 'another row has its value in "t_pkey"'): 1}),
    "row without a key changed": ("CREATE TABLE t (uid int, a int); INSERT INTO t VALUES (1, 1), (2, 2)",
        "UPDATE t SET a = 0", "UPDATE t SET a = 5 WHERE uid = 1", {("t", "changed or deleted later"): 1}),
}  # fmt: skip


@pytest.mark.parametrize("case", CONFLICTS)
def test_a_conflict_changes_nothing_and_skipping_it_keeps_the_later_rows(shop, case):
    setup, mistake, later, expected = CONFLICTS[case]
    shop.run(setup)
    changes = shop.mistake(mistake)
    damaged = shop.state()
    shop.run(later)
    current = shop.state()

    assert reasons(shop.preview(changes)) == expected
    with pytest.raises(HasConflicts, match="Nothing was changed") as refused:
        shop.repair(changes)
    assert reasons(refused.value.report) == expected
    assert shop.state() == current

    assert reasons(shop.repair(changes, skip_conflicts=True)) == expected
    for table, rows in shop.state().items():
        assert set(current[table]) - set(damaged[table]) <= set(rows)


def test_children_of_a_skipped_parent_do_not_attach_to_a_stranger(shop):
    shop.run(STORE)
    changes = shop.mistake("DELETE FROM customers WHERE id < 3")
    shop.run("INSERT INTO customers (id, name) VALUES (1, 'stranger')")
    shop.repair(changes, skip_conflicts=True)
    query = """SELECT name, count(o.id) FROM customers c LEFT JOIN orders o ON customer = c.id
        GROUP BY 1 ORDER BY 1"""
    assert shop.ask(query) == [("name 2", 2), ("name 3", 2), ("stranger", 0)]


@on_14_and_18
def test_nulls_conflict_if_the_index_treats_them_as_equal(shop):
    distinct = "NOT DISTINCT" if shop.server.major >= 15 else ""
    shop.run(f"CREATE TABLE t (uid int PRIMARY KEY, a int UNIQUE {distinct and f'NULLS {distinct}'})")
    shop.run("INSERT INTO t VALUES (1, NULL)")
    changes = shop.mistake("DELETE FROM t")
    shop.run("INSERT INTO t VALUES (2, NULL)")
    shop.repair(changes, skip_conflicts=True)
    assert shop.ask("SELECT uid FROM t ORDER BY 1") == ([2] if distinct else [1, 2])


def test_rows_that_already_have_their_old_state_are_no_conflict(shop):
    shop.run(STORE)
    before = shop.state()
    changes = shop.mistake("""UPDATE customers SET id = 11 WHERE id = 1; DELETE FROM notes WHERE id = 1;
        INSERT INTO notes (id) VALUES (9); UPDATE orders SET total = 0""")
    shop.run("""UPDATE customers SET id = 1 WHERE id = 11; INSERT INTO notes VALUES (1, 1, 1);
        DELETE FROM notes WHERE id = 9""")
    report = shop.repair(changes)
    assert [(table.unchanged, table.updated) for table in report.tables] == [(1, 0), (2, 0), (0, 6)]
    assert shop.state() == before
    assert "(2 rows already back)" in str(report.tables[1])
    assert not shop.repair(changes, keep_columns=("total",)).has_changes


def test_keep_column_reverts_the_rest_of_a_row_with_a_later_timestamp(shop):
    shop.run(STORE)
    changes = shop.mistake("UPDATE orders SET total = 0, touched = 1")
    shop.run("UPDATE orders SET touched = 2 WHERE id = 1")
    with pytest.raises(HasConflicts, match="--keep-column"):
        shop.repair(changes)
    with pytest.raises(JobFailed, match="names no column of this repair: tuched"):
        shop.repair(changes, keep_columns=("tuched",))
    query = "SELECT total::text, touched FROM orders WHERE id < 3 ORDER BY id"

    shop.repair(changes, keep_columns=("touched",))
    assert shop.ask(query) == [("1.50", 2), ("2.50", 0)]
    shop.run("UPDATE orders SET touched = 3 WHERE id = 2")
    shop.reverse()
    assert shop.ask(query) == [("0", 2), ("0", 3)]


def test_undo_does_not_cascade_into_rows_written_after_the_repair(shop):
    shop.run(STORE)
    shop.repair(shop.mistake("DELETE FROM customers WHERE id < 3"))
    shop.run("INSERT INTO orders (id, customer) VALUES (9, 1)")
    current = shop.state()
    with pytest.raises(HasConflicts, match=r"rows of public.orders still refer to it"):
        shop.reverse()
    assert shop.state() == current
    shop.reverse(skip_conflicts=True)
    assert shop.ask("SELECT id FROM customers ORDER BY 1") == [1, 3]
    assert shop.ask("SELECT id FROM orders ORDER BY 1") == [2, 5, 9]


@pytest.mark.parametrize(
    ("mistake", "later", "withdrawn"),
    [
        (
            "DELETE FROM notes",
            "UPDATE notes SET uid = -uid WHERE id = 1",
            "UPDATE notes SET uid = 1 WHERE id = 1",
        ),
        (
            "UPDATE orders SET total = 0",
            "UPDATE orders SET total = 7 WHERE id = 1",
            "UPDATE orders SET total = 1.50 WHERE id = 1",
        ),
        (
            "INSERT INTO notes (id) VALUES (8), (9)",
            "INSERT INTO notes (id) VALUES (8)",
            "DELETE FROM notes WHERE id = 8",
        ),
    ],
    ids=["delete", "update", "insert"],
)
def test_rows_that_an_undo_skipped_belong_to_the_next_undo(shop, mistake, later, withdrawn):
    shop.run(STORE)
    before = shop.state()
    changes = shop.mistake(mistake)
    damaged = shop.state()
    shop.repair(changes)
    shop.run(later)
    assert shop.reverse(skip_conflicts=True).conflicts
    shop.reverse()
    shop.run(withdrawn)
    assert shop.state() == before
    for expected in (damaged, before):
        shop.reverse()
        assert shop.state() == expected


def test_undo_that_would_skip_every_row_is_refused(shop):
    shop.run(STORE)
    shop.repair(shop.mistake("DELETE FROM notes"))
    shop.run("UPDATE notes SET uid = -uid")
    with pytest.raises(HasConflicts, match="No other row needs a change"):
        shop.reverse(skip_conflicts=True)


def test_a_chain_of_conflicts_that_is_too_long_is_refused(shop):
    shop.run("""CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES t ON DELETE CASCADE);
        INSERT INTO t SELECT n, NULLIF(n - 1, 0) FROM generate_series(1, 120) n""")
    changes = shop.mistake("DELETE FROM t WHERE id = 1")
    shop.run("INSERT INTO t VALUES (1, 1)")
    with pytest.raises(JobFailed, match="chain of more than 100 rows"):
        shop.repair(changes, skip_conflicts=True)


def test_preview_shows_old_and_current_values(shop):
    shop.run(STORE + "UPDATE customers SET name = repeat('é', 9000) WHERE id = 3;")
    changes = shop.mistake("""UPDATE customers SET name = NULL WHERE id = 3; DELETE FROM notes WHERE id < 3;
        INSERT INTO notes VALUES (9, 9, NULL)""")
    shop.run("INSERT INTO notes VALUES (20, 2, 5)")
    updated, taken, deleted, inserted = shop.preview(changes).samples
    assert (updated.action, updated.key, updated.changed) == ("update", ["id"], ["name"])
    assert (updated.old[3], updated.current[3]) == ("é" * MAX_VALUE_CHARS + "…", None)
    assert (taken.old, taken.current, bool(taken.conflict)) == (["2", "2", "2"], ["20", "2", "5"], True)
    assert (deleted.action, deleted.old, deleted.current) == ("insert", ["1", "1", "1"], None)
    assert (inserted.action, inserted.old, inserted.current) == ("delete", None, ["9", "9", None])


@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
def test_bytes_that_are_not_utf8_are_repaired(shop, encoding):
    shop.server.drop_database(shop.name)
    shop.server.execute(
        f"CREATE DATABASE {shop.name} OWNER app TEMPLATE template0 ENCODING {encoding} LOCALE 'C'"
    )
    shop.run("CREATE TABLE t (uid int PRIMARY KEY, a text); INSERT INTO t VALUES (1, chr(233))")
    changes = shop.mistake("UPDATE t SET a = ''")
    assert shop.preview(changes).samples[0].old[1] in ("é", "\\xe9")
    shop.repair(changes)
    assert shop.ask("SELECT ascii(a) FROM t") == [233]


def dropped_column(shop, *statements):
    shop.run("CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 1), (2, 2)", SUPERUSER)
    shop.run("ALTER TABLE t OWNER TO app", SUPERUSER)
    rows_file(shop.folder, 0, "old").write_text("1\t1\tone\n2\t2\ttwo\n")
    rows_file(shop.folder, 0, "new").write_text("1\t1\t\\N\n2\t2\t\\N\n")
    columns = [ChangedColumn("id", "integer"), ChangedColumn("c", "text")]
    dropped = DroppedColumn("c", "text", '"C"', list(statements))
    return Changes(shop.folder, [TableChanges(("public", "t"), columns, False, dropped=[dropped])])


def test_a_dropped_column_comes_back_and_undo_drops_it(shop):
    changes = dropped_column(
        shop, "ALTER TABLE public.t ALTER c SET NOT NULL", "CREATE INDEX ON public.t (x)"
    )
    before = shop.state()
    assert [sample.current for sample in shop.preview(changes).samples] == [["1", None], ["2", None]]
    assert shop.state() == before

    (warning,) = said(shop.repair(changes, accept=["incomplete-column"]))
    assert "CREATE INDEX ON public.t (x)" in warning
    for _ in range(2):
        assert shop.state() == {"t": ["(1,1,one)", "(2,2,two)"]}
        assert shop.ask(
            "SELECT attnotnull FROM pg_attribute WHERE attrelid = 't'::regclass AND attname = 'c'"
        ) == [True]
        shop.reverse()
        assert shop.state() == before
        shop.reverse()


def test_undo_keeps_a_recreated_column_that_has_later_values(shop):
    shop.repair(dropped_column(shop))
    shop.run("INSERT INTO t VALUES (3, 3, 'later')")
    (warning,) = shop.reverse().warnings
    assert "was kept, because it has values that were written later" in warning
    assert shop.state() == {"t": ["(1,1,)", "(2,2,)", "(3,3,later)"]}


def test_rows_that_are_left_out_leave_no_pages_for_joins_to_read(shop):
    shop.run("""CREATE TABLE users (uid int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
        INSERT INTO users SELECT generate_series(1, 2000), 0""")
    changes = shop.mistake("UPDATE users SET n = 1")
    selector = StoredSelector([RepairSelection((), where=(parse_where("uid=7"),))])
    with shop.connect() as session, session.transaction():
        (staged,) = stage_chosen(session, changes, Policy(selector=selector), is_preview=False).tables
        for table in (staged.plan, staged.old, staged.new):
            assert session.execute("SELECT pg_relation_size(%s)", [table.table]).fetchone()[0] <= 8192
    shop.repair(changes, selector=selector)
    assert shop.ask("SELECT uid FROM users WHERE twice = 0") == [7]


def test_recreating_a_column_does_not_deadlock_with_a_transaction_that_reads_and_then_writes(shop):
    changes = dropped_column(shop)
    with ThreadPoolExecutor(1) as pool, shop.connect() as application:
        application.execute("BEGIN; TABLE t")
        repairing = pool.submit(shop.repair, changes)
        until(
            lambda: shop.ask("SELECT 1 FROM pg_locks WHERE relation = 't'::regclass AND NOT granted"),
            "the repair waits",
        )
        application.execute("UPDATE t SET id = id; COMMIT")
        repairing.result()
    assert shop.ask("SELECT c FROM t WHERE id < 3 ORDER BY id") == ["one", "two"]
