"""The limit on concurrent dumps of one server."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import psycopg
import pytest
from django.db.models.functions import Now
from django.utils import timezone

from jobs.backup import concurrency_limit
from jobs.models import BackupJob, QueuedJob, TimelineLine
from pgbr.util import backoff
from pgbr.util.backoff import blocked_job_delay
from tests import sample, servers
from tests.jobs.backup.conftest import Backups, Source
from tests.servers import TestServer
from tests.waiting import PATIENCE, until

# A dump waits at a locked table, what is asked before a dump does not wait at a partitioned one.
DDL = "CREATE TABLE gate (n int) PARTITION BY RANGE (n); CREATE TABLE orders AS SELECT 1 AS n"
WAITS_AT_THE_GATE = "SELECT 1 FROM pg_stat_activity WHERE application_name = %s AND wait_event_type = 'Lock'"
COUNTING = "SELECT 1 FROM pg_stat_activity WHERE application_name = %s AND query LIKE '%%objsubid = 2%%'"
HOLDERS = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND classid::bigint = %s"


@pytest.fixture(scope="module")
def one() -> Iterator[Source]:
    """The slots belong to the whole server, so on a shared one the tests of other files would take them."""
    server = servers.private(17)
    yield Source(server, "one", sample.make(server, "one", DDL))
    servers.discard(server)


@pytest.fixture(scope="module")
def another(one: Source) -> Source:
    return Source(one.server, "another", sample.make(one.server, "another", DDL))


@pytest.fixture
def admin(one: Source) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(one.server.superuser_url(), autocommit=True) as session:
        yield session


@contextmanager
def dumping(backups: Backups, source: Source, job_id: uuid.UUID) -> Iterator[None]:
    """While inside, the job's pg_dump is under way; on leaving it is let go on and ends."""
    with psycopg.connect(source.server.superuser_url(source.name)) as holder:
        holder.execute("LOCK TABLE gate IN ACCESS EXCLUSIVE MODE")
        thread = backups.start()
        until(lambda: _waits(source.server, job_id), "pg_dump waits at the gate")
        yield
        holder.commit()
    thread.join(PATIENCE)


def _waits(server: TestServer, job_id: uuid.UUID) -> bool:
    with psycopg.connect(server.superuser_url()) as session:
        return session.execute(WAITS_AT_THE_GATE, [f"pgbr/{job_id}"]).fetchone() is not None


def due_now(job_id: uuid.UUID) -> None:
    QueuedJob.objects.filter(id=job_id).update(run_at=Now())


def assert_waits(job_id: uuid.UUID, reason: str) -> None:
    """Handed back with the reason, the attempt refunded, and not due at once."""
    queued = QueuedJob.objects.get(id=job_id)
    assert (queued.status, queued.attempts, queued.locked_by) == ("pending", 0, None), queued.last_error
    assert reason in (queued.last_error or "")
    handed_back = TimelineLine.objects.filter(job_id=job_id, event="handed_back").latest("id").at
    assert timedelta(seconds=2) < queued.run_at - handed_back < timedelta(seconds=60)
    assert BackupJob.objects.get(id=job_id).status == "pending"


def test_two_dumps_on_one_server_take_turns_and_another_server_is_not_delayed(
    backups: Backups, one: Source, another: Source, make_source: Callable[..., Source]
) -> None:
    elsewhere = make_source(18, DDL)
    first, second, third = (
        backups.order(backups.register(source.url, max_parallel=1)) for source in (one, another, elsewhere)
    )
    QueuedJob.objects.exclude(id=first).update(run_at=Now() + timedelta(hours=1))
    with dumping(backups, one, first):
        due_now(second)
        due_now(third)
        backups.start().join(PATIENCE)
        assert BackupJob.objects.get(id=third).status == "completed"
        waiting = QueuedJob.objects.get(id=second)
        assert waiting.is_blocked
        assert f":{one.server.port} to end, and the concurrency limit is 1" in str(waiting.last_error)
        assert list(TimelineLine.objects.filter(job_id=second).values_list("event")) == [("enqueued",)]
        assert BackupJob.objects.get(id=first).status == "running"
    backups.assert_whole(BackupJob.objects.get(id=first))
    backups.assert_whole(backups.finish(second))


def test_dump_queued_by_an_older_version_counts_against_the_concurrency_limit(
    backups: Backups, one: Source, another: Source
) -> None:
    first = backups.order(backups.register(one.url, max_parallel=1))
    QueuedJob.objects.filter(id=first).update(needs=None, waits_for="")  # as the previous version enqueues it
    with dumping(backups, one, first):
        second = backups.order(backups.register(another.url, max_parallel=1))
        backups.start().join(PATIENCE)
        assert_waits(
            second, f"1 dump is running on 127.0.0.1:{one.server.port}, and the concurrency limit is 1"
        )
    due_now(second)
    backups.assert_whole(backups.finish(second))


def test_backup_waits_briefly_for_a_concurrency_slot_that_is_being_released(
    backups: Backups, one: Source, admin: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backoff, "HANDOVER_SECONDS", PATIENCE)
    admin.execute("SELECT pg_advisory_lock(%s, 1)", [concurrency_limit.LOCK_CLASS_ID])
    job_id = backups.order(backups.register(one.url, max_parallel=1))
    thread = backups.start()
    until(lambda: admin.execute(COUNTING, [f"pgbr/{job_id}"]).fetchone(), "the job finds the slot taken")
    admin.execute("SELECT pg_advisory_unlock_all()")
    thread.join(PATIENCE)
    backups.assert_whole(BackupJob.objects.get(id=job_id))


def test_dumps_without_a_limit_neither_wait_nor_count(backups: Backups, one: Source, another: Source) -> None:
    first = backups.order(backups.register(one.url))
    with dumping(backups, one, first):
        assert backups.take(another.url, {}, max_parallel=1).status == "completed"
        assert backups.take(another.url, {}).status == "completed"


def test_concurrency_limit_counts_dumps_that_started_under_a_higher_limit(
    backups: Backups, one: Source, admin: psycopg.Connection[Any]
) -> None:
    admin.execute(
        "SELECT pg_advisory_lock(%s, 2)", [concurrency_limit.LOCK_CLASS_ID]
    )  # the first of two has ended since
    job_id = backups.order(backups.register(one.url, max_parallel=1))
    backups.start().join(PATIENCE)
    assert_waits(job_id, "1 dump is running")
    assert admin.execute(HOLDERS, [concurrency_limit.LOCK_CLASS_ID]).fetchall() == [(admin.info.backend_pid,)]
    backups.assert_whole(backups.take(one.url, {}, max_parallel=2))


def test_dump_completes_if_its_concurrency_lock_session_is_terminated(
    backups: Backups, one: Source, admin: psycopg.Connection[Any]
) -> None:
    job_id = backups.order(backups.register(one.url, max_parallel=1))
    with dumping(backups, one, job_id):
        ((pid,),) = admin.execute(HOLDERS, [concurrency_limit.LOCK_CLASS_ID]).fetchall()
        admin.execute("SELECT pg_terminate_backend(%s)", [pid])
        until(
            lambda: not admin.execute(HOLDERS, [concurrency_limit.LOCK_CLASS_ID]).fetchall(),
            "the lock is gone",
        )
    backups.assert_whole(BackupJob.objects.get(id=job_id))


def test_retried_backup_frees_the_concurrency_slot_of_its_earlier_attempt(
    backups: Backups, one: Source
) -> None:
    job_id = backups.order(backups.register(one.url, max_parallel=1))
    zombie = psycopg.connect(one.server.url("postgres"), application_name=f"pgbr/{job_id}")
    zombie.execute("SELECT pg_advisory_lock(%s, 1)", [concurrency_limit.LOCK_CLASS_ID])

    def ended() -> bool:
        due_now(job_id)
        backups.start().join(PATIENCE)
        return QueuedJob.objects.get(id=job_id).status == "completed"

    until(ended, "the job has its slot")
    with pytest.raises(psycopg.OperationalError):
        zombie.execute("SELECT 1")
    zombie.close()


def test_concurrency_limit_is_per_database_if_the_lock_database_is_inaccessible(
    backups: Backups, one: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(concurrency_limit, "LOCK_DATABASE", "no such place")
    row = backups.take(one.url, {}, max_parallel=1)
    backups.assert_whole(row)
    (warning,) = [words for words in row.warnings if "no such place" in words]
    assert f'counted only dumps of "{one.name}"' in warning
    with psycopg.connect(one.url) as holder:
        holder.execute("SELECT pg_advisory_lock(%s, 1)", [concurrency_limit.LOCK_CLASS_ID])
        job_id = backups.order(backups.register(one.url, max_parallel=1))
        backups.start().join(PATIENCE)
        assert_waits(job_id, "1 dump is running")


@pytest.mark.parametrize(("waited", "pause"), [(-3.0, 5.0), (0.0, 5.0), (300.0, 30.0), (1e9, 60.0)])
def test_blocked_jobs_retry_delay_grows_with_its_waiting_time(waited: float, pause: float) -> None:
    assert blocked_job_delay(timezone.now() - timedelta(seconds=waited)) == pytest.approx(pause, abs=0.5)
