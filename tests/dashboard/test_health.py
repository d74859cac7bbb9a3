from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.db.models.functions import Now
from django.test import Client

from jobs.catalog.storages import default_storage
from jobs.models import BackupJob, Storage, WorkerProcess
from jobs.models.base import Queue
from schedules.models import Schedule
from tests.dashboard.pages.conftest import Belongings


@pytest.fixture
def workers(db: None) -> None:
    for queue in Queue.values:
        WorkerProcess.objects.create(name=queue, host="h", pid=1, role=queue, concurrency=5)


@pytest.fixture
def broken_database(transactional_db: None) -> Iterator[None]:
    """Nothing listens where pgbr's database should be."""
    given = dict(connection.settings_dict)
    connection.close()
    connection.settings_dict.update({"HOST": "127.0.0.1", "PORT": "1"})
    yield
    connection.close()
    connection.settings_dict.update(given)


def test_liveness_probe_succeeds_while_the_metadata_database_is_down(broken_database: None) -> None:
    assert Client().get("/api/health").json() == {"status": "ok"}


def test_readiness_probe_succeeds_when_the_metadata_database_is_reachable(db: None) -> None:
    assert Client().get("/api/ready").status_code == 200


def test_readiness_probe_returns_503_with_the_reason_during_a_database_outage(broken_database: None) -> None:
    response = Client().get("/api/ready")
    assert response.status_code == 503
    assert "is unreachable" in response.json()["reason"]


@pytest.fixture
def browser(user: User) -> Client:
    """Return a client that logged in before the outage and gets error pages instead of exceptions."""
    client = Client(raise_request_exception=False)
    client.force_login(user)
    return client


def test_health_probes_answer_a_logged_in_client_during_a_database_outage(
    browser: Client, broken_database: None
) -> None:
    assert browser.get("/api/health").json() == {"status": "ok"}
    assert "is unreachable" in browser.get("/api/ready").json()["reason"]


def test_pages_and_api_return_503_while_the_metadata_database_is_down(
    browser: Client, broken_database: None
) -> None:
    page, answer = browser.get("/admin/"), browser.get("/api/status")
    assert (page.status_code, answer.status_code) == (503, 503)
    assert "metadata database is unreachable" in page.content.decode()
    assert "metadata database is unavailable" in answer.json()["error"]
    assert page.headers["Retry-After"] == answer.headers["Retry-After"] == "5"


def test_request_during_a_database_outage_logs_one_warning_without_a_traceback(
    browser: Client, broken_database: None, caplog: pytest.LogCaptureFixture
) -> None:
    browser.get("/admin/")
    told = [record for record in caplog.records if "/admin/" in record.getMessage()]
    assert [(record.levelname, record.exc_info) for record in told] == [("WARNING", None)]
    assert "is unreachable" in told[0].getMessage()


def test_unexpected_exception_returns_500_and_is_not_treated_as_an_outage(
    browser: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fall(_: object) -> None:
        raise ValueError("a defect")

    monkeypatch.setattr("dashboard.monitoring.endpoints.instance_status", fall)
    answer = browser.get("/api/status")
    assert answer.status_code == 500
    assert "Internal server error" in answer.content.decode()


def test_status_endpoint_needs_a_login_or_the_metrics_token(workers: None, settings: Any) -> None:
    client = Client()
    assert client.get("/api/status").status_code == 401
    assert client.get("/api/status", headers={"authorization": "Bearer "}).status_code == 401
    settings.METRICS_TOKEN = "token-for-metrics"
    for given, expected in (("wrong", 401), ("", 401), ("töken", 401), ("token-for-metrics", 200)):
        response = client.get("/api/status", headers={"authorization": f"Bearer {given}"})
        assert response.status_code == expected, given


def test_status_counts_the_workers_of_each_queue(ada: Belongings, workers: None) -> None:
    WorkerProcess.objects.create(name="2", host="h", pid=2, role="backup", concurrency=3)
    found = ada.client.get("/api/status")
    assert found.status_code == 200
    assert found.json()["queues"]["backup"] == {"workers": 2, "concurrency": 8}


@pytest.mark.parametrize("change", [{"heartbeat_at": Now() - timedelta(days=1)}, {"stopping": True}])
def test_status_is_down_without_a_living_worker(
    ada: Belongings, workers: None, change: dict[str, Any]
) -> None:
    WorkerProcess.objects.filter(role="backup").update(**change)
    response = ada.client.get("/api/status")
    assert response.status_code == 503
    assert "No worker is running for backup jobs" in response.json()["problems"][0]


def test_status_is_down_when_the_default_storage_failed_its_test(ada: Belongings, workers: None) -> None:
    default = default_storage()
    Storage.objects.filter(pk=default.pk).update(
        test_result={"put": "disk full", "get": None}, tested_at=Now()
    )
    response = ada.client.get("/api/status")
    assert response.status_code == 503
    assert default.name in response.json()["problems"][0]


def test_status_endpoint_omits_other_users_storages(ada: Belongings, eve: Belongings, workers: None) -> None:
    names = [storage["name"] for storage in eve.client.get("/api/status").json()["storages"]]
    assert eve.storage.name in names
    assert ada.storage.name not in names


def test_status_endpoint_reports_the_users_broken_overdue_and_failing_schedules(
    ada: Belongings, eve: Belongings, workers: None
) -> None:
    due = {"user": ada.user, "database": ada.database, "cron_expression": "0 0 29 2 *"}
    Schedule.objects.create(name="late", next_run_at=Now() - timedelta(hours=1), **due)
    Schedule.objects.create(name="stuck", broken="no such zone", **due)
    bad = Schedule.objects.create(name="bad", **due)
    BackupJob.objects.create(
        user=ada.user, database_name="x", schedule_id=bad.pk, status="failed", completed_at=Now()
    )
    answer = ada.client.get("/api/status")
    assert answer.status_code == 200  # the instance itself works
    found = answer.json()
    assert found["status"] == "attention"
    assert found["schedules"] == {"total": 3, "broken": 1, "overdue": 1, "failing": 1, "drill_failed": 0}
    told = " ".join(found["attention"])
    assert "The schedule late is overdue" in told
    assert "no such zone" in told
    other = eve.client.get("/api/status").json()
    assert (other["status"], other["attention"], other["schedules"]["total"]) == ("ok", [], 0)


def test_status_endpoint_with_the_metrics_token_covers_all_users_schedules(
    ada: Belongings, workers: None, settings: Any
) -> None:
    settings.METRICS_TOKEN = "token-for-metrics"
    due = {"database": ada.database, "cron_expression": "0 0 29 2 *", "broken": "by hand"}
    Schedule.objects.create(user=ada.user, name="stuck", **due)
    found = Client().get("/api/status", headers={"authorization": "Bearer token-for-metrics"}).json()
    assert found["schedules"]["broken"] == 1


def test_only_probes_and_metrics_accept_a_pods_address_as_the_host(db, settings, caplog) -> None:
    settings.METRICS_TOKEN = "scrape"
    client, token = Client(headers={"Host": "192.0.2.7:8000"}), {"Authorization": "Bearer scrape"}
    for path in ("/api/health", "/api/ready", "/metrics"):
        assert client.get(path, headers=token).status_code == 200
    assert client.get("/metrics").status_code == 401
    assert [record for record in caplog.records if record.exc_info] == []
    for path in ("/api/status", "/admin/login/"):
        assert client.get(path, headers=token).status_code == 400
