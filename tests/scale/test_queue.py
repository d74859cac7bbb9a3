"""The queue and the scheduler with 10,000 queued and 1,000 running jobs: each statement reads
only the rows that it needs."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from bench import scale_sql
from bench.crowd import Crowd
from jobs.metadata.sql import execute
from jobs.models import QueuedJob
from jobs.queue import sql
from jobs.queue.claim import claim
from schedules import tick as tick_sql
from schedules.models import Schedule
from schedules.tick import tick

pytestmark = [pytest.mark.slow, pytest.mark.django_db, pytest.mark.usefixtures("long_rounds")]

WAITING, RUNNING, FINISHED, DUE = 10_000, 1000, 20_000, 20


@pytest.fixture
def busy(crowd: Crowd) -> Crowd:
    execute(scale_sql.PENDING, {"count": WAITING})
    execute(scale_sql.ACTIVE, {"count": RUNNING})
    execute(scale_sql.FINISHED, {"count": FINISHED})
    execute("ANALYZE job_queue", {})
    return crowd


def rows_read(statement: str, parameters: Mapping[str, Any]) -> Counter[str]:
    """Execute the statement and return the number of rows that it read from each table."""
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {statement}", parameters)
        answer: Any = cursor.fetchall()[0][0]
    found = Counter[str]()
    for node in _nodes((json.loads(answer) if isinstance(answer, str) else answer)[0]["Plan"]):
        if "Scan" in node["Node Type"] and "Relation Name" in node:
            read = sum(node.get(key, 0) for key in ("Actual Rows", "Rows Removed by Filter"))
            found[node["Relation Name"]] += round(read * node["Actual Loops"])
    return found


def _nodes(plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield plan
    for below in plan.get("Plans", []):
        yield from _nodes(below)


@pytest.mark.usefixtures("busy")
def test_claiming_jobs_from_a_large_queue_reads_only_the_claimed_rows() -> None:
    given = {"slots": 5, "worker": "w", "channel": "pgbr_events"}
    taken = rows_read(sql.CLAIM_WITH_HISTORY["backup"], given | {"queue": "backup"})
    assert taken["job_queue"] == 10, "each to choose it and to write it"
    assert taken["backup_jobs"] == 0
    nothing = rows_read(sql.CLAIM_WITH_HISTORY["migration"], given | {"queue": "migration"})
    assert nothing["job_queue"] == 0


@pytest.mark.usefixtures("busy")
def test_recording_a_jobs_final_status_reads_only_that_jobs_rows() -> None:
    job = claim("backup", 1, "w")[0]
    given = {"id": job.id, "claim_id": job.claim_id, "status": "failed", "error": "e", "stalled": 0}
    taken = rows_read(
        sql.finish_statement("backup", ()), given | {"worker": "w", "channel": "c", "event": "failed"}
    )
    assert (taken["job_queue"], taken["backup_jobs"]) == (2, 1)


@pytest.mark.usefixtures("busy")
def test_worker_heartbeat_reads_only_the_queue_rows_of_its_own_jobs() -> None:
    claims = [job.claim_id for job in claim("backup", 5, "w")]
    assert rows_read(sql.HEARTBEAT, {"claims": claims})["job_queue"] == 10


@pytest.mark.usefixtures("busy")
def test_stale_job_query_reads_only_the_rows_of_running_jobs() -> None:
    running = QueuedJob.objects.filter(status="active").count()
    assert running > RUNNING
    assert rows_read(sql.STALE, {"stale": 0, "batch": 50})["job_queue"] <= running


@pytest.mark.usefixtures("busy")
def test_stale_job_query_uses_a_plain_index_scan_and_no_bitmap_scan() -> None:
    """Only a plain index scan marks the entries of finished jobs as dead, so later scans skip them."""
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {sql.STALE}", {"stale": 90, "batch": 50})
        plan = "\n".join(row[0] for row in cursor.fetchall())
    assert "Index Scan using job_queue_held" in plan
    assert "Bitmap" not in plan


@pytest.mark.usefixtures("busy")
def test_query_for_unfinished_scheduled_jobs_reads_no_finished_jobs() -> None:
    schedules = list(Schedule.objects.values_list("id", flat=True))
    under_way = QueuedJob.objects.filter(schedule_id__in=schedules, status__in=["pending", "active"]).count()
    seen = rows_read(tick_sql.UNFINISHED_JOBS, {"schedules": schedules})
    assert seen["job_queue"] == under_way
    assert QueuedJob.objects.filter(schedule_id__in=schedules).count() > FINISHED


@pytest.mark.usefixtures("busy")
def test_scheduler_tick_query_count_does_not_grow_with_the_number_of_due_schedules() -> None:
    asked = []
    tick()
    for due in (1, DUE):
        execute(scale_sql.DUE, {"count": due, "turn": str(due)})
        with CaptureQueriesContext(connection) as seen:
            assert tick() == due
        asked.append(len(seen))
    assert asked[0] == asked[1]
