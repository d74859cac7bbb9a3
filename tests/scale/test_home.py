"""The Overview with 500 databases and 200,000 backups: no query scans a whole history table."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext

from bench.crowd import Crowd
from jobs.catalog import usage
from jobs.models import BackupCopy, UsageSample
from tests.dashboard.pages.conftest import browser
from tests.scale.plans import Visit

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
ADDRESSES = [
    "/admin/", "/admin/?days=90", "/admin/?state=failing", "/admin/?state=good&page=7", "/admin/?q=_04",
    "/live/now/",
]  # fmt: skip


@pytest.mark.parametrize("address", ADDRESSES)
@pytest.mark.parametrize("account", ["superuser", "ordinary"])
def test_overview_runs_few_queries_and_no_sequential_scan_of_job_history(
    crowd: Crowd, account: str, address: str
) -> None:
    visit = Visit(getattr(crowd, account), address)
    assert visit.answer.status_code == 200
    assert 5 < len(visit.queries) < 44, "as with one database (tests/dashboard/pages/overview/test_page.py)"
    # A chart that shows every daily usage sample has to read them all.
    assert [scan for scan in visit.read_whole if not scan.startswith("usage_samples:")] == []


def test_overview_counts_backups_per_day_with_an_index_only_scan(crowd: Crowd) -> None:
    """Reading thousands of runs from the table would touch as many heap pages."""
    visit = Visit(crowd.superuser, "/admin/")
    (counting,) = (sql for sql in visit.queries if "width_bucket" in sql)
    assert "Index Only Scan" in visit.nodes(counting)
    assert not {"Bitmap Heap Scan", "Index Scan"} & visit.nodes(counting)


@pytest.mark.parametrize("address", ["/admin/", "/live/now/"])
def test_overview_query_count_does_not_grow_with_the_number_of_databases(crowd: Crowd, address: str) -> None:
    few = Visit(User.objects.get(username="crowd-0"), address)
    assert len(Visit(crowd.ordinary, address).queries) == len(few.queries)


def test_overview_counts_all_databases_and_lists_failing_ones_first(crowd: Crowd) -> None:
    shown: Any = browser(crowd.superuser).get("/admin/").context
    assert shown["total"] == 500
    assert sum(choice.count for choice in shown["choices"][1:]) == 500
    assert shown["page"].paginator.num_pages == 20
    assert shown["lines"][0].row.state == "failing"
    mine: Any = browser(crowd.ordinary).get("/admin/").context
    assert mine["total"] == 300
    assert all(not line.row.owner for line in mine["lines"])


def test_storage_usage_sampling_counts_all_copies_in_one_statement(crowd: Crowd) -> None:
    UsageSample.objects.all().delete()
    with CaptureQueriesContext(connection) as seen:
        assert usage.sample_usage() > 800
    assert len([query for query in seen if "backup_copies" in query["sql"]]) == 1
    stored = BackupCopy.objects.filter(state="good").count()
    assert sum(UsageSample.objects.values_list("copies", flat=True)) == stored
    assert usage.sample_usage() == 0  # nothing has changed
