"""Pings are derived from the backup history: once each, and only for events after the URL was set."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.db.models.functions import Now

from jobs.models import BackupJob
from schedules import pings, services
from schedules.models import Schedule, SchedulePing
from schedules.pings import urls_by_kind
from tests.schedules.conftest import MakeSchedule
from tests.schedules.monitor import Monitor
from tests.schedules.outbox import DAY, HOUR, monitor, pinged, run_of

__all__ = ["monitor", "pinged"]

pytestmark = pytest.mark.django_db(transaction=True)

CHECK = "https://hc-ping.com/0123abcd-0123-0123-0123-0123456789ab"


def kinds() -> list[str]:
    return sorted(SchedulePing.objects.values_list("kind", flat=True))


@pytest.mark.parametrize(
    ("status", "columns", "expected"),
    [
        ("pending", {"started_at": None}, []),
        ("running", {}, ["start"]),
        ("pending", {}, ["start"]),  # requeued after it had started
        ("completed", {}, ["start", "success"]),
        ("failed", {}, ["failure", "start"]),
        ("cancelled", {}, ["failure", "start"]),
        ("cancelled", {"started_at": None}, ["failure"]),
        ("completed", {"created_at": 5 * DAY, "started_at": 4 * DAY}, ["success"]),
        ("completed", {"started_at": 2 * DAY, "completed_at": DAY + HOUR}, []),
    ],
)
def test_heartbeat_pings_are_queued_once_from_the_status_of_recent_backups(
    pinged: Schedule, status: str, columns: dict[str, Any], expected: list[str]
) -> None:
    run_of(pinged, status, **columns)

    assert pings.collect_pings() == len(expected)
    assert kinds() == expected
    assert pings.collect_pings() == 0


def test_ping_is_queued_only_if_the_schedule_has_a_url_for_that_event(
    make_schedule: MakeSchedule, monitor: Monitor
) -> None:
    run_of(make_schedule("quiet"))
    run_of(make_schedule("loud", ping_failure_url=monitor.url), "failed")

    assert pings.collect_pings() == 1
    assert kinds() == ["failure"]


def test_backup_without_a_schedule_queues_no_heartbeat_ping(pinged: Schedule) -> None:
    run_of(pinged)
    BackupJob.objects.update(schedule_id=None)

    assert pings.collect_pings() == 0


@pytest.mark.parametrize(
    ("urls", "expected"),
    [
        (("", CHECK, ""), (f"{CHECK}/start", CHECK, f"{CHECK}/fail")),
        (("", f"{CHECK}?rid=1", ""), (f"{CHECK}/start?rid=1", f"{CHECK}?rid=1", f"{CHECK}/fail?rid=1")),
        (
            ("", "https://hc-ping.com/key/nightly", ""),
            tuple(f"https://hc-ping.com/key/nightly{ending}" for ending in ("/start", "", "/fail")),
        ),
        (("", f"https://hc.example.com/ping/{CHECK[-36:]}", "https://x"), ("", None, "https://x")),
        (("", "https://kuma.example.com/api/push/abc?status=up", ""), ("", None, "")),
        (("", "https://example.com/key/nightly", ""), ("", None, "")),
    ],
)
def test_healthchecks_success_url_implies_the_start_and_failure_urls(
    make_schedule: MakeSchedule, urls: tuple[str, str, str], expected: tuple[str, str | None, str]
) -> None:
    start, success, failure = urls
    found = urls_by_kind(
        make_schedule(ping_start_url=start, ping_success_url=success, ping_failure_url=failure)
    )

    told = dict(zip(("start", "success", "failure"), expected, strict=True)) | {"success": success}
    assert found == {kind: url for kind, url in told.items() if url}


def test_newly_added_heartbeat_url_gets_no_pings_for_earlier_events(
    make_schedule: MakeSchedule, monitor: Monitor, user: User
) -> None:
    schedule = make_schedule()
    run_of(schedule, "failed")
    running = run_of(schedule, "running")
    plan = services.plan_of(schedule)
    urls = {"ping_start_url": f"{monitor.url}/start", "ping_failure_url": f"{monitor.url}/failure"}
    services.update(schedule, services.Plan(**(vars(plan) | urls)), by=user)

    assert pings.collect_pings() == 0
    BackupJob.objects.filter(id=running.id).update(status="failed", completed_at=Now())
    assert pings.collect_pings() == 1
    assert pings.send_due_pings() == 1
    assert monitor.paths == ["/failure"]


def test_ping_collection_query_uses_the_schedule_index_of_backup_jobs(pinged: Schedule) -> None:
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO backup_jobs (id, user_id, database_name, schedule_id, status, flags, warnings, log,"
            " created_at, late, pinned, trash_reason)"
            " SELECT gen_random_uuid(), %s, 'x', gen_random_uuid(), 'failed', '{}', '[]', '', now(), false,"
            " false, '' FROM generate_series(1, 5000)",
            [pinged.user_id],
        )
        cursor.execute("ANALYZE backup_jobs")
        values: dict[str, Any] = {"schedules": [pinged.id], "kinds": ["success"]}
        cursor.execute(f"EXPLAIN {pings.COLLECT}", values)
        plan = "\n".join(line for (line,) in cursor.fetchall())

    assert "backup_jobs_schedule" in plan
    assert "Seq Scan on backup_jobs" not in plan


def test_old_heartbeat_ping_rows_are_purged(pinged: Schedule) -> None:
    run_of(pinged)
    pings.collect_pings()
    SchedulePing.objects.filter(kind="start").update(created_at=Now() - 31 * DAY)

    assert pings.purge_old_pings() == 1
    assert kinds() == ["success"]
