"""The doctor checks of workers, their hosts, and stalled or queued jobs."""

from __future__ import annotations

import uuid
from datetime import timedelta
from typing import Any

import pytest
from django.conf import settings
from django.db.models.functions import Now

from dashboard.health.doctor import workers
from jobs.models import WorkerProcess
from jobs.models.worker import UPKEEP
from jobs.runtime.finding import Finding, Level
from jobs.runtime.programs import toolsets
from jobs.worker.registry import (
    ProcessIdentity,
    host_facts,
    new_process_name,
    record_heartbeat,
    report_host_facts,
)
from pgbr.version import fingerprint
from tests.conftest import Enqueue

pytestmark = pytest.mark.django_db


def alive(role: str, host: str = "far", **told: Any) -> WorkerProcess:
    known = host_facts() | told if told else {}
    return WorkerProcess.objects.create(
        name=new_process_name(role), host=host, pid=1, role=role, heartbeat_at=Now(), facts=known
    )


def worker_finding(subject: str) -> Finding:
    (finding,) = [each for each in workers.check_workers() if each.title == subject]
    return finding


def test_worker_records_its_host_details_only_after_its_first_heartbeat() -> None:
    settings.SCRATCH_FOLDER.mkdir(parents=True, exist_ok=True)
    assert report_host_facts() == 0
    record_heartbeat(ProcessIdentity(new_process_name(UPKEEP), UPKEEP))

    assert report_host_facts() == 1

    told = WorkerProcess.objects.get().facts
    assert told["code"] == fingerprint()
    assert abs(told["clock_ahead"]) < 60
    assert told["open_files"] != 0
    assert told["scratch_free"] > 0


def test_worker_records_the_client_tools_that_were_installed_after_its_start() -> None:
    record_heartbeat(ProcessIdentity(new_process_name("backup"), "backup", client_majors=(9,)))
    other = alive("backup")

    report_host_facts()

    installed = sorted({tools.major for tools in toolsets()})
    assert WorkerProcess.objects.exclude(pk=other.pk).get().client_majors == installed != [9]
    assert WorkerProcess.objects.get(pk=other.pk).client_majors == []


def test_doctor_reports_ok_for_a_worker_on_a_healthy_host() -> None:
    alive(UPKEEP, open_files=10_000, scratch_free=10**12)

    assert worker_finding("worker on far (pid 1)").level is Level.OK
    assert worker_finding("upkeep").level is Level.OK


@pytest.mark.parametrize(
    ("told", "level", "words", "remedy"),
    [
        ({"code": "0123456789"}, Level.WARNING, "0123456789", "Restart"),
        ({"clock_ahead": 12.0}, Level.WARNING, "12.0 s ahead of", "NTP"),
        ({"clock_ahead": -1200.0}, Level.FAILED, "1200.0 s behind", "NTP"),
        ({"open_files": 64}, Level.WARNING, "limit is only 64", "ulimit -n"),
        ({"scratch_free": 5_000_000}, Level.FAILED, "5.00 MB free", "Free disk space"),
        ({"scratch_free": None}, Level.OK, "same code", ""),
    ],
    ids=["other code", "clock ahead", "clock far behind", "few files", "no room", "unknown room"],
)
def test_doctor_reports_a_workers_code_mismatch_clock_skew_and_low_resources(
    told: dict[str, Any], level: Level, words: str, remedy: str
) -> None:
    alive(UPKEEP, **({"open_files": 10_000, "scratch_free": 10**12} | told))

    found = worker_finding("worker on far (pid 1)")

    assert (found.level, words in found.detail, remedy in found.remedy) == (level, True, True), found


def test_doctor_tolerates_malformed_worker_host_details() -> None:
    row = alive(UPKEEP)
    rubbish: list[Any] = [[], "x", {"clock_ahead": "x", "open_files": None, "scratch_free": {}, "scratch": 7}]
    for told in rubbish:
        WorkerProcess.objects.filter(pk=row.pk).update(facts=told)
        list(workers.check_workers())


def test_doctor_fails_if_workers_run_without_a_maintenance_process() -> None:
    assert worker_finding("upkeep").level is Level.WARNING
    alive("backup")
    found = worker_finding("upkeep")
    assert (found.level, "No maintenance process" in found.detail) == (Level.FAILED, True)


def test_doctor_fails_if_an_active_job_has_a_stale_heartbeat(enqueue: Enqueue) -> None:
    now = Now() - timedelta(hours=1)
    enqueue(status="active", heartbeat_at=now, locked_at=now, locked_by="gone", claim_id=uuid.uuid4())

    found = worker_finding("jobs")

    assert (found.level, "1 job stalled" in found.detail, "runworker" in found.remedy) == (
        Level.FAILED,
        True,
        True,
    )


def test_doctor_reports_since_when_the_oldest_queued_job_has_waited(enqueue: Enqueue) -> None:
    enqueue(run_at=Now() - timedelta(hours=2))

    assert "the oldest since 2" in worker_finding("worker (backup)").detail
