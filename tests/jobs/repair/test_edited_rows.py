"""A set of transactions among the application's writes to the same rows and tables."""

import pytest

from jobs.repair.previews import stored
from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr import sources
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.streamed import current_xid
from tests.jobs.repair.test_pages import answer, apply, boxes, choose, text
from tests.jobs.repair.test_set_rule import download
from tests.jobs.repair.test_several import source as source

pytestmark = pytest.mark.slow
USERS = """
CREATE TABLE users (
    id int PRIMARY KEY, gone int8, last_seen int DEFAULT 0, updated_at int DEFAULT 0, bio text,
    total int GENERATED ALWAYS AS (last_seen + updated_at) STORED);
ALTER TABLE users ALTER bio SET STORAGE EXTERNAL;
INSERT INTO users (id, gone, bio) SELECT n, n, repeat('a', 5000) FROM generate_series(1, 8) n;
ALTER TABLE users DROP gone, ADD plan text DEFAULT 'pro', ADD seats int2 DEFAULT 3;
"""
OTHER_TABLES = """
CREATE TABLE parts (id int, region int, a int, b int, PRIMARY KEY (id, region)) PARTITION BY LIST (region);
CREATE TABLE parts_1 (b int, a int, region int NOT NULL, id int NOT NULL);
ALTER TABLE parts ATTACH PARTITION parts_1 FOR VALUES IN (1);
CREATE TABLE parts_2 PARTITION OF parts DEFAULT;
INSERT INTO parts SELECT n, 1, 0, 0 FROM generate_series(1, 3) n;
CREATE TABLE codes (code int NOT NULL UNIQUE, a int, b int); INSERT INTO codes VALUES (1, 0, 0), (2, 0, 0);
CREATE TABLE keyless (a int, b int); INSERT INTO keyless VALUES (0, 0), (0, 0)
"""
PLANS = "SELECT concat_ws(' ', id, plan, last_seen, updated_at, seats, left(bio, 1)) FROM users ORDER BY id"
FREE = "SELECT id FROM users WHERE plan = 'free' ORDER BY id"
IDS = "SELECT id FROM users ORDER BY id"


def rows(shop, table):
    return shop.run(f"SELECT t::text FROM {table} t ORDER BY 1")


def test_only_the_columns_of_the_selected_transactions_are_reverted(repairs):
    shop = repairs.start(USERS + OTHER_TABLES)
    first = shop.commit("""
        UPDATE users SET plan = 'free' WHERE id IN (1, 3, 4, 5); UPDATE users SET seats = 1 WHERE id = 7;
        INSERT INTO users (id, plan) VALUES (9, 'free');
        UPDATE parts SET a = 1; UPDATE codes SET a = 1; UPDATE keyless SET a = 1""")
    shop.admin("CHECKPOINT")
    shop.run("""
        UPDATE users SET last_seen = 5, seats = 4 WHERE id IN (1, 9); UPDATE users SET seats = 3 WHERE id = 7;
        UPDATE users SET last_seen = 5 WHERE id = 2; UPDATE users SET bio = repeat('b', 5000) WHERE id = 3;
        UPDATE users SET plan = 'team' WHERE id = 4; UPDATE users SET plan = 'free' WHERE id = 4;
        UPDATE users SET id = 50 WHERE id = 5;
        UPDATE parts SET b = 2 WHERE id = 1; UPDATE parts SET a = 2 WHERE id = 2;
        UPDATE parts SET region = 2 WHERE id = 3;
        UPDATE codes SET b = 2; UPDATE codes SET code = 3 WHERE code = 2; UPDATE keyless SET b = 2;
        ALTER TABLE codes ADD c int; UPDATE codes SET c = 7""")
    last = shop.commit("UPDATE users SET plan = 'free', updated_at = 1 WHERE id IN (2, 7)")
    before = shop.snapshot()

    row = repairs.repair(*each(first, last), "--skip-conflicts")

    assert shop.run(PLANS)[:3] == ["1 pro 5 0 4 a", "2 pro 5 0 3 a", "3 pro 0 0 3 b"]
    assert shop.run(FREE) == [7, 9, 50]
    assert rows(shop, "parts") == ["(1,1,0,2)", "(2,1,2,0)", "(3,2,1,0)"]
    assert rows(shop, "codes") == ["(1,0,2,7)", "(3,1,2,7)"]
    assert rows(shop, "keyless") == ["(0,2)", "(0,2)"]
    operations.undo(row, by=row.user)
    assert before.items() <= shop.snapshot().items()


def test_column_that_both_wrote_is_no_conflict_unless_it_is_reverted(repairs):
    shop = repairs.start(USERS)
    first = shop.commit("UPDATE users SET plan = 'free', updated_at = 1 WHERE id = 1")
    shop.run("UPDATE users SET last_seen = 5, updated_at = 2 WHERE id < 3")
    last = shop.commit("UPDATE users SET plan = 'free', updated_at = 3 WHERE id = 2")
    preview = repairs.repair(*each(first, last), "--preview")
    (group,) = preview.repair["result"]["groups"]
    assert group["columns"] == ["updated_at", "plan"]
    assert [sample.changed for sample in stored.load_samples(preview)] == [group["columns"]] * 2

    for options, plans in (
        (["--keep-column=updated_at", f"--group={group['id']}"], ["1 pro 5 2 3 a", "2 pro 5 2 3 a"]),
        (["--column=plan", "--where=last_seen=0"], ["1 pro 5 2 3 a", "2 free 5 3 3 a"]),
    ):
        row = repairs.repair(f"--apply={preview.id}", *options)
        assert shop.run(PLANS)[:2] == plans
        operations.undo(row, by=row.user)

    stopped = repairs.attempt(f"--apply={preview.id}", "--no-keep-bookkeeping")
    client = browser(shop.user)
    page = client.get(stopped.kind.url(stopped.pk))
    assert "use “Keep the later values: public.users.updated_at”" in text(page)
    assert "job's page" not in text(page)
    assert "and keep the later updated_at" in text(page)
    apply(client, choose(client, page, **answer("restore")), "shop")
    assert shop.run(PLANS)[:2] == ["1 pro 5 2 3 a", "2 pro 5 2 3 a"]


def test_edited_rows_that_were_then_deleted_lose_their_edits_only_by_choice(repairs):
    shop = repairs.start(USERS)
    first = shop.commit(
        "DELETE FROM users WHERE id = 1; UPDATE users SET seats = 0, last_seen = 1 WHERE id IN (3, 4, 6)"
    )
    shop.run("""
        UPDATE users SET last_seen = 5 WHERE id IN (2, 3, 4, 6); UPDATE users SET plan = 'team' WHERE id = 4;
        UPDATE users SET id = 0 WHERE id = 5; DELETE FROM users WHERE id = 6""")
    last = shop.commit("DELETE FROM users WHERE id < 8")
    preview = repairs.repair(*each(first, last), "--preview")
    assert "--discard-edit last_seen --discard-edit plan" in repairs.call("wait_job", str(preview.id)).out
    assert "names no column" in repairs.attempt(f"--apply={preview.id}", "--discard-edit=seen").error

    for options, ids in (([], [0, 1, 2, 7, 8]), (["--discard-edit=last_seen"], [0, 1, 2, 3, 7, 8])):
        row = repairs.repair(f"--apply={preview.id}", "--skip-conflicts", *options)
        assert shop.run(IDS) == ids
        assert shop.run("SELECT last_seen FROM users WHERE id = 2") == [0 if options else 5]
        operations.undo(row, by=row.user)

    client = browser(shop.user)
    page = client.get(preview.kind.url(preview.pk))
    assert list(boxes(page, "discard_edits").values()) == [("last_seen", False), ("plan", False)]
    page = choose(client, page, discard_edits=["last_seen", "plan"])
    assert "In 3 returning rows of public.users" in text(page)
    apply(client, page, "shop", skip_conflicts="on", discard_edits=["last_seen", "plan"])
    assert shop.run(PLANS) == [f"{number} pro 0 0 3 a" for number in (0, 1, 2, 3, 4, 7, 8)]


def test_rows_whose_edits_cannot_be_read_stay_conflicts(repairs):
    shop = repairs.start(USERS + "CREATE TABLE early AS SELECT 1 AS a, 0 AS b")
    shop.run("VACUUM FREEZE users")  # Otherwise, setting its hint bits may log the page's image.
    shop.admin("BEGIN; UPDATE early SET b = 2; PREPARE TRANSACTION 'slow'")
    shop.admin("SELECT pg_switch_wal()")  # That update is before the WAL that the revert reads.
    sources.configure(shop.source, full_page_writes="off")
    try:
        shop.admin("CHECKPOINT")
        first = shop.commit("UPDATE users SET plan = 'free' WHERE id < 3")
        shop.admin("COMMIT PREPARED 'slow'")
        shop.run("UPDATE users SET last_seen = 5 WHERE id IN (2, 3); UPDATE early SET b = 3")
        last = shop.commit("DELETE FROM users WHERE id = 3; UPDATE early SET a = 9")
    finally:
        sources.configure(shop.source, full_page_writes="on")
    narrowed = repairs.repair(
        *each(first, last), "--table=users", "--column=seats", "--where=id=1", "--preview"
    )
    assert [(line["id"], line["plan"]) for line in download(narrowed)] == [("2", ""), ("3", "")]
    repairs.repair(*each(first, last), "--skip-conflicts", "--discard-edit=last_seen")
    assert shop.run(PLANS)[:3] == ["1 pro 0 0 3 a", "2 free 5 0 3 a", "4 pro 0 0 3 a"]
    # PostgreSQL 14 logs an image for hint bits even without full_page_writes, so the row can be reverted.
    assert rows(shop, "early") == ["(1,3)" if shop.source.major == 14 else "(9,3)"]


def test_preview_leads_to_the_deletes_of_a_script_that_are_not_selected(repairs):
    shop = repairs.start("""
        CREATE TABLE accounts (id int PRIMARY KEY); INSERT INTO accounts SELECT generate_series(1, 6);
        CREATE TABLE orders (id serial PRIMARY KEY, account int REFERENCES accounts);
        INSERT INTO orders (account) SELECT unnest('{1,2,2,3,4,4,5,6,6,6}'::int[])""")
    # The script's deletes of one order look like the application's. They include its first and its last.
    script, since = [], flushed_lsn(shop.source)
    with shop.connect() as session:
        for account in range(1, 6):
            if session.execute(f"DELETE FROM orders WHERE account = {account}").rowcount > 1:
                script.append(current_xid(session))
            session.commit()
            if account < 5:
                session.execute(f"DELETE FROM accounts WHERE id = {account}")
                script.append(current_xid(session))
                session.commit()
            if account == 2:
                session.execute("DELETE FROM orders WHERE id = 8; UPDATE orders SET account = 6 WHERE id = 9")
                session.commit()
                session.execute("DELETE FROM orders WHERE id = 10")
                session.rollback()
    selected = [shop.id_of(xid, since) for xid in script]
    preview = repairs.repair(*each(*selected), "--preview")

    (similar,) = preview.repair["result"]["unselected"]
    assert (similar["table"], similar["kind"], similar["rows"]) == ("public.orders", "deleted", 4)
    options = [f"--{name}={similar[name]}" for name in ("table", "since", "until")]
    (job,) = repairs.call("row_history", "shop", "--only=deleted", *options, "--json").objects
    run_queued()
    (job,) = repairs.call("wait_job", job["id"], "--json").objects
    missed = {entry["transaction"] for entry in job["history"]["entries"]} - set(map(str, selected))
    assert len(missed) == 4

    page = browser(shop.user).get(preview.kind.url(preview.pk))
    assert all(transaction in page.text for transaction in missed)

    repairs.repair(*each(*selected, *missed))
    assert shop.run("SELECT id FROM orders ORDER BY id") == list(range(1, 11))


def test_row_that_was_edited_and_then_replaced_does_not_vanish(repairs):
    shop = repairs.start(OTHER_TABLES)
    first = shop.commit("UPDATE codes SET a = 1 WHERE code = 2")
    shop.run("UPDATE codes SET b = 2 WHERE code = 1")
    last = shop.commit("DELETE FROM codes WHERE code = 1; INSERT INTO codes VALUES (1, 9, 9)")

    repairs.repair(*each(first, last), "--skip-conflicts")

    assert rows(shop, "codes") == ["(1,0,2)", "(2,0,0)"]
