from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from django.utils import timezone
from pytest_django.fixtures import Settings

from jobs.metadata.sql import fetch_rows
from jobs.models import BackupJob, QueuedJob, TimelineLine
from jobs.queue import finish
from jobs.queue.claim import claim
from jobs.queue.job import ClaimLost, Job
from jobs.queue.reap import ReapPause, reap_pause, reap_stale
from tests.conftest import Enqueue
from tests.processors_for_tests import STORED
from tests.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("long_rounds")]


@pytest.fixture(autouse=True)
def _short_stale_period(settings: Settings) -> None:
    settings.STALE_SECONDS = 1
    reap_pause.until = 0.0
    until(
        lambda: fetch_rows("SELECT pg_postmaster_start_time() < now() - interval '1 s' AS old", {})[0]["old"],
        "the server has run for one stale period",
    )


def stalled_job(enqueue: Enqueue, **columns: Any) -> Job:
    """Return a started job whose last heartbeat was an hour ago."""
    row = enqueue(**columns)
    (job,) = claim("backup", 1, "host:1:aa")
    finish.start(job)
    QueuedJob.objects.filter(id=row.id).update(heartbeat_at=timezone.now() - timedelta(hours=1))
    return job


def test_stalled_job_is_requeued_with_its_attempt_refunded(enqueue: Enqueue) -> None:
    job = stalled_job(enqueue)
    assert reap_stale() == 1
    queued, row = QueuedJob.objects.get(id=job.id), BackupJob.objects.get(id=job.id)
    assert (queued.status, queued.attempts, queued.stalls, queued.claim_id) == ("pending", 0, 1, None)
    assert (row.status, row.error, row.completed_at) == ("pending", None, None)
    assert "host:1:aa" in TimelineLine.objects.get(job_id=job.id, event="stalled").detail


def test_second_stall_fails_the_job_with_the_reason(enqueue: Enqueue) -> None:
    job = stalled_job(enqueue, stalls=1)
    assert reap_stale() == 1
    queued, row = QueuedJob.objects.get(id=job.id), BackupJob.objects.get(id=job.id)
    assert (queued.status, queued.stalls, row.status) == ("failed", 2, "failed")
    assert row.error == queued.last_error
    assert "Stalled 2 times" in (row.error or "")


def test_job_that_reaches_the_stall_limit_without_starting_gets_a_history_row(enqueue: Enqueue) -> None:
    row = enqueue(stalls=1, payload={"database_name": "shop"})
    claim("backup", 1, "w")
    QueuedJob.objects.filter(id=row.id).update(heartbeat_at=timezone.now() - timedelta(hours=1))
    reap_stale()
    assert BackupJob.objects.get(id=row.id).database_name == "shop"


def test_a_stalled_job_that_was_to_be_cancelled_is_cancelled(enqueue: Enqueue) -> None:
    job = stalled_job(enqueue, cancel_requested_at=timezone.now())
    reap_stale()
    assert QueuedJob.objects.get(id=job.id).status == BackupJob.objects.get(id=job.id).status == "cancelled"


def test_reaper_ignores_a_job_with_a_recent_heartbeat(enqueue: Enqueue) -> None:
    enqueue()
    claim("backup", 1, "w")
    assert reap_stale() == 0


def test_reaped_job_run_cannot_write_even_after_the_same_worker_reclaims_the_job(
    enqueue: Enqueue,
) -> None:
    zombie = stalled_job(enqueue)
    reap_stale()
    (owner,) = claim("backup", 1, "host:1:aa")
    finish.start(owner)
    assert (owner.worker, owner.attempts) == (zombie.worker, zombie.attempts)
    with pytest.raises(ClaimLost):
        finish.complete(zombie, **STORED)
    with pytest.raises(ClaimLost):
        finish.save_progress(zombie, progress={"share": 1})
    assert BackupJob.objects.get(id=owner.id).status == "running"
    finish.complete(owner, **STORED)


def test_nothing_is_reaped_for_one_stale_period_after_an_outage(enqueue: Enqueue) -> None:
    stalled_job(enqueue)
    reap_pause.after_reconnect()
    assert reap_stale() == 0
    until(lambda: reap_stale() == 1, "the quiet period ends")


def test_no_job_is_reaped_until_the_metadata_server_has_been_up_for_stale_seconds(
    enqueue: Enqueue, settings: Settings
) -> None:
    settings.STALE_SECONDS = 86400  # Longer than any test run, and so than the age of its server.
    job = stalled_job(enqueue)
    QueuedJob.objects.filter(id=job.id).update(heartbeat_at=timezone.now() - timedelta(days=2))
    assert reap_stale() == 0
    assert QueuedJob.objects.get(id=job.id).status == "active"


def test_reaper_pause_lasts_one_stale_period_after_a_reconnect(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 1000.0
    monkeypatch.setattr("jobs.queue.reap.time", SimpleNamespace(monotonic=lambda: now))
    settings.STALE_SECONDS = 100
    pause = ReapPause()
    assert not pause
    pause.after_reconnect()
    assert pause.until == 1100
    now = 1099.9
    assert pause
    now = 1100.0
    assert not pause
