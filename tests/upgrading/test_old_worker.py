"""A worker of 1.5.0 checks no risks, so it takes backups but must not run a new job that can meet one."""

import json
from datetime import UTC, datetime

import pytest

from tests.jobs.pitr.streamed import run
from tests.jobs.repair.ordering import source as source
from tests.upgrading.instance import ACCOUNTS, Instance, installed, plans
from tests.waiting import until
from tests.workers import CHECKOUT

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def test_old_worker_takes_backups_and_fails_the_jobs_that_write(check_out, empty_database, source):
    run(source, ACCOUNTS.format("accounts"))
    other = source.create_database("other")
    with installed(check_out("26d20bb4"), empty_database(), source) as old:
        new = Instance(CHECKOUT, old.environment)
        new.run("migrate")
        with old.working():
            old.protect()
            backup = new.result("backup", "shop")["id"]
            until(lambda: new.result("pitr", "status", "shop")["windows"], "recovery works", seconds=120)
            at = f"--at={datetime.now(UTC).isoformat()}"
            run(source, "DELETE FROM accounts WHERE id > 90")
            for arguments in (
                ("enqueue_restore", backup, "--into=shop", "--mode=replace"),
                ("enqueue_restore", backup, "--into=shop", "--table=accounts"),
                ("enqueue_recovery", "shop", at, "--into=shop", "--mode=replace"),
                ("enqueue_migration", f"--from={other}", "--to=shop", "--mode=replace"),
                ("enqueue_migration", f"--from={other}", "--to=shop", "--as=copy"),
                ("enqueue_repair", "shop", f"--from={backup}", "--table=accounts"),
                ("enqueue_repair", "shop", at, "--table=accounts"),
            ):
                failed = new.attempt(*arguments, "--yes", "--json", "--wait")
                assert failed.returncode == 1, (arguments, failed.stderr)
                assert "needs_a_worker_of_pgbr_2" in json.loads(failed.stdout.splitlines()[-1])["error"]
                assert plans(source, "accounts") == {"pro": 90}
