from __future__ import annotations

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from bench.crowd import Crowd
from schedules.health import schedules_with_problems
from schedules.models import Schedule

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def test_failing_schedule_query_does_not_scan_all_failed_backups_by_status_index(crowd: Crowd) -> None:
    with CaptureQueriesContext(connection) as seen:
        found = schedules_with_problems(Schedule.objects.all())
    assert len([health for _, health in found if health.failures]) > 5
    (statement,) = (each["sql"] for each in seen if "good_since" in each["sql"] or "failures" in each["sql"])
    with connection.cursor() as cursor:
        cursor.execute("EXPLAIN " + statement.replace("%", "%%"), [])
        plan = "\n".join(row[0] for row in cursor.fetchall())
    assert "backup_jobs_live_ended" in plan
    assert "backup_jobs_status" not in plan
