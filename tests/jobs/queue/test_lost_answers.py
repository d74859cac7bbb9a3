"""Queue statements whose responses were lost, and final statuses that race with a cancellation."""

from __future__ import annotations

from dataclasses import replace

import pytest
from django.db import connection
from pytest_django.fixtures import Settings

from jobs.models import BackupJob, QueuedJob, TimelineLine
from jobs.queue import cancel, finish, reap
from jobs.queue.claim import claim
from jobs.queue.job import AlreadyEnded, ClaimLost
from tests.conftest import Enqueue
from tests.processors_for_tests import STORED

pytestmark = pytest.mark.django_db(transaction=True)


def test_jobs_whose_claim_response_was_lost_are_requeued_without_counting_a_stall(enqueue: Enqueue) -> None:
    enqueue(), enqueue()
    (known,) = claim("backup", 1, "w")
    (unknown,) = claim("backup", 1, "w")
    enqueue()
    (of_another,) = claim("backup", 1, "w2")
    assert finish.requeue_unconfirmed("w", [known.claim_id]) == 1
    row = QueuedJob.objects.get(id=unknown.id)
    assert (row.status, row.attempts, row.stalls) == ("pending", 0, 0)
    active = QueuedJob.objects.filter(status="active").values_list("id", flat=True)
    assert set(active) == {known.id, of_another.id}


def test_requeueing_a_job_with_a_pending_cancel_request_cancels_it(enqueue: Enqueue) -> None:
    row = enqueue()
    (job,) = claim("backup", 1, "w")
    finish.start(job)
    assert cancel.cancel(row.id, "Cancelled by ada.") == "requested"
    finish.requeue(job, "The worker was shut down. The job will start again.")
    assert QueuedJob.objects.get(id=row.id).status == "cancelled"
    assert BackupJob.objects.get(id=row.id).status == "cancelled"
    with pytest.raises(AlreadyEnded):
        finish.requeue(job, "again, since the answer was lost")


def test_a_cancelled_job_that_fails_is_not_tried_again(enqueue: Enqueue) -> None:
    row = enqueue(max_attempts=3)
    (job,) = claim("backup", 1, "w")
    finish.start(job)
    cancel.cancel(row.id, "Cancelled by ada.")
    finish.fail(job, "no route")
    assert QueuedJob.objects.get(id=row.id).status == "failed"


def test_worker_gets_claim_lost_when_it_completes_a_job_that_the_reaper_failed(
    enqueue: Enqueue, settings: Settings
) -> None:
    """The reaper ends the job under the stalled worker's claim, and that worker may still resume."""
    settings.STALL_LIMIT = 1
    enqueue()
    (job,) = claim("backup", 1, "w")
    finish.start(job)
    assert reap.reap_dead_worker("w") == 1
    for write in (finish.start, lambda job: finish.complete(job, **STORED)):
        with pytest.raises(ClaimLost):
            write(job)
    assert TimelineLine.objects.filter(job_id=job.id, event="completed").count() == 0


@pytest.mark.parametrize("payload", ['{"n": 1' + "0" * 5000 + "}", "[" * 11_000 + "]" * 11_000])
def test_unparsable_job_payload_does_not_break_claiming_reaping_or_cancelling(
    enqueue: Enqueue, payload: str
) -> None:
    poison, sound = enqueue(), enqueue()
    with connection.cursor() as cursor:
        cursor.execute("UPDATE job_queue SET payload = %s::jsonb WHERE id = %s", [payload, poison.id])
    jobs = {job.id: job for job in claim("backup", 2, "w")}
    assert not isinstance(jobs[poison.id].payload, dict)  # How deep Python parses depends on its stack.
    assert reap.reap_dead_worker("w") == 2
    assert cancel.cancel(poison.id, "Cancelled by ada.") == "cancelled"
    again = claim("backup", 2, "w")
    assert [job.id for job in again] == [sound.id]
    finish.fail(replace(again[0]), "no")


def test_nul_bytes_and_surrogates_in_a_jobs_error_log_and_warnings_are_replaced(enqueue: Enqueue) -> None:
    enqueue()
    (job,) = claim("backup", 1, "w")
    finish.start(job)
    finish.fail(job, "bad\0name \ud800", log="line\0", warnings=["\udcff"])
    row = BackupJob.objects.get(id=job.id)
    assert (row.error, row.log, row.warnings) == ("bad\ufffdname ?", "line\ufffd", ["?"])
