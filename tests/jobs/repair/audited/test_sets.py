"""Random sets on tables with so few rows that selected and other transactions often meet.

A case is one table with its own writes and options. The cases of a batch share their transactions, so that
the WAL is read once for all of them. AUDITED_BATCHES=30 runs 300 cases, as `make repairs` does.
"""

import csv
import io
import os
import re
from collections import Counter
from random import Random

import pytest

from jobs.repair.previews import stored
from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.audited.judge import MOVE, Options, judge
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow
BATCHES = int(os.environ.get("AUDITED_BATCHES", "1"))
TABLES = [f"t{number}" for number in range(10)]
PLANS = ("pro", "free", "gold")
# The log is unlogged, so that it is no part of the reverted transactions.
AUDIT = """
CREATE UNLOGGED TABLE audit (place serial, name text, xid bigint, old jsonb, new jsonb);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO audit VALUES (DEFAULT, TG_TABLE_NAME, txid_current(), to_jsonb(OLD), to_jsonb(NEW));
    RETURN NULL;
END $$;
"""
TABLE = """
CREATE TABLE {0} (id int PRIMARY KEY, plan text, note text, logins int);
ALTER TABLE {0} ALTER note SET STORAGE EXTERNAL;
INSERT INTO {0} VALUES (1, 'pro', 'a', 0), (2, 'pro', repeat('b', 5000), 1), (3, 'free', 'a', 0);
CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON {0} FOR EACH ROW EXECUTE FUNCTION audit();
"""


def draw_statement(random, table):
    plan = random.choice(PLANS)
    note = f"repeat('{random.choice('ab')}', {random.choice([1, 5000])})"
    identity = random.randint(1, 5)
    rows = random.choice([f"id % {MOVE} = {identity}"] * 3 + [f"plan = '{random.choice(PLANS)}'"])
    # A row that has moved keeps its new key when it is inserted again.
    key = f"""SELECT coalesce(max((new ->> 'id')::int), {identity}) FROM audit
        WHERE name = '{table}' AND (new ->> 'id')::int % {MOVE} = {identity}"""
    insert = f"INSERT INTO {table} VALUES (({key}), '{plan}', {note}, 0) ON CONFLICT DO NOTHING"
    statements = {
        f"UPDATE {table} SET plan = '{plan}' WHERE {rows}": 5,
        f"UPDATE {table} SET logins = logins + {random.choice([1, 1, 2, -1])} WHERE {rows}": 4,
        f"UPDATE {table} SET plan = '{plan}', logins = logins + 1 WHERE {rows}": 3,
        f"UPDATE {table} SET note = {note} WHERE {rows}": 3,
        f"DELETE FROM {table} WHERE id % {MOVE} = {identity}": 2,
        f"DELETE FROM {table} WHERE id % {MOVE} = {identity}; {insert}": 1,
        insert: 4,
    }
    return random.choices(list(statements), list(statements.values()))[0]


def draw_transaction(random, share):
    """Return statements for about this share of the tables."""
    statements = ["SELECT"]
    for table in TABLES:
        if random.random() >= share:
            continue
        if random.random() < 0.05:
            statements.append(f"UPDATE {table} SET id = id + {MOVE} WHERE id = {random.randint(1, 5)}")
        else:
            statements += [draw_statement(random, table) for _ in range(random.randint(1, 3))]
    return ";".join(statements)


def draw_options(random):
    def sometimes(probability, *choices):
        return (random.choice(choices),) if random.random() < probability else ()

    conditions = [("plan", "=", plan) for plan in PLANS]
    conditions += [("plan", "<>", "pro"), ("logins", "<", 2), ("logins", ">=", 1)]
    options = Options(
        where=sometimes(0.3, *conditions),
        where_new=sometimes(0.3, *conditions),
        column=sometimes(0.3, "plan", "logins", "note"),
        keep_column=sometimes(0.3, "plan", "logins", "note"),
        adjust_column=sometimes(0.3, "logins"),
    )
    if random.random() < 0.25:
        kinds = ["updated", "inserted"] if options.where_new else ["deleted", "updated", "inserted"]
        options.only = tuple(random.sample(kinds, random.randint(1, 2)))
        if options.column:
            options.only += ("updated",)
    return options


def keys_of_conflicts(job):
    download = (stored.load_skipped(job) or b"").decode("utf-8-sig")
    return [int(line["id"]) for line in csv.DictReader(io.StringIO(download)) if line["id"]]


@pytest.mark.parametrize("seed", range(BATCHES))
def test_each_row_ends_as_after_one_revert_at_a_time_or_is_a_conflict(repairs, seed):
    random = Random(seed)  # noqa: S311
    shop = repairs.start(AUDIT + "".join(map(TABLE.format, TABLES)))
    shop.admin("GRANT pg_read_all_data TO app")  # Without it, every batch would be replayed.
    selected = []
    for _ in range(random.randint(2, 5)):
        selected.append(shop.commit(draw_transaction(random, 1)))
        shop.commit(draw_transaction(random, 0.5))
        shop.admin(random.choice(["SELECT", "CHECKPOINT", f"VACUUM {', '.join(TABLES)}"]))
    preview = repairs.repair(*each(*selected), "--preview")
    xids = [transaction.xid for transaction in selected]

    faults = []
    counts = Counter({"replayed batches": int(bool(preview.repair["replay_notice"]))})
    for table in TABLES:
        options = draw_options(random)
        log = shop.run(
            f"SELECT jsonb_build_array(xid, old, new) FROM audit WHERE name = '{table}' ORDER BY place"
        )
        rows = f"SELECT to_jsonb(t) FROM {table} t ORDER BY id"
        before = shop.run(rows)
        # A selection can bring a row back under its old key, and leave it under the new one too.
        accepted = ["--skip-conflicts", "--accept=likely-duplicates"]
        job = repairs.attempt(f"--apply={preview.id}", f"--table={table}", *accepted, *options.arguments())
        assert job.status == "completed" or "No table in these changes" in job.error, job.error
        found, counted = judge(log, xids, options, before, shop.run(rows), keys_of_conflicts(job))
        faults += found
        counts += counted + Counter({"cases": 1, "cases with a fault": int(bool(found))})
        if job.kept_name:
            operations.undo(job, by=shop.user)
        assert shop.run(rows) == before
    print(f"Audited sets: {dict(counts)}")
    assert not faults, re.sub(r"(\w)\1{100,}", r"\1...", "\n".join(faults))
    assert counts["conflicts"] < counts["rows"]
