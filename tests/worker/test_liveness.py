"""The file by which a container's health check knows a worker that is well."""

from __future__ import annotations

import os
import signal
import socket
import time
from pathlib import Path

import pytest

from tests.conftest import StartWorker
from tests.environment import STATE
from tests.waiting import until
from tests.workers import RunningWorker

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

LOOK = 5.0  # seconds: as often at least the supervisor looks


def alive_file(worker: RunningWorker) -> Path:
    return STATE / "run" / f"worker-{socket.gethostname()}-{worker.pid}.alive"


@pytest.mark.parametrize("role", ["backup", "upkeep"])
def test_its_time_stands_still_while_a_process_hangs(start_worker: StartWorker, role: str) -> None:
    worker = start_worker("--queue", "backup", STALE_SECONDS=3)
    path = alive_file(worker)
    until(path.exists, "the worker is well")
    hung = worker.child(role)
    os.kill(hung, signal.SIGSTOP)
    until(lambda: time.time() - path.stat().st_mtime > 2 * LOOK, "nobody touches the file any more")
    os.kill(hung, signal.SIGCONT)
    until(lambda: time.time() - path.stat().st_mtime < LOOK, "the worker is well again")
    assert worker.terminate() == 0
    assert not path.exists()


def test_what_a_killed_worker_left_is_removed_in_the_end(start_worker: StartWorker) -> None:
    killed = start_worker("--queue", "backup")
    path = alive_file(killed)
    until(path.exists, "the worker is well")
    killed.kill_all()
    assert path.exists()
    os.utime(path, (0, 0))
    start_worker("--queue", "backup")
    until(lambda: not path.exists(), "the next one has cleared it away")


def test_a_folder_that_cannot_be_written_ends_no_worker(start_worker: StartWorker, tmp_path: Path) -> None:
    (tmp_path / "run").write_text("in the way")
    worker = start_worker("--queue", "backup", PGBR_HOME=tmp_path)
    until(lambda: "so health checks will fail" in worker.text(), "it says so")
    assert worker.terminate() == 0
    assert worker.text().count("so health checks will fail") == 1
