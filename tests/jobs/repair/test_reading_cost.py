"""Reading a revert's rows costs no catalog query for each table, and decodes only the WAL that it needs."""

import sys
from collections import Counter

import psycopg
import pytest

from jobs.pitr.wal import kept_segments
from jobs.repair.keys.sequence_log import SequenceLog
from jobs.repair.sources.from_transaction import logged_rows
from pgbr.postgres.wal import heap, walker
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.streamed import assert_explains
from tests.jobs.repair.test_sets_across_segments import ITEMS, switch

pytestmark = pytest.mark.slow

READERS = ("jobs.repair.sources.from_transaction", "jobs.repair.decoding", "jobs.repair.keys")
# These read or write one table's own rows.
PER_TABLE = {"copy", "copy_rows", "copy_commits", "_number"}
TENANT = """
CREATE SCHEMA t{0};
CREATE TABLE t{0}.orders (id serial PRIMARY KEY, plan int REFERENCES plans, n int);
INSERT INTO t{0}.orders (plan, n) VALUES (1, 0), (1, 0);
"""


@pytest.fixture
def queries(monkeypatch):
    """Count the statements of the readers by the innermost of their functions."""
    counts = Counter()

    def execute(*arguments, original=psycopg.Cursor.execute, **options):
        frame = sys._getframe()
        while frame and not frame.f_globals["__name__"].startswith(READERS):
            frame = frame.f_back
        if frame and frame.f_code.co_name not in PER_TABLE:
            counts[frame.f_code.co_name] += 1
        return original(*arguments, **options)

    monkeypatch.setattr(psycopg.Cursor, "execute", execute)
    return counts


@pytest.mark.parametrize(("is_set", "options"), [(False, []), (True, []), (True, ["--replay"])])
def test_more_tables_and_transactions_need_no_more_catalog_queries(repairs, queries, is_set, options):
    tenants = "".join(map(TENANT.format, range(30)))
    shop = repairs.start(
        f"CREATE TABLE plans (id serial PRIMARY KEY); INSERT INTO plans DEFAULT VALUES; {tenants}"
    )
    totals = []
    for numbers in (range(10), range(10, 30)):
        updates = [f"UPDATE t{number}.orders SET n = 1 WHERE id = 2;" for number in numbers]
        mistakes = [shop.commit(one) for one in (updates if is_set else ["".join(updates)])]
        queries.clear()
        repairs.repair(*each(*mistakes), *options)
        totals.append(queries.copy())
        for number in numbers:
            assert shop.run(f"SELECT n FROM t{number}.orders") == [0, 0]

    few, many = totals
    assert few
    assert (many - few).total() < 10, many - few


def test_a_set_decodes_neither_other_tables_nor_the_wal_between_its_rows(repairs, monkeypatch):
    shop = repairs.start(f"{ITEMS}; CREATE TABLE busy AS SELECT generate_series(1, 5000) AS n")
    monkeypatch.setattr(logged_rows, "MIN_SKIPPED_BYTES", 0)
    first = shop.commit("UPDATE items SET n = 1 WHERE id = 1")
    shop.admin("CHECKPOINT")
    switch(shop, 1)
    shop.run("UPDATE busy SET n = 0; UPDATE items SET n = 5 WHERE id > 50")
    shop.admin("CHECKPOINT")
    last = shop.commit("UPDATE items SET n = 2 WHERE id = 1")
    decoded = Counter()

    def positions_in(lsn, kind, record, major, original=heap.positions_in):
        decoded["positions"] += (kind & ~heap.NEW_PAGE) in heap.UPDATES
        return original(lsn, kind, record, major)

    def read(*arguments, original=heap.HeapReader.read):
        decoded["rows"] += 1
        return original(*arguments)

    monkeypatch.setattr(heap, "positions_in", positions_in)
    monkeypatch.setattr(heap.HeapReader, "read", read)

    found = shop.find_both_ways(first, last)

    assert not found.replay_notice
    assert found.pairs("items") == Counter([(b"1\t0", b"1\t2")])
    assert [(other.kind, other.rows) for other in found.changes.others] == [("updated", 50)]
    assert decoded["positions"] < 5000
    assert decoded["rows"] < 50


def test_a_set_has_the_rows_of_tables_that_its_first_transaction_left_alone(repairs):
    shop = repairs.start(f"{ITEMS}; CREATE TABLE notes AS SELECT 1 AS n")
    before = shop.snapshot()
    with shop.connect() as long:
        long.execute("SAVEPOINT a; UPDATE notes SET n = 2; RELEASE a")
        switch(shop, 2)
        first = shop.commit("DELETE FROM items WHERE id = 1")
        second = shop.finish(long)
    last = shop.commit("UPDATE items SET n = 1 WHERE id = 2")

    assert_explains(shop.find_both_ways(first, second, last), before, shop.snapshot())


def test_preview_of_a_set_assembles_each_segment_once(repairs, monkeypatch):
    monkeypatch.setattr(kept_segments, "MIN_FREE_BYTES", 0)
    shop = repairs.start(ITEMS)
    mistakes = []
    for number in (1, 2):
        switch(shop, 1)
        mistakes.append(shop.commit(f"UPDATE items SET n = 7 WHERE id = {number}"))
    assembled, offer = Counter(), kept_segments.offer

    def counting(files, path):
        if kept_segments._kept.get():  # Otherwise it is the command that reads.
            assembled[tuple(sorted(file.storage_key for file in files))] += 1
        offer(files, path)

    monkeypatch.setattr(kept_segments, "offer", counting)
    preview = repairs.repair(*each(*mistakes), "--preview")
    assert preview.repair["result"]["tables"][0]["updated"] == 2
    assert set(assembled.values()) == {1}


def test_preview_of_a_set_finds_the_records_of_a_whole_segment_once(repairs, monkeypatch):
    monkeypatch.setattr(kept_segments, "MIN_FREE_BYTES", 0)
    shop = repairs.start(f"{ITEMS}; CREATE TABLE busy (id serial)")
    first = shop.commit("UPDATE items SET n = 7 WHERE id = 1")
    switch(shop, 1)
    shop.run("INSERT INTO busy SELECT FROM generate_series(1, 100000)")
    switch(shop, 1)
    last = shop.commit("UPDATE items SET n = 7 WHERE id = 2")
    walked = Counter()

    def walk(self, data, pages, original=walker.Walker._walk):
        if kept_segments._kept.get() and len(data) > 100_000:
            walked[pages[-1][0]] += 1
        return original(self, data, pages)

    monkeypatch.setattr(walker.Walker, "_walk", walk)
    preview = repairs.repair(*each(first, last), "--preview")
    assert preview.repair["result"]["tables"][0]["updated"] == 2
    assert list(walked.values()).count(1) > 0.8 * len(walked) > 10


def test_nearby_transaction_that_began_in_an_earlier_segment_is_listed_whole(repairs):
    shop = repairs.start(ITEMS)
    with shop.connect() as long:
        long.execute("UPDATE items SET n = 3 WHERE id > 90")
        switch(shop, 1)
        shop.admin("CHECKPOINT")
        mistake = shop.commit("UPDATE items SET n = 7 WHERE id = 1")
        long.execute("UPDATE items SET n = 3 WHERE id = 90")
    assert "updated 11 rows" in str(repairs.repair(*each(mistake), "--preview").repair["result"]["nearby"])


@pytest.mark.parametrize(
    ("table", "is_searched"), [("notes", False), ("users", True), ("posts", True), ("likes", True)]
)
def test_later_wal_is_searched_only_if_a_sequence_concerns_the_changed_rows(
    repairs, monkeypatch, table, is_searched
):
    shop = repairs.start("""
        CREATE TABLE users (id serial PRIMARY KEY, n int);
        CREATE TABLE posts (slug text PRIMARY KEY, author int REFERENCES users, n int);
        CREATE TABLE likes (users_id int, n int);
        CREATE TABLE notes (id uuid PRIMARY KEY, n int);
        INSERT INTO users (n) VALUES (0); INSERT INTO posts VALUES ('a', 1, 0);
        INSERT INTO likes VALUES (1, 0);
        INSERT INTO notes VALUES (gen_random_uuid(), 0)""")
    mistake = shop.commit(f"DELETE FROM {table}" if table == "likes" else f"UPDATE {table} SET n = 1")
    searches = []

    def read(*arguments, original=SequenceLog.read):
        searches.append(arguments)
        original(*arguments)

    monkeypatch.setattr(SequenceLog, "read", read)
    repairs.repair("--apply", repairs.repair(*each(mistake), "--preview").id)
    assert shop.run(f"SELECT n FROM {table}") == [0]
    assert bool(searches) == is_searched
