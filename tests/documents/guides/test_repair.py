"""Follow docs/repair.md: trace a wrong row, revert its transaction, and revert one group of a period."""

import re

import psycopg
import pytest

from jobs.models import BackupJob
from jobs.services import enqueue_backup
from tests.jobs.pitr.streaming import protect, wait_until_stored
from tests.waiting import until

pytestmark = pytest.mark.slow

ORDERS = "SELECT * FROM orders ORDER BY id"


def test_repair_guide_reverts_mistakes_and_keeps_later_writes(guide, shop, source, superuser, start_worker):
    server = protect(shop, superuser, drill_cron="")
    start_worker()
    page = guide("repair.md")
    with psycopg.connect(source.superuser_url("shop"), autocommit=True) as session:
        session.execute("CREATE TEMPORARY TABLE twin AS TABLE orders")

        def write(statement):
            """Make an intended change, in the live table and in a twin that never has the mistakes."""
            for table in ("orders", "twin"):
                session.execute(statement.format(table))

        def assert_equals_twin():
            twin = session.execute("SELECT * FROM twin ORDER BY id").fetchall()
            assert session.execute(ORDERS).fetchall() == twin

        session.execute("UPDATE orders SET total = 0")
        write("UPDATE {} SET total = 25 WHERE id = 2")
        write("UPDATE {} SET status = 'shipped' WHERE id = 47")
        write("INSERT INTO {} VALUES (1001, 1, 'open', 5)")
        wait_until_stored(server)
        page.values["TRANSACTION_ID"] = re.search(
            r"(\S+)  updated 1 matching row\n.*\n +total:", page.step()
        )[1]
        page.run(until="--from latest")
        assert_equals_twin()

        backup = BackupJob.objects.filter(id=enqueue_backup(shop, {}, by=superuser), status="completed")
        until(backup.exists, "the backup has completed")
        session.execute("UPDATE orders SET status = 'cancelled' WHERE id <= 300")
        write("UPDATE {} SET total = total + 1 WHERE id > 990")
        page.values["GROUP_ID"] = re.search(r"^(\w+) .*value: cancelled", page.step(), re.MULTILINE)[1]
        page.run()
        assert_equals_twin()
