"""A plain table name that several schemas have is refused, because it would change all of those tables."""

import re
import shlex

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_manual_keys import dump, make_mistake

pytestmark = pytest.mark.slow

TENANTS = """
CREATE TABLE inv (id int PRIMARY KEY); INSERT INTO inv VALUES (1);
CREATE SCHEMA a; CREATE TABLE a.inv (LIKE inv INCLUDING ALL); INSERT INTO a.inv VALUES (1)
"""
MISTAKE = "DELETE FROM inv; DELETE FROM a.inv"
COUNTS = "SELECT count(*) FROM inv UNION ALL SELECT count(*) FROM a.inv"


def spellings(message):
    assert "in several schemas" in message
    return [shlex.split(option) for option in re.findall("`(--table .*?)`", " ".join(message.split()))]


@pytest.mark.parametrize("kind", ["backup", "time", "transaction"])
def test_repair_is_refused_and_both_spellings_work(repairs, kind):
    shop = repairs.start(TENANTS)
    options = make_mistake(shop, kind, MISTAKE)
    said = repairs.enqueue(*options, "--table=inv")
    one, every = spellings(said.err if said.code else run_queued().error)
    assert shop.run(COUNTS) == [0, 0]

    job = repairs.repair(*options, *one)
    assert shop.run(COUNTS) == [1, 0]
    assert repairs.call("undo_restore", str(job.id), "--yes").code == 0
    repairs.repair(*options, *every)
    assert shop.run(COUNTS) == [1, 1]


def test_restore_and_recovery_are_refused_unless_a_schema_is_selected_or_excluded(repairs):
    shop = repairs.start(TENANTS)
    restore = ["enqueue_restore", str(dump(shop).id), "--into=shop", "--yes"]
    recover = ["enqueue_recovery", "shop", f"--at={shop.store()}", "--into=shop", "--yes"]
    shop.run(MISTAKE)
    shop.store()
    for command in (restore, recover):
        said = repairs.call(*command, "--table=inv")
        one, _ = spellings(said.out + said.err)
    for options in (one, ["--table=inv", "--schema=public"], ["--table=inv", "--exclude-schema=a"]):
        shop.run(MISTAKE)
        assert repairs.call(*restore, *options).code == 0
        run_queued()
        assert shop.run(COUNTS) == [1, 0]


def test_recovery_is_refused_if_only_its_source_has_the_name_twice(repairs):
    shop = repairs.start(TENANTS)
    at = shop.store()
    shop.run("DROP TABLE inv; INSERT INTO a.inv VALUES (2)")
    shop.store()
    assert (
        repairs.call("enqueue_recovery", "shop", f"--at={at}", "--into=shop", "--table=inv", "--yes").code
        == 0
    )
    assert spellings(run_queued().error)
    assert shop.run("SELECT id FROM a.inv ORDER BY id") == [1, 2]
