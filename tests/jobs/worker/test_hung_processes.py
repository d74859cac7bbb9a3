"""A queue process that hangs while connecting is replaced, and its queue is reported as down meanwhile."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.wiring.handlers import KindProcessor
from jobs.metadata.sql import execute
from jobs.models import QueuedJob, WorkerProcess
from jobs.worker.liveness import Liveness
from jobs.worker.queue_process import QueueProcess
from jobs.worker.registry import ProcessIdentity, new_process_name
from tests.conftest import Enqueue, StartWorker
from tests.hanging import READY_SECONDS
from tests.waiting import until
from tests.workers import SHORTEST, RunningWorker

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("runs")]

DISCONNECT = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid() AND usename = current_user
"""
Start = Callable[..., RunningWorker]


@pytest.fixture
def hang_file(tmp_path: Path) -> Path:
    return tmp_path / "hang"


@pytest.fixture
def start(hang_file: Path, start_worker: StartWorker) -> Start:
    hanging = SHORTEST | {"DJANGO_SETTINGS_MODULE": "tests.settings_hanging", "HANG_FILE": hang_file}
    return lambda *arguments, **environment: start_worker(*arguments, **hanging | environment)


def wait_until_hanging(worker: RunningWorker, pid: int) -> None:
    until(lambda: f"HANGING {pid}" in worker.text(), "the process hangs")


def wait_until_completed(job: QueuedJob) -> None:
    until(QueuedJob.objects.filter(id=job.id, status="completed").exists, "the job completes")


def test_queue_process_that_hangs_while_connecting_at_startup_is_killed_and_replaced(
    start: Start, hang_file: Path, enqueue: Enqueue
) -> None:
    hang_file.touch()
    worker = start("--queue", "backup")
    wait_until_hanging(worker, worker.child("backup"))
    hang_file.unlink()
    wait_until_completed(enqueue())
    assert "killed the backup process because it does not start" in worker.text()


def test_queue_process_that_hangs_on_reconnect_is_replaced_after_its_jobs_finish(
    start: Start, hang_file: Path, enqueue: Enqueue
) -> None:
    worker = start("--queue", "backup")
    job = enqueue(payload={"seconds": READY_SECONDS + 8})
    until(lambda: "worker ready" in worker.text(), "the worker is ready")
    until(QueuedJob.objects.filter(status="active").exists, "the job runs")
    hang_file.touch()
    execute(DISCONNECT, {})
    wait_until_hanging(worker, worker.child("backup"))
    hang_file.unlink()
    QueuedJob.objects.filter(id=job.id).update(
        heartbeat_at="2100-01-01T00:00Z"
    )  # No reaper runs in an outage.

    wait_until_completed(job)
    wait_until_completed(enqueue())
    assert QueuedJob.objects.get(id=job.id).stalls == 0
    assert "killed the backup process because it does not respond" in worker.text()


def test_status_is_503_while_a_queue_has_no_ready_process(start: Start, hang_file: Path, user: User) -> None:
    client = Client()
    client.force_login(user)
    worker = start(STALE_SECONDS=90)
    until(lambda: client.get("/api/status").status_code == 200, "all queues are served")
    hang_file.touch()
    os.kill(worker.child("restore"), signal.SIGKILL)

    until(lambda: client.get("/api/status").status_code == 503, "status is down", seconds=30)
    (problem,) = client.get("/api/status").json()["problems"]
    assert "restore" in problem
    hang_file.unlink()
    until(lambda: client.get("/api/status").status_code == 200, "a replacement is ready")


def test_queue_process_does_not_register_as_a_worker_until_it_can_claim_jobs() -> None:
    process = QueueProcess(
        ProcessIdentity(new_process_name("backup"), "backup", concurrency=1), KindProcessor()
    )
    execute("ALTER TABLE job_timeline RENAME TO unavailable", {})
    try:
        process.run_once()
    finally:
        execute("ALTER TABLE unavailable RENAME TO job_timeline", {})
    assert not WorkerProcess.objects.exists()
    process.run_once()
    process._listener.close()
    assert WorkerProcess.objects.exists()


def test_restarted_process_counts_as_alive_only_after_its_first_loop_iteration() -> None:
    liveness = Liveness()
    last = liveness.last_beat
    liveness.reset()
    liveness.beat()
    assert liveness.last_beat == last
    liveness.beat()
    assert liveness.last_beat > last
