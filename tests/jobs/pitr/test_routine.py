"""Routine changes raise no alarm, and never hide another change."""

import re

import pytest
from django.urls import reverse

from jobs.models import LargeTransaction
from jobs.requests.guide.advice import advise
from jobs.requests.guide.proposal import Situation
from tests.jobs.pitr.recorded import SEGMENT
from tests.jobs.pitr.test_guide import NAME, ago, delete, drop
from tests.jobs.pitr.test_guide import root as root
from tests.jobs.pitr.test_guide import server as server
from tests.jobs.pitr.test_guide import shop as shop
from tests.jobs.pitr.test_guide import url as url

pytestmark = pytest.mark.django_db


def change(server, minutes, table, **counts):
    """Return an unsaved transaction that changed one table."""
    rows = sum(counts.values())
    return LargeTransaction(
        server=server, timeline=1, commit_lsn=2 * SEGMENT - int(1000 * minutes) - 1, xid=1, time=ago(minutes),
        database_oid=16384, database_name=NAME, rows=rows, lost_rows=rows, is_drastic=False,
        tables=[{"schema": "public", "table": table, **counts}],
    )  # fmt: skip


def alarms(client):
    """Return the changes that the Overview shows unfolded."""
    shown = client.get(reverse("admin:index")).text.partition("Routine changes</summary>")[0]
    return re.findall(r'aria-label="Get the data back: (?:A transaction )?(.*?)"', shown)


def test_frequent_cleaner_does_not_displace_an_accident(shop, server, root):
    accident = delete(server, 241, 2000)
    LargeTransaction.objects.bulk_create(change(server, n / 2, "jobs", deleted=150) for n in range(1, 481))
    assert alarms(root) == ["deleted 2,000 rows from orders"]
    assert advise(shop, Situation.ROWS, by=server.user).recommended.transaction == accident.public_id


def test_frequent_truncation_does_not_displace_another(server, root):
    drop(server, "orders", 211, kind="truncate")
    for minutes in range(1, 210):
        drop(server, "staging", minutes, kind="truncate")
    assert alarms(root) == ["TRUNCATE public.orders"]
