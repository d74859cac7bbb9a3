"""A worker of 1.5.0 would not advance the sequences in a migration, so it must not run one that does."""

import json

import pytest

from tests.jobs.pitr.streamed import run
from tests.jobs.repair.ordering import source as source
from tests.upgrading.instance import ACCOUNTS, Instance, installed, plans
from tests.workers import CHECKOUT

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def test_old_worker_fails_a_migration_that_replaces_and_changes_nothing(check_out, empty_database, source):
    run(source, ACCOUNTS.format("accounts"))
    other = source.create_database("other")
    with installed(check_out("26d20bb4"), empty_database(), source) as old:
        new = Instance(CHECKOUT, old.environment)
        new.run("migrate")
        options = f"--from={other}", "--to=shop", "--mode=replace", "--yes", "--json", "--wait"
        with old.working():
            failed = new.attempt("enqueue_migration", *options)

    assert "needs_a_worker_of_pgbr_2" in json.loads(failed.stdout.splitlines()[-1])["error"]
    assert plans(source, "accounts") == {"pro": 100}
