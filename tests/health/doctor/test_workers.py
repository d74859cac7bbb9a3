"""What is said of workers, their machines, and jobs that nobody looks after."""

from __future__ import annotations

import uuid
from datetime import timedelta
from typing import Any

import pytest
from django.conf import settings
from django.db.models.functions import Now

from jobs.health.doctor import workers
from jobs.health.doctor.finding import Finding, Level
from jobs.models import WorkerProcess
from jobs.models.worker import UPKEEP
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


def said(subject: str) -> Finding:
    (finding,) = [each for each in workers.check_workers() if each.subject == subject]
    return finding


def test_a_worker_tells_of_its_machine_once_it_has_a_row() -> None:
    settings.SCRATCH_FOLDER.mkdir(parents=True, exist_ok=True)
    assert report_host_facts() == 0
    record_heartbeat(ProcessIdentity(new_process_name(UPKEEP), UPKEEP))

    assert report_host_facts() == 1

    told = WorkerProcess.objects.get().facts
    assert told["code"] == fingerprint()
    assert abs(told["clock_ahead"]) < 60
    assert told["open_files"] != 0
    assert told["scratch_free"] > 0


def test_a_worker_whose_machine_is_fine_is_well() -> None:
    alive(UPKEEP, open_files=10_000, scratch_free=10**12)

    assert said("worker on far (pid 1)").level is Level.OK
    assert said("upkeep").level is Level.OK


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
def test_what_is_wrong_with_a_workers_machine(
    told: dict[str, Any], level: Level, words: str, remedy: str
) -> None:
    alive(UPKEEP, **({"open_files": 10_000, "scratch_free": 10**12} | told))

    found = said("worker on far (pid 1)")

    assert (found.level, words in found.message, remedy in found.remedy) == (level, True, True), found


def test_what_is_no_fact_breaks_nothing() -> None:
    row = alive(UPKEEP)
    rubbish: list[Any] = [[], "x", {"clock_ahead": "x", "open_files": None, "scratch_free": {}, "scratch": 7}]
    for told in rubbish:
        WorkerProcess.objects.filter(pk=row.pk).update(facts=told)
        list(workers.check_workers())


def test_workers_without_upkeep_are_trouble() -> None:
    assert said("upkeep").level is Level.WARNING
    alive("backup")
    found = said("upkeep")
    assert (found.level, "No maintenance process" in found.message) == (Level.FAILED, True)


def test_jobs_of_workers_that_fell_silent_are_trouble(enqueue: Enqueue) -> None:
    now = Now() - timedelta(hours=1)
    enqueue(status="active", heartbeat_at=now, locked_at=now, locked_by="gone", claim_id=uuid.uuid4())

    found = said("jobs")

    assert (found.level, "1 job stalled" in found.message, "runworker" in found.remedy) == (
        Level.FAILED,
        True,
        True,
    )


def test_waiting_jobs_say_since_when(enqueue: Enqueue) -> None:
    enqueue(run_at=Now() - timedelta(hours=2))

    assert "the oldest since 2" in said("worker (backup)").message
