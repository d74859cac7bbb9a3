"""Queue and scheduler beside a crowd, with ten thousand jobs that wait and a thousand that run: each looks at
what it is about, and at nothing else."""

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
from jobs.db.sql import execute
from jobs.models import QueuedJob
from jobs.queue import sql
from jobs.queue.claim import claim
from schedules import tick as tick_sql
from schedules.models import Schedule
from schedules.tick import tick

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

WAITING, RUNNING, FINISHED, DUE = 10_000, 1000, 20_000, 20


@pytest.fixture
def busy(crowd: Crowd) -> Crowd:
    execute(scale_sql.PENDING, {"count": WAITING})
    execute(scale_sql.ACTIVE, {"count": RUNNING})
    execute(scale_sql.FINISHED, {"count": FINISHED})
    execute("ANALYZE job_queue", {})
    return crowd


def looked_at(statement: str, parameters: Mapping[str, Any]) -> Counter[str]:
    """How many rows of each table it reads; it is carried out."""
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
def test_a_claim_looks_at_the_jobs_that_it_takes() -> None:
    given = {"slots": 5, "worker": "w", "channel": "pgbr_events"}
    taken = looked_at(sql.CLAIM_WITH_HISTORY["backup"], given | {"queue": "backup"})
    assert taken["job_queue"] == 10, "each to choose it and to write it"
    assert taken["backup_jobs"] == 0
    nothing = looked_at(sql.CLAIM_WITH_HISTORY["migration"], given | {"queue": "migration"})
    assert nothing["job_queue"] == 0


@pytest.mark.usefixtures("busy")
def test_a_verdict_looks_at_its_own_rows() -> None:
    job = claim("backup", 1, "w")[0]
    given = {"id": job.id, "claim_id": job.claim_id, "status": "failed", "error": "e", "stalled": 0}
    taken = looked_at(
        sql.finish_statement("backup", ()), given | {"worker": "w", "channel": "c", "event": "failed"}
    )
    assert (taken["job_queue"], taken["backup_jobs"]) == (2, 1)


@pytest.mark.usefixtures("busy")
def test_a_heartbeat_looks_at_its_own_jobs() -> None:
    claims = [job.claim_id for job in claim("backup", 5, "w")]
    assert looked_at(sql.HEARTBEAT, {"claims": claims})["job_queue"] == 10


@pytest.mark.usefixtures("busy")
def test_the_reaper_looks_at_what_runs() -> None:
    running = QueuedJob.objects.filter(status="active").count()
    assert running > RUNNING
    assert looked_at(sql.STALE, {"stale": 0, "batch": 50})["job_queue"] <= running


@pytest.mark.usefixtures("busy")
def test_the_reaper_does_not_look_again_at_what_has_ended_since_the_last_vacuum() -> None:
    """Only a scan in the order of the index marks there what is over."""
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {sql.STALE}", {"stale": 90, "batch": 50})
        plan = "\n".join(row[0] for row in cursor.fetchall())
    assert "Index Scan using job_queue_held" in plan
    assert "Bitmap" not in plan


@pytest.mark.usefixtures("busy")
def test_what_a_schedule_has_under_way_is_found_without_what_has_ended() -> None:
    schedules = list(Schedule.objects.values_list("id", flat=True))
    under_way = QueuedJob.objects.filter(schedule_id__in=schedules, status__in=["pending", "active"]).count()
    seen = looked_at(tick_sql.UNFINISHED_JOBS, {"schedules": schedules})
    assert seen["job_queue"] == under_way
    assert QueuedJob.objects.filter(schedule_id__in=schedules).count() > FINISHED


@pytest.mark.usefixtures("busy")
def test_a_tick_makes_as_many_queries_whatever_is_due() -> None:
    asked = []
    tick()
    for due in (1, DUE):
        execute(scale_sql.DUE, {"count": due, "turn": str(due)})
        with CaptureQueriesContext(connection) as seen:
            assert tick() == due
        asked.append(len(seen))
    assert asked[0] == asked[1]
