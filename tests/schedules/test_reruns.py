"""When a schedule enqueues or cancels a re-run, and what it tells its owner."""

from __future__ import annotations

import shlex
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.db.models.functions import Now
from django.test import Client
from pytest_django.fixtures import Settings

from dashboard.resources.schedules import SCHEDULES
from jobs.errors import InvalidValue
from jobs.models import BackupJob, Database, Notification, QueuedJob
from jobs.queue import cancel, finish, reap
from jobs.queue.claim import claim
from jobs.queue.job import AlreadyEnded, ClaimLost, Job
from schedules import pings, services
from schedules.health import health_by_schedule, schedules_with_problems
from schedules.models import Schedule
from schedules.tick import tick
from tests.conftest import Enqueue
from tests.jobs.notifications.conftest import MakeTarget, collect_notifications, make_target, sink
from tests.processors_for_tests import STORED
from tests.schedules.conftest import PUBLIC_KEY, RARELY, MakeSchedule, ago, clock, fresh

__all__ = ["make_target", "sink"]

pytestmark = pytest.mark.django_db
MAX_RERUNS = 10

LOST = "The server closed the connection."


@pytest.fixture
def nightly(make_schedule: MakeSchedule) -> Schedule:
    """Return a schedule with two re-runs whose first job is queued."""
    schedule = make_schedule(next_run_at=ago(seconds=1), rerun_failed=2, overlap="skip")
    assert tick() == 1
    return fresh(schedule)


def queued() -> list[QueuedJob]:
    return list(QueuedJob.objects.filter(status="pending"))


def start(worker: str = "w") -> Job:
    """Make the queued job due, and start it."""
    QueuedJob.objects.filter(status="pending").update(run_at=Now() - timedelta(minutes=1))
    (job,) = claim("backup", 5, worker)
    finish.start(job)
    return job


def fail(error: str = LOST) -> BackupJob:
    job = start()
    finish.fail(job, error, transient=True)
    return BackupJob.objects.get(id=job.id)


def test_failed_scheduled_backup_is_rerun_with_backoff_up_to_the_limit(nightly: Schedule) -> None:
    for seconds in (30, 120):
        failed = fail()
        (rerun,) = queued()
        assert failed.completed_at is not None
        assert (rerun.run_at - failed.completed_at).total_seconds() == pytest.approx(seconds, abs=10)
        assert (rerun.schedule_id, rerun.max_attempts) == (nightly.id, 1)
        assert claim("backup", 5, "w") == []
    assert "this was the last re-run" in str(fail().error)
    assert queued() == []
    assert list(BackupJob.objects.values_list("status", flat=True)) == ["failed"] * 3


@pytest.mark.parametrize("column", ["next_run_at", "last_slot"])
def test_failed_backup_is_not_rerun_if_the_next_scheduled_run_comes_first(
    nightly: Schedule, column: str
) -> None:
    Schedule.objects.update(**{column: clock() + timedelta(seconds=5)})
    assert "after the schedule's next run" in str(fail().error)
    assert queued() == []


def test_next_run_replaces_a_rerun_that_is_still_queued(nightly: Schedule) -> None:
    fail()
    (rerun,) = queued()
    Schedule.objects.update(next_run_at=ago(milliseconds=1))
    assert tick() == 1
    assert BackupJob.objects.get(id=rerun.id).status == "cancelled"
    assert [job.slot for job in queued()] == [fresh(nightly).last_slot]


@pytest.mark.parametrize("change", ["disable", "edit", "unset", "delete"])
def test_disabling_or_deleting_a_schedule_cancels_its_rerun_but_no_other_job(
    nightly: Schedule, user: User, change: str
) -> None:
    fail()
    (rerun,) = queued()
    manual = services.run_now(nightly, by=user)
    if change == "disable":
        services.set_enabled(nightly, False, by=user)
    elif change == "delete":
        services.delete(nightly, by=user)
    else:
        option = "--disable" if change == "edit" else "--unset=rerun-failed"
        call_command("edit_schedule", "nightly", option, user=user.username)
    assert BackupJob.objects.get(id=rerun.id).status == "cancelled"
    assert [job.id for job in queued()] == [manual]
    fail()
    assert queued() == []


def test_queued_rerun_gets_new_encryption_and_keeps_its_number(nightly: Schedule, user: User) -> None:
    fail()
    services.update(nightly, replace(services.plan_of(nightly), seal_to=PUBLIC_KEY), by=user)
    assert [job.payload["seal_to"] for job in queued()] == [[PUBLIC_KEY]]
    assert "re-run 2 of 2" in str(fail().error)


def test_cancelled_job_is_not_rerun(nightly: Schedule) -> None:
    job = start()
    cancel.cancel(job.id, "Cancelled by ada.")
    finish.fail(job, LOST, transient=True)
    assert queued() == []


@pytest.mark.parametrize("queue", ["restore", "migration"])
def test_restores_and_migrations_are_not_rerun(
    make_schedule: MakeSchedule, enqueue: Enqueue, queue: str
) -> None:
    enqueue(queue, schedule_id=make_schedule(rerun_failed=2).id, run_at=ago(hours=1))
    (job,) = claim(queue, 1, "w")
    finish.fail(job, LOST, transient=True)
    assert list(QueuedJob.objects.values_list("status", flat=True)) == ["failed"]


def test_backup_failure_and_its_rerun_are_written_in_one_transaction(
    nightly: Schedule, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = start()
    monkeypatch.setattr(finish, "write_result", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        finish.fail(job, LOST, transient=True)
    assert list(QueuedJob.objects.values_list("status", flat=True)) == ["active"]


@pytest.mark.django_db(transaction=True)
def test_reaped_worker_and_repeated_writes_enqueue_one_rerun(nightly: Schedule) -> None:
    reaped = start("silent")
    assert reap.reap_dead_worker("silent") == 1
    current = start()

    def write(job: Job) -> str:
        try:
            finish.fail(job, LOST, transient=True)
        except (ClaimLost, AlreadyEnded) as error:
            return type(error).__name__
        finally:
            connection.close()
        return "written"

    with ThreadPoolExecutor(4) as pool:  # A worker repeats a write whose COMMIT got no response.
        results = sorted(pool.map(write, [reaped, current, reaped, current]))
    assert results == ["AlreadyEnded", "ClaimLost", "ClaimLost", "written"]
    assert len(queued()) == 1


def test_job_that_the_reaper_failed_is_not_rerun(nightly: Schedule, settings: Settings) -> None:
    settings.STALL_LIMIT = 1
    job = start()
    reap.reap_dead_worker("w")
    with pytest.raises(AlreadyEnded):
        finish.fail(job, LOST, transient=True)
    assert queued() == []


@pytest.mark.parametrize(("minutes_due", "overdue"), [(1, False), (61, True)])
def test_rerun_is_overdue_an_hour_after_it_was_due(
    nightly: Schedule, minutes_due: int, overdue: bool
) -> None:
    fail()
    due = ago(minutes=minutes_due)
    QueuedJob.objects.filter(status="pending").update(
        created_at=due - timedelta(hours=1), run_at=due, slot=due
    )
    assert health_by_schedule(Schedule.objects.all())[nightly.id].overdue is overdue
    assert [health.overdue for _, health in schedules_with_problems(Schedule.objects.all())] == [overdue]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("succeeds", [True, False])
def test_notifications_announce_the_first_rerun_and_the_final_result(
    nightly: Schedule, make_target: MakeTarget, succeeds: bool
) -> None:
    make_target()
    failed = fail("A long error. " * 200)
    assert collect_notifications() == [("ops", "The backup of shop failed and will run again")]
    assert failed.rerun_at is not None
    facts = Notification.objects.get().facts
    announcement = f"Another run follows at {failed.rerun_at:%Y-%m-%d %H:%M:%S} UTC (re-run 1 of 2)."
    assert facts["detail"].endswith(announcement)
    assert facts["rerun_at"] == failed.rerun_at.isoformat()
    assert pings.ping_message("failure", nightly, failed).endswith(announcement)
    fail()
    assert collect_notifications() == []
    if succeeds:
        finish.complete(start(), **STORED)
    else:
        fail()
    assert collect_notifications() == [
        ("ops", f"The backup of shop {'succeeded again' if succeeds else 'failed'}")
    ]
    assert collect_notifications() == []


def test_failed_backups_page_links_to_its_rerun(nightly: Schedule, user: User, client: Client) -> None:
    failed = fail()
    (rerun,) = queued()
    client.force_login(user)
    page = client.get(f"/admin/jobs/backupjob/{failed.id}/change/").text
    assert "Another run follows at" in page
    assert "Fix the problem" not in page
    assert (link := f"/admin/jobs/queuedjob/{rerun.id}/change/") in page
    assert "Re-run 1 of 2" in client.get(link, follow=True).text


def test_only_the_first_transient_backup_failure_suggests_enabling_reruns(
    nightly: Schedule, user: User
) -> None:
    Schedule.objects.update(rerun_failed=0)
    advice = str(fail().error).split("`")[1]
    services.run_now(nightly, by=user)
    assert fail().error == LOST
    assert queued() == []
    words = shlex.split(advice.replace("NAME", "nightly"))
    call_command("edit_schedule", *words[words.index("edit") + 1 :], user=user.username)
    services.run_now(nightly, by=user)
    fail()
    assert len(queued()) == 1


@pytest.mark.parametrize("number", [-1, MAX_RERUNS + 1])
def test_rerun_failed_setting_has_the_same_range_in_the_resource_and_the_service(
    database: Database, user: User, number: int
) -> None:
    values = {"name": "nightly", "database": "shop", "cron": RARELY, "rerun_failed": MAX_RERUNS}
    schedule = SCHEDULES.create(values, by=user)
    assert (
        SCHEDULES.describe(schedule)["rerun_failed"] == SCHEDULES.read(schedule)["rerun_failed"] == MAX_RERUNS
    )
    with pytest.raises(InvalidValue):
        SCHEDULES.update(schedule, {"rerun_failed": number}, by=user)
    with pytest.raises(InvalidValue, match=f"from 0 to {MAX_RERUNS}"):
        services.update(schedule, replace(services.plan_of(schedule), rerun_failed=number), by=user)
