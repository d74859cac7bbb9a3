"""A row that another session has locked delays only the job, schedule or process that it belongs to."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta

import psycopg
import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.db.models import Model
from django.utils import timezone
from psycopg import sql
from pytest_django.fixtures import Settings

from dashboard.wiring.handlers import KindProcessor
from dashboard.wiring.upkeep import TASKS
from jobs.metadata import connections
from jobs.metadata.sql import fetch_rows
from jobs.models import BackupJob, Database, QueuedJob, TimelineLine, WorkerProcess
from jobs.queue import finish, reap
from jobs.queue.claim import claim
from jobs.queue.job import Job
from jobs.worker import registry, upkeep
from jobs.worker.queue_process import QueueProcess
from jobs.worker.registry import ProcessIdentity, new_process_name
from jobs.worker.runner import JobRun
from schedules.models import Schedule, SkippedSlot
from schedules.tick import tick
from tests.conftest import Enqueue
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.conftest import database as database
from tests.schedules.conftest import make_schedule as make_schedule
from tests.waiting import until
from tests.workers import database_url

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture(autouse=True)
def _short_stale_period(settings: Settings) -> None:
    settings.STALE_SECONDS = 3
    reap.reap_pause.until = 0.0
    uptime = "SELECT pg_postmaster_start_time() < now() - interval '3 s' AS old"
    until(lambda: fetch_rows(uptime, {})[0]["old"], "the server has run for one stale period")


@contextmanager
def locked(model: type[Model], *keys: object) -> Iterator[None]:
    """Hold row locks in another session, like a transaction left open in psql."""
    statement = sql.SQL("SELECT FROM {} WHERE id = ANY(%s) FOR UPDATE")
    with psycopg.connect(database_url()) as session:
        found = session.execute(statement.format(sql.Identifier(model._meta.db_table)), [list(keys)])
        assert found.rowcount == len(keys)
        yield


def unblocked[Result](work: Callable[[], Result]) -> Result:
    """Run `work` in another thread, and fail if it waits for the lock to be released."""

    def run() -> Result:
        try:
            return work()
        finally:
            connection.close()

    pool = ThreadPoolExecutor(1)
    try:
        return pool.submit(run).result(20)
    finally:
        pool.shutdown(wait=False)


def running(enqueue: Enqueue, count: int, worker: str = "w") -> list[Job]:
    for _ in range(count):
        enqueue()
    return claim("backup", count, worker)


def age_heartbeats() -> None:
    QueuedJob.objects.update(heartbeat_at=timezone.now() - timedelta(hours=1))


def status(job: Job) -> str:
    return QueuedJob.objects.get(id=job.id).status


@pytest.mark.parametrize("stalls", [0, 1], ids=["requeued", "failed"])
def test_the_reaper_skips_a_locked_history_row(enqueue: Enqueue, stalls: int) -> None:
    blocked, *others = running(enqueue, 3)
    age_heartbeats()
    QueuedJob.objects.update(stalls=stalls)
    with locked(BackupJob, blocked.id):
        assert unblocked(reap.reap_stale) == 2
    assert [status(job) for job in others] == ["failed" if stalls else "pending"] * 2
    assert status(blocked) == "active"
    assert not TimelineLine.objects.filter(job_id=blocked.id, event="stalled").exists()
    assert reap.reap_stale() == 1


def test_reaper_continues_to_the_next_batch_when_a_whole_batch_of_jobs_is_locked(
    enqueue: Enqueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reap, "BATCH_SIZE", 2)
    *blocked, last = sorted(running(enqueue, 3), key=lambda job: job.claim_id)
    age_heartbeats()
    with locked(BackupJob, *(job.id for job in blocked)):
        assert unblocked(reap.reap_stale) == 1
    assert status(last) == "pending"


@pytest.mark.parametrize("model", [BackupJob, QueuedJob])
@pytest.mark.parametrize(
    "requeue",
    [reap.reap_dead_worker, lambda worker: finish.requeue_unconfirmed(worker, [])],
    ids=["dead process", "unanswered claim"],
)
def test_requeueing_the_jobs_of_a_process_skips_a_locked_row(
    enqueue: Enqueue, model: type[Model], requeue: Callable[[str], int]
) -> None:
    blocked, other = running(enqueue, 2)
    with locked(model, blocked.id):
        assert unblocked(lambda: requeue("w")) == 1
    assert (status(blocked), status(other)) == ("active", "pending")


def test_a_claim_does_not_wait_for_the_history_row_of_a_requeued_job(enqueue: Enqueue) -> None:
    (requeued,) = running(enqueue, 1)
    finish.requeue(requeued, "Shutdown.")
    other = enqueue()
    with locked(BackupJob, requeued.id):
        claimed = unblocked(lambda: claim("backup", 2, "w"))
    assert {job.id for job in claimed} == {requeued.id, other.id}


def test_a_locked_queue_row_neither_stops_other_heartbeats_nor_loses_its_job(enqueue: Enqueue) -> None:
    process = QueueProcess(
        ProcessIdentity(new_process_name("backup"), "backup", concurrency=2), KindProcessor()
    )
    blocked, other = jobs = running(enqueue, 2, process.identity.name)
    process.running = {job.claim_id: JobRun(job, KindProcessor()) for job in jobs}
    age_heartbeats()
    with locked(QueuedJob, blocked.id):
        unblocked(process.run_once)
    process._listener.close()
    heartbeats = dict(QueuedJob.objects.values_list("id", "heartbeat_at"))
    assert heartbeats[other.id] != heartbeats[blocked.id]
    assert [run.control.why for run in process.running.values()] == [None, None]
    assert reap.reap_stale() == 0

    WorkerProcess.objects.update(heartbeat_at=timezone.now() - timedelta(hours=1))
    reap.reap_stale()
    assert status(blocked) == "pending"


def test_a_job_waiting_for_its_history_row_leaves_the_shared_connection_to_others(enqueue: Enqueue) -> None:
    blocked, other = running(enqueue, 2)
    waiting = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"

    def fail(job: Job) -> None:
        JobRun(job, KindProcessor()).control.retry_on_outage(lambda: finish.fail(job, "No route."))

    try:
        with ThreadPoolExecutor(1) as pool, locked(BackupJob, blocked.id):
            pool.submit(fail, blocked)
            until(lambda: fetch_rows(waiting, {}), "the first job waits for the lock")
            unblocked(lambda: fail(other))
            assert (status(blocked), status(other)) == ("active", "failed")
    finally:
        connections.close_shared_connection()
    assert status(blocked) == "failed"


def test_the_scheduler_does_not_wait_for_the_history_row_of_an_overlapping_run(
    enqueue: Enqueue, make_schedule: MakeSchedule
) -> None:
    overlapping = make_schedule("overlapping", overlap="skip", next_run_at=ago(seconds=20))
    make_schedule("other", next_run_at=ago(seconds=10))
    enqueue(schedule_id=overlapping.id)
    (job,) = claim("backup", 1, "w")
    with locked(BackupJob, job.id):
        assert unblocked(tick) == 1
    assert str(job.id) in SkippedSlot.objects.get(schedule=overlapping).reason


def test_the_scheduler_postpones_only_the_schedule_that_is_blocked(
    make_schedule: MakeSchedule, other_user: User
) -> None:
    theirs = Database.objects.create(user=other_user, name="theirs")
    blocked = make_schedule("blocked", user=other_user, database=theirs, next_run_at=ago(seconds=20))
    other = make_schedule("other", next_run_at=ago(seconds=10))
    with locked(User, other_user.id):  # The foreign key of the new job needs this row.
        assert unblocked(tick) == 1
    assert QueuedJob.objects.get().schedule_id == other.id
    assert Schedule.objects.get(id=blocked.id).next_run_at == blocked.next_run_at
    assert tick() == 1


def test_a_locked_process_row_stops_neither_the_reaper_nor_the_queue_loop(enqueue: Enqueue) -> None:
    maintenance = upkeep.UpkeepProcess(ProcessIdentity(new_process_name("upkeep"), "upkeep"), TASKS)
    queue = ProcessIdentity(new_process_name("backup"), "backup", concurrency=0)
    for identity in (maintenance.identity, queue):
        registry.record_heartbeat(identity)
    (stale,) = running(enqueue, 1)
    age_heartbeats()
    process = QueueProcess(queue, KindProcessor())
    with locked(WorkerProcess, *WorkerProcess.objects.values_list("id", flat=True)):
        unblocked(maintenance._fast.run_once)
        unblocked(process.run_once)
    process._listener.close()
    assert status(stale) == "pending"
    assert process._failures == 0


def test_purging_dead_worker_records_skips_a_locked_row() -> None:
    long_ago = timezone.now() - timedelta(days=1)
    kept, _ = (
        WorkerProcess.objects.create(name=name, host="h", pid=1, role="backup", heartbeat_at=long_ago)
        for name in "ab"
    )
    with locked(WorkerProcess, kept.id):
        assert unblocked(registry.purge_dead) == 1


def test_a_blocked_maintenance_task_lets_the_next_one_run_and_does_not_pause_the_reaper(
    user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upkeep, "LOCK_WAIT_SECONDS", 0.1, raising=False)
    done: list[bool] = []
    blocked = upkeep.UpkeepTask("blocked", lambda: User.objects.update(first_name="Ada"), 3600.0)
    loop = upkeep.TaskLoop([blocked, upkeep.UpkeepTask("next", lambda: done.append(True), 3600.0)])
    with locked(User, user.id):
        assert unblocked(loop.run_once) <= upkeep.LOCK_RETRY_SECONDS
    assert len(done) == 1
    assert not reap.reap_pause


def test_the_lock_timeout_does_not_outlive_its_transaction() -> None:
    """Behind a pooler in transaction mode, the next client would inherit it."""
    show = "SELECT current_setting('lock_timeout') AS value"
    with connections.shared_connection():
        assert fetch_rows(show, {}) == [{"value": "500ms"}]
        assert connection.connection.execute(show).fetchone() == ("0",)
    connections.close_shared_connection()
