"""PITR problems in notifications, the Overview, the metrics and doctor."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db.models.functions import Now
from django.test import Client
from django.utils import timezone

from dashboard.health.doctor.pitr_servers import check_pitr
from dashboard.health.pitr_problems import problems_of, server_path
from dashboard.monitoring.metrics import collect_metrics
from jobs.models import BackupCopy, LastingTrouble, Notification, PitrServer, QueuedJob, RestoreJob, WalGap
from jobs.runtime.finding import Level
from tests.alerts import pitr_alerts
from tests.dashboard.api.conftest import client_for
from tests.jobs.notifications.conftest import collect_notifications, make_target, sink
from tests.jobs.notifications.workers import ROLES, set_running_workers
from tests.jobs.pitr.recorded import base_backup_job, record_segment, recorded_server

__all__ = ["make_target", "sink"]


@pytest.fixture
def server(superuser):
    return recorded_server(superuser)


def change(server, **columns):
    PitrServer.objects.filter(pk=server.pk).update(**columns)
    server.refresh_from_db()


def kinds(server):
    return [problem.kind.short_key for problem in problems_of(server)]


def ago(**age):
    return timezone.now() - timedelta(**age)


def metrics():
    samples = (sample for family in collect_metrics() for sample in family.samples)
    return {
        (one.name.removeprefix("pgbr_pitr_"), one.labels.get("kind")): one.value
        for one in samples
        if one.name.startswith("pgbr_pitr_")
    }


def notified():
    """Return the notifications once the current problems have lasted long enough."""
    first = collect_notifications()
    LastingTrouble.objects.update(steady_since=Now() - timedelta(minutes=4))
    return first + collect_notifications()


def page_for(user, path):
    client = Client()
    client.force_login(user)
    return client.get(path).content.decode()


def test_doctor_and_metrics_show_the_window_and_lag_of_a_healthy_pitr_server(server):
    assert kinds(server) == []
    (finding,) = check_pitr()
    assert finding.level is Level.OK
    assert f"recoverable from {server.created_at:%Y-%m-%d %H:%M:%S}" in finding.detail
    found = metrics()
    assert found["window_start_timestamp_seconds", None] == server.created_at.timestamp()
    assert found["window_end_timestamp_seconds", None] >= server.caught_up_at.timestamp()
    assert (found["windows", None], found["lag_bytes", None], found["retained_bytes", None]) == (1, 0, 100)
    assert found["lag_seconds", None] < 60
    assert {value for (name, _), value in found.items() if name == "problem"} == {0}


@pytest.mark.parametrize(
    ("columns", "kind", "level", "text"),
    [
        ({"error": "The storage is <full>."}, "not_streaming", Level.FAILED, "The storage is"),
        ({"caught_up_at": Now() - timedelta(minutes=2)}, "not_streaming", Level.FAILED, "runworker"),
        ({"caught_up_at": None}, "not_streaming", Level.FAILED, "No WAL has been stored"),
        ({"drill_result": "failed", "drill_id": uuid4()}, "drill_failed", Level.FAILED, "pitr drill pg-main"),
        ({"max_retained_bytes": 150}, "wal_retained", Level.WARNING, "100 B"),
        ({"enabled": False, "slot_exists": True}, "slot_left", Level.WARNING, "pitr disable pg-main"),
    ],
)
def test_pitr_problem_appears_in_metrics_doctor_and_the_overview(
    server, superuser, columns, kind, level, text
):
    change(server, **columns)
    assert kinds(server) == [kind]
    assert metrics()["problem", kind] == 1
    (finding,) = check_pitr()
    assert finding.level is level
    assert text in finding.detail + finding.remedy
    overview = page_for(superuser, "/admin/")
    on_pages = {"drill_failed": "Run a drill", "slot_left": "Mark as dropped"}
    assert on_pages.get(kind, text) in overview
    assert server_path(server) in overview
    assert "<full>" not in overview


def test_new_and_disabled_pitr_servers_are_not_reported_as_lagging(server):
    change(server, caught_up_at=None, created_at=Now())
    assert kinds(server) == []
    change(server, enabled=False, caught_up_at=ago(days=3), error="old", drill_result="failed")
    assert kinds(server) == []
    assert ("lag_seconds", None) not in metrics()


def test_wal_gap_is_reported_as_no_recovery_window_until_a_base_backup_is_queued(server):
    record_segment(server, 3)
    assert kinds(server) == ["no_window"]
    QueuedJob.objects.create(user=server.user, queue="backup", payload={"pitr_server_id": str(server.pk)})
    assert kinds(server) == []


def test_corrupt_base_backup_is_reported_as_no_recovery_window(server):
    BackupCopy.objects.update(state="failed")
    assert kinds(server) == ["no_window"]


def test_failed_base_backup_and_drill_are_listed_as_pitr_problems_with_their_errors(server):
    base_backup_job(server, "failed", error="No free slot.")
    base_backup_job(server, "cancelled")
    drill = RestoreJob.objects.create(user=server.user, mode="drill", status="failed", error="Bad page.")
    change(server, drill_result="failed", drill_id=drill.pk)
    assert [one.detail for one in problems_of(server)] == ["No free slot.", "Bad page."]
    assert pitr_alerts() == []  # The jobs' own failures are notified.


def test_every_wal_gap_is_notified_and_stays_a_problem_for_a_day(server, superuser, make_target):
    set_running_workers(*ROLES)
    make_target("root", user=superuser)
    for _ in range(2):
        WalGap.objects.create(server=server, reason="The slot was lost.")
        assert notified() == [("root", "The server pg-main has a gap in its WAL")]
    WalGap.objects.update(detected_at=ago(hours=23))
    assert [one.detail for one in problems_of(server)] == [
        "The slot was lost. There were 2 gaps in the last day."
    ]
    WalGap.objects.update(detected_at=ago(hours=25))
    assert kinds(server) == []
    assert notified() == [("root", "The alert about a gap in the WAL of pg-main has ended")] * 2


def test_only_superusers_see_pitr_problems_even_if_the_owner_was_demoted(user, superuser, make_target):
    set_running_workers(*ROLES)
    make_target("root", user=superuser)
    make_target("demoted")
    server = recorded_server(superuser, error="The slot was lost.")
    change(server, user=user)
    payload = {"pitr_server_id": str(server.pk), "mode": "drill", "database_name": server.name}
    QueuedJob.objects.create(user=user, queue="restore", status="failed", payload=payload, completed_at=Now())
    assert sorted(notified()) == [
        ("root", "The recovery drill of pg-main failed"),
        ("root", "The server pg-main is not streaming WAL"),
    ]
    for path in ("/admin/", "/api/status", "/metrics"):
        assert "pg-main" not in page_for(user, path), path
    assert b"pg-main" not in client_for(user).client.get("/metrics").content
    assert b"pg-main" in client_for(superuser, "viewer").client.get("/metrics").content


def test_pitr_health_checks_run_one_query_each_when_pitr_is_unused(db, django_assert_num_queries):
    with django_assert_num_queries(2):
        assert [*pitr_alerts(), *check_pitr()] == []


def test_skipped_incrementals_are_notified_once_and_only_if_the_server_is_set_up_for_them(
    server, superuser, make_target
):
    set_running_workers(*ROLES)
    make_target("root", user=superuser)
    seen = {"server_version_num": "170010", "summarize_wal": "off"}
    change(server, incremental_cron="0 2 * * 1-6", source_settings=seen)
    assert kinds(server) == []
    change(server, source_settings=seen | {"summarize_wal": "on"})
    assert notified() == [("root", "The server pg-main needs a PostgreSQL update for incrementals")]
    assert "Install PostgreSQL 17.12" in page_for(superuser, "/admin/")
    LastingTrouble.objects.update(began_at=ago(days=2))
    Notification.objects.update(at=ago(days=2))
    assert notified() == []
