"""A repair of many tables reads the catalog once, and fits a server with stock settings."""

from collections import Counter

import psycopg
import pytest

from jobs.repair.engine.explaining import cautions
from jobs.repair.engine.staging import lock_table, pools
from jobs.repair.previews.stored_selection import StoredSelector
from jobs.repair.selections.selection import Condition, RepairSelection
from jobs.repair.sources.from_period.difference import Difference
from jobs.repair.sources.from_transaction import copying
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.rows import reasons
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_reissued_keys import dump
from tests.servers import SUPERUSER

pytestmark = pytest.mark.slow

PLANS = "CREATE TABLE plans (uid int PRIMARY KEY); INSERT INTO plans VALUES (1)"
TENANT = """CREATE SCHEMA t{0};
CREATE TABLE t{0}.accounts (uid serial PRIMARY KEY, plan int REFERENCES plans, name text);
INSERT INTO t{0}.accounts (plan, name) VALUES (1, 'a{0}'), (1, 'b{0}'), (1, 'c{0}')"""
RENAME = "UPDATE t{0}.accounts SET name = 'wrong' WHERE uid = 1"
OWN_LOCKS = "SELECT count(DISTINCT COALESCE(relation, objid)) FROM pg_locks WHERE pid = pg_backend_pid()"


def for_tenants(statement, count):
    return ";".join(statement.format(number) for number in range(count))


@pytest.fixture
def catalog_reads(monkeypatch):
    """Count the queries that read constraints or columns from the catalog, and the rows that they return."""
    counts, execute = Counter(), psycopg.Cursor.execute

    def counting(cursor, query, *arguments, **options):
        result = execute(cursor, query, *arguments, **options)
        if "pg_constraint" in str(query) or "pg_attribute" in str(query):
            counts.update(queries=1, rows=max(cursor.rowcount, 0))
        return result

    monkeypatch.setattr(psycopg.Cursor, "execute", counting)
    return counts


def test_catalog_reads_do_not_multiply_with_the_tenants(repairs, catalog_reads):
    shop = repairs.start(f"{PLANS}; {for_tenants(TENANT, 40)}")
    reads = []
    for count in (4, 40):
        mistake = shop.commit(for_tenants(RENAME, count))
        shop.store()
        catalog_reads.clear()
        repairs.repair("--apply", repairs.repair(f"--transaction={mistake}", "--preview").id)
        reads.append(catalog_reads.copy())
        assert shop.run(f"SELECT name FROM t{count - 1}.accounts WHERE uid = 1") == [f"a{count - 1}"]
    few, many = reads
    assert many["queries"] <= few["queries"] + 10
    assert many["rows"] <= 10 * few["rows"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_published", [False, True])
def test_five_hundred_tables_are_repaired_undone_and_redone_with_stock_settings(shop, is_published):
    shop.run(f"{PLANS}; {for_tenants(TENANT, 500)}")
    if is_published:
        shop.run("CREATE PUBLICATION everything FOR ALL TABLES", SUPERUSER)
    assert shop.ask("SHOW max_locks_per_transaction") == ["64"]
    expected = shop.state()
    changes = shop.mistake(for_tenants(RENAME, 500))
    damaged = shop.state()
    shop.repair(changes)
    assert shop.state() == expected
    shop.reverse()
    assert shop.state() == damaged
    shop.reverse()
    assert shop.state() == expected


def test_tables_that_share_temporary_tables_keep_their_own_rows_and_conflicts(shop, monkeypatch):
    monkeypatch.setattr(pools, "MAX_POOLS", 1)
    shop.run(f"""{PLANS}; {for_tenants(TENANT, 5)}; ALTER TABLE t1.accounts ADD note text DEFAULT 'x';
        ALTER TABLE t2.accounts ALTER name TYPE varchar(9)""")
    mistake = f"{RENAME}; DELETE FROM t{{0}}.accounts WHERE uid = 2; INSERT INTO t{{0}}.accounts VALUES (4)"
    expected = shop.state()
    changes = shop.mistake(for_tenants(mistake, 5))
    shop.run("UPDATE t3.accounts SET name = 'later' WHERE uid = 1")
    damaged, execute, created = shop.state(), psycopg.Cursor.execute, []

    def recording(cursor, query, *arguments, **options):
        created.append(str(query).count("CREATE TEMPORARY TABLE pg_temp.pgbr_plan_"))
        return execute(cursor, query, *arguments, **options)

    monkeypatch.setattr(psycopg.Cursor, "execute", recording)
    report = shop.repair(changes, skip_conflicts=True)
    assert sum(created) == 2  # The column of t2 has another type.
    assert reasons(report) == {("t3.accounts", "changed later in name"): 1}
    expected["t3.accounts"][0] = "(1,1,later)"
    assert shop.state() == expected
    shop.reverse()
    assert shop.state() == damaged


def test_preview_refuses_a_repair_that_cannot_fit_the_lock_table(shop, monkeypatch):
    shop.run(f"{PLANS}; {for_tenants(TENANT, 5)}")
    changes = shop.mistake(for_tenants(RENAME, 5))
    monkeypatch.setattr(lock_table, "lock_capacity", lambda *_: 50)
    with pytest.raises(
        JobFailed, match=r"A repair of 5 tables needs about [\d,]+ locks.*max_locks_per_transaction"
    ):
        shop.preview(changes)


def test_work_for_each_dropped_table_does_not_depend_on_the_other_tables(repairs, monkeypatch):
    shared_type = "ALTER TABLE t{0}.accounts ADD state state DEFAULT 'new'"
    shop = repairs.start(f"""{PLANS}; CREATE TYPE state AS ENUM ('new'); {for_tenants(TENANT, 8)};
        {for_tenants(shared_type, 8)}""")
    mistake = shop.commit(f"{for_tenants('DROP TABLE t{0}.accounts', 8)}; DROP TYPE state")
    counts, execute = Counter(), psycopg.Cursor.execute

    def counting(cursor, query, *arguments, **options):
        result = execute(cursor, query, *arguments, **options)
        if query == queries.OBJECTS:
            counts["reads of all names"] += 1
        elif query == copying.HIDE_EXPRESSIONS:
            counts["updated catalog rows"] += cursor.rowcount
        return result

    monkeypatch.setattr(psycopg.Cursor, "execute", counting)
    repairs.repair("--apply", repairs.repair(f"--transaction={mistake}", "--preview").id)
    assert shop.run("SELECT name || state FROM t7.accounts ORDER BY uid") == ["a7new", "b7new", "c7new"]
    assert counts["reads of all names"] <= 4
    assert counts["updated catalog rows"] <= 8


def selecting_by_name():
    return StoredSelector([RepairSelection((), where=(Condition("name", "=", "a1", "name=a1"),))])


def test_queries_for_a_condition_do_not_grow_with_the_square_of_the_tenants(shop, monkeypatch):
    shop.run(f"{PLANS}; {for_tenants(TENANT, 30)}")
    sent, execute, counts = [], psycopg.Cursor.execute, []

    def recording(cursor, query, *arguments, **options):
        sent.append(query)
        return execute(cursor, query, *arguments, **options)

    monkeypatch.setattr(psycopg.Cursor, "execute", recording)
    for count in (3, 30):
        changes = shop.mistake(for_tenants(RENAME, count))
        sent.clear()
        shop.repair(changes, selector=selecting_by_name())
        counts.append(len(sent))
        assert shop.ask("SELECT name FROM t1.accounts WHERE uid = 1") == ["a1"]
    few, many = counts
    assert many <= 11 * few


def test_condition_takes_few_locks_for_each_tenant(shop, monkeypatch):
    shop.run(f"{PLANS}; {for_tenants(TENANT, 20)}")
    changes = shop.mistake(for_tenants(RENAME, 20))
    apply, taken = StoredSelector.apply, []

    def counting(selector, session, tables):
        ((before,),) = session.execute(OWN_LOCKS)
        apply(selector, session, tables)
        ((after,),) = session.execute(OWN_LOCKS)
        taken.append(after - before)

    monkeypatch.setattr(StoredSelector, "apply", counting)
    shop.repair(changes, selector=selecting_by_name())
    assert shop.ask("SELECT name FROM t1.accounts WHERE uid = 1") == ["a1"]
    assert shop.ask("SELECT name FROM t2.accounts WHERE uid = 1") == ["wrong"]
    assert taken[0] <= 9 * 20


@pytest.mark.parametrize(
    "options", [[], ["--where=name!=b1"], ["--where=name != b1"]], ids=["all-rows", "condition", "spaces"]
)
def test_period_compares_its_tenants_without_keeping_their_locks(repairs, monkeypatch, options):
    shop = repairs.start(f"{PLANS}; {for_tenants(TENANT, 10)}")
    backup, locks, write = dump(shop), [], Difference.write
    shop.run(for_tenants(RENAME, 10))

    def counting(difference, *arguments):
        write(difference, *arguments)
        locks.append(difference.session.execute(OWN_LOCKS).fetchone()[0])

    monkeypatch.setattr(Difference, "write", counting)
    for pattern in ("t1.*", "t*.*"):
        repairs.repair(f"--from={backup.id}", "--until=now", f"--table={pattern}", *options)
    assert shop.run("SELECT name FROM t9.accounts ORDER BY uid") == ["a9", "b9", "c9"]
    assert max(locks) <= locks[0] + 3 * 10


def test_preview_compares_only_the_groups_of_one_table(shop, monkeypatch):
    shop.run(f"{PLANS}; {for_tenants(TENANT, 10)}")
    changes = shop.mistake(for_tenants(f"{RENAME}; DELETE FROM t{{0}}.accounts WHERE uid = 2", 10))
    compared = []
    monkeypatch.setattr(cautions, "tree_among", compared.append)
    assert len(shop.preview(changes).groups) == 20
    assert len(compared) == 20


def test_period_is_refused_if_its_linked_tables_cannot_fit_the_lock_table(repairs, monkeypatch):
    shop = repairs.start(f"{PLANS}; {for_tenants(TENANT, 10)}")
    options = [f"--from={dump(shop).id}", "--until=now", "--table=*.*", "--where=plans.uid=1"]
    monkeypatch.setattr(lock_table, "lock_capacity", lambda *_: 300)
    monkeypatch.setattr(Difference, "pair", lambda *_: pytest.fail("It has begun to take the locks."))
    assert "A repair of 11 tables needs about" in repairs.attempt(*options).error
