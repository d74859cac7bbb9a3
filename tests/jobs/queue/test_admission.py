"""Jobs whose server is busy stay queued, without delaying others, and start when it is free."""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.utils import timezone

from jobs.access.secrets import encrypt
from jobs.databases.admission_rules import update_queued_dumps
from jobs.history.listing import find_job
from jobs.metadata.sql import execute, fetch_rows
from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import Database, QueuedJob
from jobs.queue import admission, finish
from jobs.queue.cancel import cancel
from jobs.queue.claim import claim
from jobs.queue.job import Job
from jobs.queue.notify import WAKE, Listener
from jobs.queue.reap import reap_dead_worker
from jobs.services import enqueue_backup, enqueue_many, plan_backup
from schedules.models import Schedule
from schedules.tick import tick
from tests.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

# Nothing connects to these servers.
SERVER, OTHER_SERVER = "postgresql://app@127.0.0.1:1", "postgresql://app@127.0.0.1:2"


def register(user: User, limit: int | None, server: str = SERVER) -> Database:
    name = f"shop{Database.objects.count()}"
    url = encrypt(f"{server}/{name}")
    return Database.objects.create(user=user, name=name, sealed_url=url, max_parallel=limit)


def order(user: User, limit: int | None, server: str = SERVER) -> UUID:
    return enqueue_backup(register(user, limit, server), {}, by=user)


def claimed(slots: int = 5, queue: str = "backup") -> list[UUID]:
    return [job.id for job in claim(queue, slots, "w")]


def test_jobs_over_a_servers_concurrency_limit_wait_in_order_and_show_the_reason(user: User) -> None:
    jobs = [order(user, 2) for _ in range(4)]
    first, second = claim("backup", 5, "w")
    assert [first.id, second.id, *claimed()] == jobs[:2]
    assert "127.0.0.1:1 to end, and the concurrency limit is 2" in (find_job(user, jobs[3]).error or "")
    finish.fail(second, "It failed.")
    assert claimed() == [jobs[2]]
    assert QueuedJob.objects.get(id=jobs[2]).last_error is None


def test_jobs_waiting_on_a_concurrency_limit_do_not_delay_unrelated_later_jobs(
    user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "BATCH_SIZE", 1)
    first, *_ = (order(user, 1) for _ in range(8))
    stranger = User.objects.create(username="stranger", is_superuser=True)
    others = [order(user, 1, OTHER_SERVER), order(user, 2), order(stranger, 1), order(user, None)]
    assert claimed(1) == [first]
    assert {job for _ in others for job in claimed(1)} == set(others)


@pytest.mark.parametrize(
    "end",
    [
        finish.complete,
        lambda job: finish.fail(job, "It failed."),
        lambda job: finish.mark_cancelled(job, "Cancelled."),
        lambda job: finish.requeue(job, "Later.", delay=60),
        lambda job: reap_dead_worker(job.worker),
    ],
)
def test_every_end_of_a_migration_wakes_a_waiting_backup(user: User, end: Callable[[Job], Any]) -> None:
    enqueue_migration(MigrationOrder(register(user, 1), f"{OTHER_SERVER}/new", "new", "new"), by=user)
    (migration,) = claim("migration", 5, "w")
    cancelled, backup = order(user, 1), order(user, 1)
    assert claimed() == []
    cancel(cancelled, "Cancelled.")
    listener = Listener(WAKE)
    until(lambda: listener.poll()[1], "it listens")
    end(migration)
    until(lambda: listener.poll()[0], "the workers are woken")
    listener.close()
    assert claimed() == [backup]
    assert claimed(queue="migration") == []


def test_concurrent_claims_do_not_exceed_a_servers_concurrency_limit(user: User) -> None:
    database = register(user, 2)
    enqueue_many([plan_backup(database, {}) for _ in range(20)])
    together = threading.Barrier(6)

    def take() -> None:
        connection.ensure_connection()
        together.wait()
        claimed(1)
        connection.close()

    threads = [threading.Thread(target=take) for _ in range(together.parties)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    claimed()
    assert QueuedJob.objects.filter(status="active").count() == 2


def test_scheduled_backups_respect_the_servers_concurrency_limit(user: User) -> None:
    due = timezone.now() - timedelta(seconds=1)
    for name in "abc":
        Schedule.objects.create(
            user=user, name=name, database=register(user, 1), cron_expression="0 3 * * *", next_run_at=due
        )
    tick()
    assert (len(claimed()), QueuedJob.objects.count()) == (1, 3)


@pytest.mark.parametrize("limit", [2, None])
def test_changed_concurrency_limit_applies_to_already_queued_jobs(user: User, limit: int | None) -> None:
    database = register(user, 1)
    first, second = (enqueue_backup(database, {}, by=user) for _ in range(2))
    assert claimed() == [first]
    database.max_parallel = limit
    update_queued_dumps(database)
    assert claimed() == [second]


def test_claim_reads_few_rows_with_3000_jobs_waiting_on_a_concurrency_limit(user: User) -> None:
    database = register(user, 1)
    planned = plan_backup(database, {})
    columns = {"user": user, "queue": "backup", "needs": planned.needs, "waits_for": planned.waits_for}
    QueuedJob.objects.bulk_create(QueuedJob(**columns) for _ in range(3000))
    finish.fail(claim("backup", 5, "w")[0], "It failed.")
    execute("VACUUM ANALYZE job_queue", {})
    rows_read = (
        "SELECT seq_tup_read + idx_tup_fetch AS n FROM pg_stat_xact_user_tables WHERE relname = 'job_queue'"
    )
    with transaction.atomic():
        before = fetch_rows(rows_read, {})[0]["n"]
        assert len(claimed()) == 1
        assert fetch_rows(rows_read, {})[0]["n"] - before < 50


@pytest.mark.parametrize(
    "interrupt", [lambda job: finish.requeue(job, "Shut down."), lambda job: reap_dead_worker(job.worker)]
)
def test_requeued_migration_runs_before_a_later_one_into_the_same_target(
    user: User, interrupt: Callable[[Job], Any]
) -> None:
    """Otherwise it would overwrite what a later job wrote."""
    migration = MigrationOrder(register(user, None), f"{OTHER_SERVER}/shop", "replace", "shop")
    first, _ = (enqueue_migration(migration, by=user) for _ in range(2))
    (job,) = claim("migration", 5, "w")
    interrupt(job)
    assert [job.id, *claimed(queue="migration")] == [first, first]
