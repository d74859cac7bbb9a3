"""A server that takes its time, or lies, does no harm to the jobs of anybody else, and ends its own."""

from __future__ import annotations

import threading

import pytest
from django.db import connection

from jobs.db.connections import shared_connection
from jobs.models import RestoreJob
from jobs.processors.control import Stop
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from tests.abuse.fakepostgres import FakePostgres
from tests.backup.conftest import Source
from tests.restore.conftest import Restores
from tests.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

# What the check of a target asks first.
EXAMINATION = "max_locks_per_transaction"
PATIENCE = 20  # seconds; such a server is put up with for a quarter of an hour


def write() -> None:
    with shared_connection(), connection.cursor() as cursor:
        cursor.execute("SELECT 1")


def test_a_silent_target_holds_no_connection_that_other_jobs_write_through(
    restores: Restores, shop: Source
) -> None:
    backup = restores.backups.take(shop.url, {}, name="shop")
    with FakePostgres({}, hangs_at=EXAMINATION) as server:
        url = f"postgresql://u:p@127.0.0.1:{server.port}/x?sslmode=disable"
        job_id = restores.order(restores.backups.register(url), backup, "existing", "x")
        (claimed,) = claim("restore", 1, "w")
        run = JobRun(claimed)
        working = threading.Thread(target=run.run)
        working.start()
        until(lambda: server.hung.is_set() or not working.is_alive(), "it is silent")
        other = threading.Thread(target=write, daemon=True)
        other.start()
        other.join(PATIENCE)
        waits = other.is_alive()
        run.control.stop(Stop.CANCEL)
        working.join()
        other.join()
    assert server.hung.is_set(), RestoreJob.objects.get(id=job_id).error
    assert not waits


def test_a_target_that_lies_is_no_defect_of_pgbr(restores: Restores, shop: Source) -> None:
    backup = restores.backups.take(shop.url, {}, name="shop")
    with FakePostgres({}, else_says={"a": (25, b"x" * 1_000_000), "b": (25, b"")}) as server:
        url = f"postgresql://u:p@127.0.0.1:{server.port}/x?sslmode=disable"
        row = restores.take(restores.backups.register(url), backup, "existing", "x")
    assert row.status == "failed"
    assert "did not respond like a PostgreSQL server" in (row.error or "")
    assert len(row.error or "") < 2000
