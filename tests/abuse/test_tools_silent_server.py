"""A target server that hangs or returns nonsense affects only its own job."""

from __future__ import annotations

import threading

import pytest
from django.db import connection

from dashboard.wiring.handlers import KindProcessor
from jobs.metadata.connections import shared_connection
from jobs.models import RestoreJob
from jobs.queue.claim import claim
from jobs.runtime.control import Stop
from jobs.worker.runner import JobRun
from tests.abuse.fakepostgres import FakePostgres
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Restores
from tests.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

# Part of the first query of the pre-flight checks.
EXAMINATION = "max_locks_per_transaction"
PATIENCE = 20  # seconds; pgbr itself waits 15 minutes for such a server


def write() -> None:
    with shared_connection(), connection.cursor() as cursor:
        cursor.execute("SELECT 1")


def test_hung_restore_target_does_not_block_the_workers_shared_metadata_connection(
    restores: Restores, shop: Source
) -> None:
    backup = restores.backups.take(shop.url, {}, name="shop")
    with FakePostgres({}, hangs_at=EXAMINATION) as server:
        url = f"postgresql://u:p@127.0.0.1:{server.port}/x?sslmode=disable"
        job_id = restores.order(restores.backups.register(url), backup, "existing", "x")
        (claimed,) = claim("restore", 1, "w")
        run = JobRun(claimed, KindProcessor())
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


def test_restore_fails_with_a_clear_error_if_the_target_returns_nonsense(
    restores: Restores, shop: Source
) -> None:
    backup = restores.backups.take(shop.url, {}, name="shop")
    with FakePostgres({}, else_says={"a": (25, b"x" * 1_000_000), "b": (25, b"")}) as server:
        url = f"postgresql://u:p@127.0.0.1:{server.port}/x?sslmode=disable"
        row = restores.take(restores.backups.register(url), backup, "existing", "x")
    assert row.status == "failed"
    assert "did not respond like a PostgreSQL server" in (row.error or "")
    assert len(row.error or "") < 2000
