"""The first page with 500 databases and 200,000 backups: no query walks through a history."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext

from bench.crowd import Crowd
from jobs.catalog import usage
from jobs.models import BackupCopy, UsageSample
from tests.admin.conftest import browser
from tests.scale.plans import Visit

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
ADDRESSES = [
    "/admin/", "/admin/?days=90", "/admin/?state=failing", "/admin/?state=good&page=7", "/admin/?q=_04",
    "/live/now/",
]  # fmt: skip


@pytest.mark.parametrize("address", ADDRESSES)
@pytest.mark.parametrize("account", ["superuser", "ordinary"])
def test_no_query_walks_through_a_history(crowd: Crowd, account: str, address: str) -> None:
    visit = Visit(getattr(crowd, account), address)
    assert visit.answer.status_code == 200
    assert 5 < len(visit.queries) < 40, "as with one database (tests/dashboard/home/test_page.py)"
    # Where all samples are drawn, one a day, all are read.
    assert [scan for scan in visit.read_whole if not scan.startswith("usage_samples:")] == []


def test_the_days_of_a_page_are_counted_from_an_index_alone(crowd: Crowd) -> None:
    """Thousands of runs: in the table they lie on as many pages."""
    visit = Visit(crowd.superuser, "/admin/")
    (counting,) = (sql for sql in visit.queries if "width_bucket" in sql)
    assert "Index Only Scan" in visit.nodes(counting)
    assert not {"Bitmap Heap Scan", "Index Scan"} & visit.nodes(counting)


@pytest.mark.parametrize("address", ["/admin/", "/live/now/"])
def test_an_account_with_many_databases_takes_no_more_queries(crowd: Crowd, address: str) -> None:
    few = Visit(User.objects.get(username="crowd-0"), address)
    assert len(Visit(crowd.ordinary, address).queries) == len(few.queries)


def test_every_database_is_counted_and_those_in_trouble_come_first(crowd: Crowd) -> None:
    shown: Any = browser(crowd.superuser).get("/admin/").context
    assert shown["total"] == 500
    assert sum(choice.count for choice in shown["choices"][1:]) == 500
    assert shown["page"].paginator.num_pages == 20
    assert shown["lines"][0].row.state == "failing"
    mine: Any = browser(crowd.ordinary).get("/admin/").context
    assert mine["total"] == 300
    assert all(not line.row.owner for line in mine["lines"])


def test_what_is_stored_is_counted_in_one_statement(crowd: Crowd) -> None:
    UsageSample.objects.all().delete()
    with CaptureQueriesContext(connection) as seen:
        assert usage.sample_usage() > 800
    assert len([query for query in seen if "backup_copies" in query["sql"]]) == 1
    stored = BackupCopy.objects.filter(state="good").count()
    assert sum(UsageSample.objects.values_list("copies", flat=True)) == stored
    assert usage.sample_usage() == 0  # nothing has changed
