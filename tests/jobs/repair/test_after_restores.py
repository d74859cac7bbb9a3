"""A mistake that a restore has taken back is not taken back again by a repair, its Undo or its Redo."""

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_manual_keys import dump

pytestmark = pytest.mark.slow

ACCOUNTS = """
CREATE TABLE accounts (id int PRIMARY KEY, balance int); INSERT INTO accounts VALUES (1, 100);
CREATE TABLE visits AS SELECT 'home' AS page
"""
FEE = "UPDATE accounts SET balance = balance - 10"
BALANCE = "SELECT balance FROM accounts"
ADJUST = "--adjust-column=accounts.balance"


def restore(repairs, *arguments):
    repairs.shop.store()
    said = repairs.call(*arguments, "--into=shop", "--yes")
    assert said.code == 0, said.err
    return complete_queued()


@pytest.mark.parametrize("kind", ["restore", "recovery"])
def test_counter_is_not_adjusted_until_the_restore_of_its_table_is_undone(repairs, kind):
    shop = repairs.start(ACCOUNTS)
    command = ["enqueue_restore", str(dump(shop).id)]
    if kind == "recovery":
        command = ["enqueue_recovery", "shop", f"--at={shop.store()}"]
    mistake = each(shop.commit(FEE))
    restored = restore(repairs, *command, "--table=accounts")
    assert str(restored.id) in (repairs.attempt(*mistake, ADJUST).error or "")
    assert shop.run(BALANCE) == [100]

    assert repairs.call("undo_restore", str(restored.id), "--yes").code == 0
    repairs.repair(*mistake, ADJUST)
    assert shop.run(BALANCE) == [100]


def test_period_is_not_reverted_after_a_replace_but_a_later_mistake_is(repairs):
    shop = repairs.start(ACCOUNTS)
    before = dump(shop)
    shop.run(f"{FEE}; DELETE FROM visits")
    period = [f"--from={before.id}", f"--until={dump(shop).id}"]
    restore(repairs, "enqueue_restore", str(before.id))
    assert repairs.attempt(*period, "--table=accounts", ADJUST).status == "failed"
    assert repairs.attempt(*period, "--table=visits").status == "failed"
    assert shop.run(BALANCE) == [100]

    shop.run("DELETE FROM visits")
    repairs.repair(f"--from={before.id}", "--until=now", "--table=visits")
    assert shop.run("TABLE visits") == ["home"]


def test_preview_is_not_applied_to_a_table_without_a_key_that_was_restored_since(repairs):
    shop = repairs.start(ACCOUNTS)
    before = dump(shop)
    shop.run("DELETE FROM visits")
    preview = repairs.repair(f"--from={before.id}", "--until=now", "--table=visits", "--preview")
    restore(repairs, "enqueue_restore", str(before.id), "--table=visits")
    assert repairs.attempt("--apply", preview.id).status == "failed"
    assert shop.run("TABLE visits") == ["home"]


def test_redo_is_refused_only_after_a_restore_of_the_adjusted_table(repairs):
    shop = repairs.start(ACCOUNTS)
    command = ["enqueue_restore", str(dump(shop).id)]
    mistake = each(shop.commit(FEE))
    restore(repairs, *command, "--table=visits")
    restore(repairs, "enqueue_restore", str(dump(shop).id), "--table=accounts")  # This backup has the fee.
    undo = ["undo_restore", str(repairs.repair(*mistake, ADJUST).id), "--yes"]
    assert repairs.call(*undo).code == 0

    restore(repairs, *command, "--table=accounts")

    assert "adjusted twice" in repairs.call(*undo, "--redo").err
    assert shop.run(BALANCE) == [100]
