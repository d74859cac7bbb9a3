"""Every list of the admin with 200,000 backups: few queries, and no sequential scan of history."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from django.contrib.auth.models import User
from django.db import connection
from pytest_django.plugin import DjangoDbBlocker

from bench.crowd import Crowd
from tests.scale.plans import Visit

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

BACKUPS, RESTORES, MIGRATIONS = (
    f"/admin/jobs/{name}/" for name in ("backupjob", "restorejob", "migrationjob")
)
HISTORY = [
    BACKUPS,
    f"{BACKUPS}?p=2",
    f"{BACKUPS}?p=200",
    f"{BACKUPS}?p=100000",
    f"{BACKUPS}?status__exact=failed",
    f"{BACKUPS}?status__exact=running",
    f"{BACKUPS}?database=shop_0010",
    f"{BACKUPS}?database=nowhere",
    f"{BACKUPS}?created_at__gte=2026-01-01%2000:00:00%2B00:00",
    f"{BACKUPS}?pinned__exact=1",
    f"{BACKUPS}?pinned__exact=0",
    f"{BACKUPS}?trash=yes",
    f"{BACKUPS}?trash=all",
    f"{BACKUPS}?schedule=00000000-0000-4000-8000-000000000000",
    f"{BACKUPS}?q=shop_0010",
    f"{BACKUPS}?q=nothing+like+this",
    f"{BACKUPS}?q=00000000-0000",
    f"{BACKUPS}?q=shutting&status__exact=failed",
    f"{BACKUPS}?o=2",
    f"{BACKUPS}?o=3",
    f"{BACKUPS}?o=-5",
    *(f"{RESTORES}?{query}" for query in ("", "status__exact=failed", "database=shop_0010", "mode=replace",
                                          "q=nothing", "o=2", "o=4")),
    *(f"{MIGRATIONS}?{query}" for query in ("", "status__exact=failed", "mode=existing", "q=shop", "o=2")),
]  # fmt: skip
FEED = "/admin/jobs/activityevent/"
FEEDS = [
    f"{FEED}?{query}"
    for query in (
        "", "kind=backup", "kind=restore", "kind=migration", "kind=change", "status=failed", "status=running",
        "status=pending", "status=cancelled", "database=shop_0010", "database=nowhere", "q=shop_0010",
        "q=nothing+like+this", "q=deadbeef", "q=shutting&status=failed&kind=backup", "period=week",
        "since=2020-01-01&until=2020-02-01", "older=2026-10-20T00:00:00%2B00:00~backup~"
        "00000000-0000-4000-8000-000000000000", "newer=2026-10-20T00:00:00%2B00:00~change~7",
    )
]  # fmt: skip
OTHERS = [
    "/admin/jobs/queuedjob/", "/admin/jobs/queuedjob/?status__exact=pending", "/admin/jobs/queuedjob/?q=shop",
    "/admin/jobs/database/", "/admin/jobs/database/?q=shop_01", "/admin/jobs/database/?o=3",
    "/admin/schedules/schedule/", "/admin/schedules/schedule/?health=failing",
    "/admin/schedules/schedule/?database=shop_0010", "/admin/jobs/storage/", "/admin/jobs/upload/",
    "/admin/jobs/workerprocess/", "/admin/auth/user/", "/metrics",
]  # fmt: skip
STATUS_FOR_NON_SUPERUSERS = {"/admin/auth/user/": 403, "/metrics": 401}  # superuser-only pages
MOST_QUERIES = 20
MOST_METRICS_QUERIES = 43  # The metrics also look for every problem of the Overview.
# Copies the data set's restores 20 times and its migrations 30 times.
ADD_HISTORY = """
INSERT INTO restore_jobs (id, user_id, created_at, status, flags, log, warnings, error, started_at,
    completed_at, mode, target_name, database_id, database_name, source_name)
SELECT gen_random_uuid(), user_id, created_at - make_interval(mins => 7 * turn), status, flags, log, warnings,
    error, started_at, completed_at, CASE mod(turn, 9) WHEN 5 THEN 'replace' ELSE mode END, 'longer',
    database_id, database_name, source_name
FROM restore_jobs CROSS JOIN generate_series(1, 20) AS turn;
INSERT INTO migration_jobs (id, user_id, created_at, status, flags, log, warnings, error, started_at,
    completed_at, mode, target_name, source_database_id, source_database_name, source_sealed_url,
    target_database_id, target_database_name, target_sealed_url, size)
SELECT gen_random_uuid(), user_id, created_at - make_interval(mins => 7 * turn), status, flags, log, warnings,
    error, started_at, completed_at, mode, 'longer', source_database_id, source_database_name, '',
    target_database_id, target_database_name, '', size
FROM migration_jobs CROSS JOIN generate_series(1, 30) AS turn;
ANALYZE restore_jobs; ANALYZE migration_jobs
"""
REMOVE_HISTORY = """
DELETE FROM restore_jobs WHERE target_name = 'longer';
DELETE FROM migration_jobs WHERE target_name = 'longer';
ANALYZE restore_jobs; ANALYZE migration_jobs
"""


@pytest.fixture(scope="module")
def long_histories(crowd: Crowd, django_db_blocker: DjangoDbBlocker) -> Iterator[Crowd]:
    """Add more restores and migrations than a list counts exactly."""
    for statement in (ADD_HISTORY, REMOVE_HISTORY):
        with django_db_blocker.unblock(), connection.cursor() as cursor:
            cursor.execute(statement)
        if statement is ADD_HISTORY:
            yield crowd


@pytest.fixture(params=["superuser", "ordinary"])
def person(request: pytest.FixtureRequest, long_histories: Crowd) -> User:
    crowd = long_histories
    found: User = getattr(crowd, request.param)
    return found


@pytest.mark.parametrize("url", [*HISTORY, *FEEDS, *OTHERS])
def test_admin_lists_run_few_queries_and_no_sequential_scan_of_history_tables(person: User, url: str) -> None:
    visit = Visit(person, url)
    expected = 200 if person.is_superuser else STATUS_FOR_NON_SUPERUSERS.get(url, 200)
    assert visit.answer.status_code == expected
    assert len(visit.queries) <= (MOST_METRICS_QUERIES if url == "/metrics" else MOST_QUERIES)
    assert visit.read_whole == []
    assert max(map(len, visit.queries)) < 200_000, "a statement lists something for every backup"


@pytest.mark.parametrize(
    "url", [BACKUPS, RESTORES, MIGRATIONS, FEED, "/admin/jobs/database/", "/admin/schedules/schedule/",
            "/admin/jobs/queuedjob/", "/admin/jobs/storage/", "/admin/jobs/upload/"],
)  # fmt: skip
def test_admin_list_query_count_does_not_grow_with_the_number_of_rows(
    long_histories: Crowd, url: str
) -> None:
    few = Visit(User.objects.get(username="crowd-0"), url)
    many = Visit(long_histories.ordinary, url)
    assert len(many.queries) == len(few.queries)


@pytest.mark.parametrize("url", [FEED, BACKUPS, RESTORES, MIGRATIONS])
def test_listing_queued_jobs_scans_no_history_table_even_without_nested_loops(
    long_histories: Crowd, url: str
) -> None:
    """With 10,000 queued jobs and a million backups the planner prefers a hash join, as forced here."""
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL enable_nestloop = off")
    read = Visit(long_histories.superuser, url).read_whole
    assert [query for query in read if "job_queue" in query] == []
