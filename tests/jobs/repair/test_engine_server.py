"""How a repair treats triggers, privileges, changed definitions and other sessions."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from jobs.repair.engine import operations, steps
from jobs.repair.engine.model.report import HasConflicts
from jobs.runtime.interface import JobFailed
from jobs.runtime.risk_log import RiskLog
from tests.jobs.repair.rows import on_14_and_18
from tests.jobs.repair.rows import shop as shop
from tests.servers import SUPERUSER
from tests.waiting import until

FAMILY = """
CREATE TABLE parents (uid int PRIMARY KEY, name text);
CREATE TABLE children (uid serial PRIMARY KEY, parent int REFERENCES parents ON DELETE CASCADE);
INSERT INTO parents VALUES (1, 'one'), (2, 'two'); INSERT INTO children (parent) VALUES (1), (2);
"""
TOTALS = """
CREATE TABLE sales (uid int PRIMARY KEY, amount int) PARTITION BY HASH (uid);
CREATE TABLE sales_0 PARTITION OF sales FOR VALUES WITH (MODULUS 1, REMAINDER 0);
CREATE TABLE totals (uid int PRIMARY KEY, amount int); CREATE TABLE audit (uid serial PRIMARY KEY, what text);
CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    UPDATE public.totals SET amount = amount + COALESCE(NEW.amount, 0) - COALESCE(OLD.amount, 0);
    INSERT INTO public.audit (what) VALUES (TG_OP); RETURN NULL; END $$;
CREATE TRIGGER tally AFTER INSERT OR DELETE ON sales FOR EACH ROW EXECUTE FUNCTION tally();
CREATE TRIGGER unused AFTER INSERT ON sales EXECUTE FUNCTION tally();
CREATE TRIGGER always AFTER TRUNCATE ON totals EXECUTE FUNCTION tally();
ALTER TABLE sales DISABLE TRIGGER unused; ALTER TABLE totals ENABLE ALWAYS TRIGGER always;
CREATE RULE forever AS ON DELETE TO audit DO INSTEAD NOTHING;
INSERT INTO totals VALUES (1, 0); INSERT INTO sales VALUES (1, 5), (2, 10);
"""
STATES = """SELECT tgrelid::regclass::text, tgname::text, tgenabled::text FROM pg_trigger
WHERE tgrelid::regclass::text !~ '^pgbr_undo'
UNION ALL SELECT ev_class::regclass::text, rulename, ev_enabled::text FROM pg_rewrite WHERE oid > 16383
ORDER BY 1, 2"""
WAITING = (
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
)


@on_14_and_18
def test_triggers_and_rules_do_not_fire_and_keep_their_states(shop):
    shop.run(TOTALS)
    before, states = shop.state(), shop.ask(STATES)
    shop.repair(shop.mistake("DELETE FROM sales WHERE uid = 2"))
    assert shop.ask("SELECT amount FROM totals") == [15]
    assert (shop.state(), shop.ask(STATES)) == (before, states)


def test_keep_table_leaves_the_audit_rows(shop):
    shop.run(TOTALS)
    changes = shop.mistake("DELETE FROM sales WHERE uid = 2")
    with pytest.raises(JobFailed, match="matches no table of this repair: adit"):
        shop.repair(changes, keep_tables=("adit",))
    shop.repair(changes, keep_tables=("audit",))
    assert shop.ask("SELECT what FROM audit ORDER BY uid") == ["INSERT", "INSERT", "DELETE"]
    assert shop.ask("SELECT amount FROM totals") == [15]


def test_forced_row_security_hides_no_row_and_stays_on(shop):
    shop.run(FAMILY)
    changes = shop.mistake("INSERT INTO parents VALUES (3, 'three'); UPDATE parents SET name = 'x'")
    shop.run("INSERT INTO children (parent) VALUES (3)")
    for table in ("parents", "children"):
        shop.run(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    assert len(shop.preview(changes).conflicts) == 1
    shop.repair(changes, skip_conflicts=True)
    assert shop.ask("SELECT name FROM parents ORDER BY uid") == ["one", "two", "x"]
    assert shop.ask("SELECT count(*) FROM pg_class WHERE relforcerowsecurity") == [2]


REFUSALS = {
    "ALTER TABLE parents ALTER name TYPE varchar(2)": r"from text to character varying.*type back",
    "ALTER TABLE parents DROP name; ALTER TABLE parents ADD name text": r"have changed since \(name\)",
    "DROP TABLE parents CASCADE; CREATE TABLE parents (uid int, name text)": "was dropped or replaced",
    "ALTER TABLE parents OWNER TO postgres": 'belongs to "postgres".*--role',
    "ALTER TABLE children OWNER TO postgres": "permission denied for table children.*--role",
    """ALTER TABLE children OWNER TO postgres; GRANT SELECT ON children TO app;
    ALTER TABLE children ENABLE ROW LEVEL SECURITY""": "row-level security policy",
    """CREATE TABLE tree (LIKE parents) PARTITION BY LIST (uid);
    ALTER TABLE tree ATTACH PARTITION parents DEFAULT""": "attached to another",
    "REVOKE CREATE ON DATABASE {name} FROM app; ALTER SCHEMA public OWNER TO postgres; "
    "REVOKE CREATE ON SCHEMA public FROM PUBLIC": "To keep the rows for Undo",
}


@pytest.mark.parametrize("change", REFUSALS, ids=range(len(REFUSALS)))
def test_preview_and_repair_refuse_what_cannot_be_done_safely(shop, change):
    shop.run(FAMILY)
    changes = shop.mistake("UPDATE parents SET name = ''; INSERT INTO parents VALUES (3)")
    shop.run(change.format(name=shop.name), SUPERUSER)
    current = shop.state()
    for attempt in (shop.preview, shop.repair):
        with pytest.raises(JobFailed, match=REFUSALS[change]):
            attempt(changes)
    assert shop.state() == current


def test_a_renamed_table_is_repaired_and_undo_rows_go_beside_it_without_create(shop):
    shop.run(FAMILY)
    changes = shop.mistake("UPDATE parents SET name = ''")
    shop.run(f"ALTER TABLE parents RENAME TO folks; REVOKE CREATE ON DATABASE {shop.name} FROM app")
    shop.run("ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC")
    shop.repair(changes)
    assert shop.ask("SELECT name FROM folks ORDER BY uid") == ["one", "two"]
    readable = """SELECT relnamespace::regnamespace::text, has_table_privilege('public', oid, 'SELECT')
        FROM pg_class WHERE relname ~ '^pgbr_undo'"""
    assert shop.ask(readable) == [("public", False)] * 3


def test_a_server_error_does_not_quote_the_value(shop):
    shop.run("CREATE TYPE mood AS ENUM ('secret'); CREATE TABLE t (a mood); INSERT INTO t VALUES ('secret')")
    changes = shop.mistake("DELETE FROM t")
    shop.run("ALTER TYPE mood RENAME VALUE 'secret' TO 'other'")
    with pytest.raises(JobFailed, match=r'the column "a" of public.t') as failed:
        shop.repair(changes)
    assert "secret" not in str(failed.getrepr(style="native")).rpartition("shop.repair")[2]


@on_14_and_18
def test_a_cascade_that_the_plan_missed_is_rolled_back(shop, monkeypatch):
    shop.run(FAMILY)
    changes = shop.mistake("INSERT INTO parents VALUES (3)")
    shop.run("INSERT INTO children (parent) VALUES (3)")
    monkeypatch.setattr(steps, "find_conflicts", lambda *_: None)
    with pytest.raises(JobFailed, match="other rows than the repair had planned"):
        shop.repair(changes)
    assert shop.ask("SELECT count(*) FROM children") == [3]


@pytest.mark.parametrize(
    "write", ["INSERT INTO children (parent) VALUES (3)", "UPDATE parents SET name = 'y'"]
)
def test_an_open_writer_is_waited_for_and_its_write_is_a_conflict(shop, write):
    shop.run(FAMILY)
    changes = shop.mistake("INSERT INTO parents VALUES (3)")
    with ThreadPoolExecutor() as pool, shop.connect() as writer:
        writer.execute(f"BEGIN; {write}")
        assert not shop.preview(changes).conflicts
        repair = pool.submit(shop.repair, changes)
        until(lambda: shop.ask(WAITING) == [1], "the repair to wait")
        writer.execute("COMMIT")
        with pytest.raises(HasConflicts):
            repair.result()
    assert shop.ask("SELECT count(*) FROM parents") == [3]


def test_a_writer_that_stays_open_ends_the_repair_at_the_lock_timeout(shop):
    shop.run(FAMILY)
    changes = shop.mistake("UPDATE children SET parent = 1")
    shop.flags = replace(shop.flags, lock_timeout=1)
    with shop.connect() as writer:
        writer.execute("BEGIN; LOCK children IN ROW EXCLUSIVE MODE")
        with pytest.raises(JobFailed, match=r"holds a lock on public.children"):
            shop.repair(changes)


def test_readers_continue_while_the_repair_is_uncommitted(shop):
    shop.run(FAMILY)
    changes = shop.mistake("DELETE FROM parents WHERE uid = 1; UPDATE parents SET name = ''")
    with shop.connect() as session, shop.connect() as reader:
        operations.prepare_changes(
            session,
            changes,
            shop.flags,
            operations.Policy(),
            "pgbr_undo_0123456789ab",
            reader,
            shop.connect,
            RiskLog(),
        )
        reader.execute("SET lock_timeout = '2s'")
        assert reader.execute("SELECT count(*) FROM parents, children").fetchone() == (1,)


@pytest.mark.parametrize("more", ["", "INSERT INTO parents VALUES (3)"], ids=["only inserts", "locked"])
def test_writers_that_lock_in_either_order_never_fail(shop, more):
    shop.run(FAMILY + "INSERT INTO parents SELECT n FROM generate_series(10, 13) n")
    changes = shop.mistake(f"DELETE FROM parents WHERE uid = 1; {more}")
    shop.flags = replace(shop.flags, lock_timeout=60)
    parent, child = (
        "UPDATE parents SET name = 'x' WHERE uid = {0}",
        "INSERT INTO children (parent) VALUES ({0})",
    )
    locking = "SELECT FROM parents WHERE uid = {0} FOR UPDATE"
    done = threading.Event()

    def write(uid, steps):
        commits = 0
        with shop.connect() as session:
            while not done.is_set():
                with session.transaction():
                    for step in steps:
                        session.execute(step.format(uid))
                commits += 1
        return commits

    with ThreadPoolExecutor() as pool:
        orders = enumerate([(parent, child), (child, parent), (locking, child), (child,)], 10)
        writers = [pool.submit(write, *order) for order in orders]
        try:
            until(lambda: shop.ask("SELECT count(DISTINCT parent) FROM children") == [5], "all writers")
            shop.repair(changes)
            shop.reverse()
            shop.reverse()
        finally:
            done.set()
    assert shop.ask("SELECT count(*) FROM children") == [2 + sum(one.result() for one in writers)]


def test_a_publication_of_all_tables_accepts_repair_and_undo(shop):
    shop.run(FAMILY)
    changes = shop.mistake("UPDATE parents SET name = ''")
    shop.run("SET client_min_messages = error; CREATE PUBLICATION everything FOR ALL TABLES", SUPERUSER)
    shop.repair(changes)
    shop.reverse()
    assert shop.ask("SELECT DISTINCT name FROM parents") == [""]
    assert shop.ask("SELECT tablename::text FROM pg_publication_tables ORDER BY 1") == ["children", "parents"]
