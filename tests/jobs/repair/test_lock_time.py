"""Writers wait only for the work that needs the lock, and that work sees all their earlier writes."""

from dataclasses import replace

import psycopg
import pytest

from jobs.repair.engine import operations
from jobs.repair.engine.model.changes import rows_file
from jobs.repair.engine.writing import unlocked
from jobs.runtime.interface import JobFailed
from jobs.target.tables import sequences
from jobs.target.tables.journal import SequencePosition
from tests.jobs.repair.rows import on_14_and_18, reasons
from tests.jobs.repair.rows import shop as shop
from tests.servers import SUPERUSER

TABLES = range(1, 21)
REFUSE = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END';"
TRIGGER = "CREATE TRIGGER refuse BEFORE DELETE ON {} FOR EACH ROW EXECUTE FUNCTION refuse();"
FAMILY = """
CREATE TABLE parents (uid int PRIMARY KEY); INSERT INTO parents VALUES (1), (2);
CREATE TABLE items (uid serial PRIMARY KEY, parent int REFERENCES parents, name text);
INSERT INTO items (parent, name) VALUES (1, 'a'), (2, 'b');
"""
MISTAKE = """UPDATE items SET name = 'wrong' WHERE uid = 1; DELETE FROM items WHERE uid = 2;
INSERT INTO items (parent, name) VALUES (1, 'extra')"""
NAMES = "SELECT name FROM items ORDER BY uid"


@pytest.fixture
def before_lock(monkeypatch):
    """Return a function that sets what happens to the session between the preparation and the lock."""
    lock = operations.lock_out_writers
    monkeypatch.setattr(unlocked, "ATTEMPTS", 0)

    def arrange(action):
        def locking(session, *arguments):
            action(session)
            lock(session, *arguments)

        monkeypatch.setattr(operations, "lock_out_writers", locking)

    return arrange


@pytest.fixture
def traced(before_lock, tmp_path):
    """Return a function that runs an action, and returns libpq's trace from the lock to the commit."""

    def run(action):
        path = tmp_path / "trace"
        close = psycopg.Connection.close

        def flush_and_close(session):
            session.pgconn.untrace()
            close(session)

        with path.open("w") as file, pytest.MonkeyPatch.context() as patch:
            patch.setattr(psycopg.Connection, "close", flush_and_close)
            before_lock(lambda session: session.pgconn.trace(file.fileno()))
            action()
        before_lock(lambda _: None)
        trace = path.read_text()
        assert '"COMMIT"' in trace
        return trace

    return run


def round_trips(trace):
    return trace.count("\tReadyForQuery\t") + trace.count("\tCopyInResponse\t")


def in_all_tables(statement):
    return ";".join(statement.format(table=f"t{n}", parent=f"t{n - 1}") for n in TABLES)


@pytest.mark.slow
@pytest.mark.parametrize(("setup", "limit"), [("plain", 75), ("conflicts", 100), ("published", 130)])
def test_twenty_tables_are_repaired_and_undone_in_few_round_trips(shop, traced, setup, limit):
    shop.run(f"{REFUSE} CREATE TABLE t0 (uid int PRIMARY KEY); INSERT INTO t0 VALUES (1)")
    create = """CREATE TABLE {table} (uid serial PRIMARY KEY, parent int REFERENCES {parent}, amount int);
        INSERT INTO {table} (parent, amount) SELECT 1, generate_series(1, 100)"""
    mistake = """DELETE FROM {table} WHERE uid > 50; UPDATE {table} SET amount = 0;
        INSERT INTO {table} (parent, amount) SELECT 1, generate_series(1, 50)"""
    shop.run(in_all_tables(create))
    changes = shop.mistake(in_all_tables(mistake))
    changes.sequences.extend(SequencePosition(("public", f"t{n}_uid_seq"), 100, True) for n in TABLES)
    shop.run(in_all_tables(TRIGGER.format("{table}")))
    total = 5050
    if setup == "conflicts":
        shop.run(in_all_tables("UPDATE {table} SET amount = 8 WHERE uid = 1"))
        total += 7
    if setup == "published":
        shop.run("CREATE PUBLICATION everything FOR ALL TABLES", SUPERUSER)
    totals = in_all_tables("SELECT sum(amount) FROM {table}").replace(";", " UNION ")
    damaged = shop.state()

    repair = round_trips(traced(lambda: shop.repair(changes, skip_conflicts=True)))
    assert shop.ask(totals) == [total]
    undo = round_trips(traced(shop.reverse))
    assert shop.state() == damaged
    assert repair <= limit
    assert undo <= limit


def test_duplicates_are_searched_before_the_lock_and_counted_from_the_locked_plan(shop, traced):
    shop.run("""CREATE TABLE lines (uid int PRIMARY KEY, a int, b int, c int);
        INSERT INTO lines SELECT n, n, n, n FROM generate_series(1, 4) AS n""")
    changes = shop.mistake("DELETE FROM lines WHERE uid < 4; UPDATE lines SET a = 0")
    # The first two differ from a deleted row in one value, and the last in two.
    rows_file(changes.folder, 0, "staying").write_text("5\t5\t1\t1\t9\n6\t6\t9\t2\t2\n7\t7\t3\t9\t9\n")
    assert "resemble 2 inserted rows" in str(shop.preview(changes).risks)
    shop.run("INSERT INTO lines VALUES (2)")
    risks = []
    trace = traced(
        lambda: risks.extend(shop.repair(changes, ["likely-duplicates"], skip_conflicts=True).risks)
    )
    assert "resemble 1 inserted row " in str(risks)
    assert trace.count("hashtext") == 0


def test_rows_are_written_in_the_order_of_their_pages(shop):
    shop.run("""CREATE TABLE accounts (uid int PRIMARY KEY, amount int);
        INSERT INTO accounts SELECT generate_series(1, 20), 1""")
    changes = shop.mistake("UPDATE accounts SET amount = 0")
    shop.run("""TRUNCATE accounts; INSERT INTO accounts SELECT generate_series(20000, 1, -1), 0;
        CREATE TABLE written (uid int, turn serial);
        CREATE FUNCTION note(int) RETURNS bool LANGUAGE sql
            AS 'INSERT INTO public.written VALUES ($1) RETURNING true';
        ALTER TABLE accounts ADD CHECK (NOT starts_with(current_query(), 'WITH step') OR note(uid))""")
    shop.repair(changes)
    assert shop.ask("SELECT uid FROM written ORDER BY turn") == list(range(20, 0, -1))


LAST_WRITES = {
    "update": ("UPDATE items SET name = 'later' WHERE uid = 1", ["later", "b"]),
    "other column": ("UPDATE items SET parent = 2", ["a", "b", "extra"]),
    "delete": ("DELETE FROM items WHERE uid = 1", ["b"]),
    "insert": ("INSERT INTO items VALUES (2, 1, 'later')", ["a", "later"]),
    "parent": ("DELETE FROM parents WHERE uid = 2", ["a"]),
    "index": (
        "INSERT INTO items VALUES (9, 1, 'a'); CREATE UNIQUE INDEX ON items (name)",
        ["wrong", "b", "a"],
    ),
    "foreign key": (
        "CREATE TABLE notes (item int REFERENCES items ON DELETE CASCADE); INSERT INTO notes VALUES (3)",
        ["a", "b", "extra"],
    ),
}


@pytest.mark.parametrize("kind", LAST_WRITES)
def test_a_write_just_before_the_lock_is_kept_by_the_repair_and_its_undo(shop, before_lock, kind):
    write, expected = LAST_WRITES[kind]
    shop.run(FAMILY)
    changes = shop.mistake(MISTAKE)
    written = {}

    def write_last(_):
        shop.run(write)
        written.update(shop.state())

    before_lock(write_last)
    report = shop.repair(changes, skip_conflicts=True)
    assert shop.ask(NAMES) == expected
    assert sum(reasons(report).values()) == 1
    before_lock(lambda _: None)
    shop.reverse()
    assert shop.state() == written


def test_undo_keeps_a_write_from_just_before_its_lock(shop, before_lock):
    shop.run(FAMILY)
    shop.repair(shop.mistake(MISTAKE))
    before_lock(lambda _: shop.run("UPDATE items SET name = 'later' WHERE uid = 2"))
    shop.reverse(skip_conflicts=True)
    assert shop.ask(NAMES) == ["wrong", "later", "extra"]


def test_triggers_and_sequences_are_read_under_the_lock_and_columns_cannot_change(shop, before_lock):
    shop.run(FAMILY + REFUSE)
    changes = shop.mistake(MISTAKE)

    def alter(_):
        shop.run(TRIGGER.format("items") + "SELECT setval('items_uid_seq', 1)")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            shop.run("SET lock_timeout = '10ms'; ALTER TABLE items DROP name")

    before_lock(alter)
    shop.repair(changes)
    assert shop.ask(NAMES) == ["a", "b"]
    assert shop.ask("SELECT nextval('items_uid_seq')") == [3]


@pytest.mark.slow
@on_14_and_18
def test_the_busy_table_among_several_is_named(shop):
    shop.run(FAMILY + "CREATE TABLE notes (uid int PRIMARY KEY)")
    changes = shop.mistake(f"{MISTAKE}; INSERT INTO notes VALUES (1)")
    shop.flags = replace(shop.flags, lock_timeout=1)
    with shop.connect() as writer:
        writer.execute("BEGIN; LOCK items IN ROW EXCLUSIVE MODE")
        with pytest.raises(JobFailed, match=r"holds a lock on public.items"):
            shop.repair(changes)


@pytest.mark.parametrize("step", [1, -1])
def test_a_sequence_that_passes_its_position_meanwhile_is_not_set_back(shop, monkeypatch, step):
    shop.run(f"""CREATE SEQUENCE busy INCREMENT {step}; CREATE SEQUENCE "it's 5%s" INCREMENT {step}""")
    execute = psycopg.Connection.execute
    with shop.connect() as session:

        def overtaken(query, *arguments):
            if "setval" in str(query) and "busy" in str((query, arguments)):
                shop.run(f"SELECT setval('busy', {9 * step})")
            return execute(session, query, *arguments)

        monkeypatch.setattr(session, "execute", overtaken)
        positions = [SequencePosition(("public", name), 5 * step, True) for name in ("busy", "it's 5%s")]
        sequences.advance(session, positions)
    assert shop.ask("SELECT last_value FROM pg_sequences ORDER BY sequencename") == [9 * step, 5 * step]
