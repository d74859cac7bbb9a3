"""Parts of transactions, transactions that reuse keys, and the lock during a replay."""

import re
import shlex

import pytest

from jobs.repair import reading
from jobs.repair.sources import source_reader
from jobs.runtime.control import JobControl
from jobs.target.lock import TARGET_LOCK_KEY
from jobs.times import format_time
from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.test_related_rows import BANK

pytestmark = pytest.mark.slow
SITE = """
CREATE TABLE users (id serial PRIMARY KEY, name text, plan text DEFAULT 'pro', logins int DEFAULT 0);
CREATE TABLE cards (number text PRIMARY KEY, user_id int REFERENCES users);
INSERT INTO users (name) VALUES ('ann'), ('bob'), ('cy'); INSERT INTO cards VALUES ('ann 1', 1), ('cy 1', 3)
"""
USERS = "SELECT plan || logins FROM users ORDER BY id"
CARDS = "SELECT number || ': ' || name FROM cards JOIN users ON id = user_id ORDER BY 1"


@pytest.fixture(scope="module")
def source():
    with shared_source(18) as server:
        yield server


def test_column_of_a_run_is_reverted_and_the_logins_in_it_stay(repairs):
    shop, run = repairs.start(SITE), []
    for number in (1, 2):
        run.append(shop.commit(f"UPDATE users SET plan = 'free' WHERE id = {number}"))
        run.append(shop.commit(f"UPDATE users SET logins = logins + 1 WHERE id = {number + 1}"))
    shop.commit("UPDATE users SET logins = logins + 1 WHERE id = 2")
    repairs.repair(*each(*run), "--column=plan")
    assert shop.run(USERS) == ["pro0", "pro2", "pro1"]


def test_rest_of_a_split_transaction_is_reverted_as_advised_and_without_a_replay(repairs, monkeypatch):
    shop = repairs.start(SITE)
    mistake = each(shop.commit("UPDATE users SET plan = 'free'; DELETE FROM cards"))
    preview = repairs.repair(*mistake, "--where=name=ann", "--preview")
    assert "splits the transaction: other changes to public.cards and public.users stay" in str(
        preview.warnings
    )
    monkeypatch.delattr(reading, "transaction_changes")
    part = repairs.repair(f"--apply={preview.id}")
    assert (shop.run(USERS), shop.run(CARDS)) == (["pro0", "free0", "free0"], ["ann 1: ann"])
    assert f"undo {part.id}" in repairs.enqueue(*mistake, "--table=cards").err
    operations.undo(part, by=shop.user)
    assert "splits" not in str(repairs.repair(*mistake, "--table", "users", "cards").warnings)
    assert (shop.run(USERS), shop.run(CARDS)) == (["pro0"] * 3, ["ann 1: ann", "cy 1: cy"])


@pytest.mark.parametrize(
    "emptying",
    [
        "TRUNCATE users RESTART IDENTITY CASCADE",
        "DELETE FROM cards; DELETE FROM users; ALTER SEQUENCE users_id_seq RESTART",
    ],
    ids=["truncate", "restart"],
)
def test_no_card_changes_its_owner_after_an_import_in_another_order(repairs, emptying):
    shop = repairs.start(SITE)
    mistake = each(shop.commit(f"{emptying}; INSERT INTO users (name) VALUES ('cy'), ('ann'), ('bob')"))
    shop.commit("INSERT INTO cards VALUES ('cy 2', 1)")
    assert "another row may have taken its key" in str(repairs.attempt(*mistake).error)
    for part in ("--table=cards", "--only=deleted", "--keep-table=users"):
        repairs.repair(*mistake, part, "--skip-conflicts")
        assert shop.run(CARDS) == ["cy 2: cy"], part
    repairs.repair(*mistake, "--skip-conflicts")
    assert shop.run(CARDS) == ["cy 1: cy", "cy 2: cy"]


def test_mass_update_beside_a_widened_id_needs_no_option(repairs):
    shop = repairs.start(SITE)
    mistake = shop.commit("""ALTER TABLE users ALTER id TYPE bigint; ALTER SEQUENCE users_id_seq AS bigint;
        UPDATE users SET plan = 'free'""")
    assert "reused" not in str(repairs.repair(*each(mistake)).warnings)
    assert shop.run(USERS) == ["pro0"] * 3


def test_preview_of_a_period_replays_without_the_lock_and_then_waits_for_it(repairs, monkeypatch):
    shop = repairs.start(SITE)
    start = shop.store()
    shop.commit("DELETE FROM cards")
    end, replay, was_free = shop.store(), source_reader.read_recovered, []
    with shop.connect(autocommit=True) as other_job:

        def lock_and_replay(*arguments):
            was_free.extend(
                other_job.execute("SELECT pg_try_advisory_lock(%s)", [TARGET_LOCK_KEY]).fetchone()
            )
            result = replay(*arguments)
            if len(was_free) == 2:
                monkeypatch.setattr(JobControl, "wait", lambda *_: other_job.close())
            return result

        monkeypatch.setattr(source_reader, "read_recovered", lock_and_replay)
        period = f"--at={format_time(start)}", f"--until={format_time(end)}"
        preview = repairs.repair(*period, "--table=cards", "--preview")
    assert was_free == [True, True]
    assert preview.repair["result"]["tables"][0]["inserted"] == 2


def test_conflict_does_not_spread_through_imported_children_with_reused_keys(repairs):
    shop = repairs.start("""CREATE TABLE users (id serial PRIMARY KEY, name text);
        CREATE TABLE cards (n serial PRIMARY KEY, number text, user_id int REFERENCES users);
        INSERT INTO users (name) VALUES ('ann'), ('bob');
        INSERT INTO cards (number, user_id) VALUES ('ann 1', 1), ('bob 1', 2)""")
    mistake = shop.commit("""TRUNCATE users RESTART IDENTITY CASCADE;
        INSERT INTO users (name) VALUES ('x'), ('y');
        INSERT INTO cards (number, user_id) VALUES ('y 1', 2)""")
    shop.commit("INSERT INTO cards VALUES (9, 'x 1', 1)")
    row = repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run(CARDS) == ["bob 1: bob", "x 1: x"]
    operations.undo(row, by=shop.user)
    assert shop.run(CARDS) == ["x 1: x", "y 1: y"]


def test_refunded_charge_counts_even_if_the_selection_leaves_it_out(repairs):
    shop = repairs.start(BANK)
    mistake = shop.commit("INSERT INTO charges (account) VALUES (1), (2)")
    shop.commit("DELETE FROM charges WHERE id = 1")
    preview = repairs.repair(*each(mistake), "--adjust-column=balance", "--skip-conflicts", "--preview")
    for selection in ("--column=balance", "--table=accounts"):
        row = repairs.repair(f"--apply={preview.id}", selection, "--accept=skipped-triggers")
        assert shop.run("SELECT balance FROM accounts") == [100, 100]
        operations.undo(row, by=shop.user, accept=["skipped-triggers"])


def test_rest_is_reverted_as_advised_after_the_repaired_user_was_active(repairs):
    shop = repairs.start(SITE)
    part = repairs.repair(*each(shop.commit("DELETE FROM cards; DELETE FROM users")), "--where=users.id=1")
    shop.commit("UPDATE users SET logins = 7; DELETE FROM cards")
    period = shlex.split(re.search("`(--at .*)`", part.warnings[-1])[1])
    repairs.repair(*period, "--table", "users", "cards", "--where=users.id<>1")
    assert (shop.run(USERS), shop.run(CARDS)) == (["pro7", "pro0", "pro0"], ["cy 1: cy"])
