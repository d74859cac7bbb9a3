"""The error of a job whose database was deleted identifies that database."""

from __future__ import annotations

import uuid
from typing import Any

import pytest

from dashboard.wiring.handlers import KindProcessor
from jobs.metadata.connections import close_shared_connection
from jobs.models import QueuedJob
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from tests.conftest import Enqueue
from tests.jobs.backup.conftest import in_a_thread

pytestmark = pytest.mark.django_db(transaction=True)

MISSING = str(uuid.UUID(int=1))
TARGET = {"mode": "new", "target_name": "copy", "flags": {}}


@pytest.mark.parametrize(
    ("queue", "payload", "label"),
    [
        ("backup", {"database_id": MISSING, "flags": {}}, "database"),
        ("restore", {"database_id": MISSING, "backup_id": MISSING, **TARGET}, "database"),
        ("migration", {"source_database_id": MISSING, "target_database_id": MISSING, **TARGET}, "source"),
    ],
)
def test_job_for_a_removed_database_reports_its_id_if_the_payload_has_no_name(
    enqueue: Enqueue, queue: str, payload: dict[str, Any], label: str
) -> None:
    enqueue(queue, payload)
    (job,) = claim(queue, 1, "w")
    in_a_thread(JobRun(job, KindProcessor()).run)
    close_shared_connection()
    error = QueuedJob.objects.get().last_error or ""
    assert error.startswith(f"The {label} with ID {MISSING} was removed from pgbr.")
