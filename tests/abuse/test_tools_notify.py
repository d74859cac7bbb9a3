"""Any role that can connect to the metadata database can send NOTIFY, even without table privileges."""

from __future__ import annotations

from collections.abc import Callable

import psycopg
import pytest

from dashboard.wiring.handlers import KindProcessor
from jobs.models import QueuedJob
from jobs.queue import cancel
from jobs.queue.claim import claim
from jobs.queue.notify import CANCEL, WAKE
from jobs.runtime.control import Stop
from jobs.worker.queue_process import QueueProcess
from jobs.worker.registry import ProcessIdentity, new_process_name
from jobs.worker.runner import JobRun
from tests.conftest import Enqueue
from tests.waiting import until
from tests.workers import database_url

ROUNDS = 3


@pytest.fixture
def process() -> QueueProcess:
    return QueueProcess(ProcessIdentity(new_process_name("backup"), "backup", concurrency=1), KindProcessor())


def send_notifies(*notes: tuple[str, str]) -> None:
    with psycopg.connect(database_url(), autocommit=True) as session:
        for note in notes:
            session.execute("SELECT pg_notify(%s, %s)", note)


def listening(process: QueueProcess) -> None:
    until(lambda: process._listener.poll()[1], "it listens")
    process.run_once()


def claim_as_running(process: QueueProcess, job: QueuedJob) -> JobRun:
    """Claim the job and register it as running in `process`."""
    (claimed,) = claim("backup", 1, process.identity.name)
    assert claimed.id == job.id
    process.running[claimed.claim_id] = JobRun(claimed, KindProcessor())
    return process.running[claimed.claim_id]


@pytest.mark.django_db(transaction=True)
def test_forged_pg_notify_does_not_cancel_a_job_but_a_real_cancellation_does(
    process: QueueProcess, enqueue: Enqueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = claim_as_running(process, enqueue())
    listening(process)
    heard: list[tuple[str, str]] = []
    poll: Callable[[], tuple[list[tuple[str, str]], bool]] = process._listener.poll

    def noted() -> tuple[list[tuple[str, str]], bool]:
        notes, missed = poll()
        heard.extend(notes)
        return notes, missed

    monkeypatch.setattr(process._listener, "poll", noted)
    forged = [(CANCEL, str(run.job.id)), (CANCEL, "x" * 7000), (CANCEL, "\x1b]0;x\x07"), (WAKE, "' OR 1=1")]
    send_notifies(*forged)
    until(lambda: process.run_once() >= 0 and forged[-1] in heard, "it has heard them")
    for _ in range(ROUNDS):
        process.run_once()
    assert run.control.why is None
    assert QueuedJob.objects.get(id=run.job.id).status == "active"
    assert cancel.cancel(run.job.id, "Cancelled by ada.") == "requested"
    until(lambda: process.run_once() >= 0 and run.control.why is Stop.CANCEL, "it is told to stop")
    process._listener.close()
