"""When a schedule's backup may give way, and how each interface sets that."""

from __future__ import annotations

import io
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.utils import timezone

from jobs.models import BackupJob, QueuedJob
from jobs.queue import finish
from jobs.queue.claim import claim
from schedules import nightly, reruns, services, tick
from schedules.models import Schedule, SkippedSlot
from schedules.spec import Plan
from tests.schedules.conftest import RARELY

URL = "postgresql://app@127.0.0.1:1/shop"
STORED = {"storage_key": "key", "size": 1, "sha256": "0" * 64}


@pytest.fixture
def schedule(make_database, user, transactional_db):
    plan = Plan("nightly", RARELY, rerun_failed=2, give_way=True)
    return services.create(make_database(URL, "shop"), plan, by=user)


def start_queued():
    QueuedJob.objects.filter(status="pending").update(run_at=timezone.now())
    (job,) = claim("backup", 1, "tests")
    finish.start(job)
    return job


def fire():
    Schedule.objects.update(next_run_at=timezone.now())
    tick.tick()
    return start_queued()


@pytest.mark.parametrize(
    ("earlier", "expected"),
    [
        ([], True),
        (["completed"], True),
        (["failed", "completed"], True),
        (["skipped", "completed"], True),
        (["completed", "failed"], False),
        (["completed", "cancelled"], False),
        (["completed", "running"], False),
        (["completed", "skipped"], False),
        (["skipped"], False),
    ],
    ids=str,
)
def test_a_run_and_its_reruns_give_way_only_if_the_previous_occurrence_has_a_backup(
    schedule, earlier, expected
):
    for number, status in enumerate(earlier):
        slot = timezone.now() - timedelta(days=9 - number)
        if status == "skipped":
            SkippedSlot.objects.create(schedule_id=schedule.id, slot=slot, reason="Missed")
        else:
            BackupJob.objects.create(
                user=schedule.user, schedule_id=schedule.id, slot=slot, status=status, **STORED
            )
    job = fire()
    answers = [reruns.may_give_way(job)]
    for _ in range(2):
        finish.fail(job, "Lost.", transient=True)
        job = start_queued()
        answers.append(reruns.may_give_way(job))
    assert answers == [expected, expected, False]


@pytest.mark.parametrize("change", ["give_way", "enabled", "rerun_failed", "next_run_at", "flags"])
def test_a_run_does_not_give_way_once_no_rerun_would_follow(schedule, change):
    job = fire()
    assert reruns.may_give_way(job)
    values = {
        "rerun_failed": 0,
        "next_run_at": timezone.now() + timedelta(seconds=60),
        "flags": {"jobs": "x"},
    }
    Schedule.objects.update(**{change: values.get(change, False)})
    assert not reruns.may_give_way(job)


def test_only_the_dashboard_preselects_giving_way(make_database, user, client):
    client.force_login(user)
    preselected, _ = nightly.ensure_schedule(make_database(URL, "shop"), "UTC", by=user)
    assert (preselected.give_way, preselected.rerun_failed) == (True, 3)
    page = client.get("/admin/schedules/schedule/add/", follow=True)
    form = page.context["parts"].run_options
    assert (form["give_way"].value(), form["rerun_failed"].value()) == (True, 3)
    assert "transfers everything again" in page.text

    options = ("--database=shop", f"--cron={RARELY}", "--rerun-failed=0")
    call_command("add_schedule", "script", *options, user=user.username)
    scripted = Schedule.objects.filter(name="script").values_list("give_way", "rerun_failed")
    assert scripted.get() == (False, 0)
    warnings = io.StringIO()
    call_command("edit_schedule", "script", "--give-way", user=user.username, stderr=warnings)
    assert "will not give way, because it has no re-runs" in warnings.getvalue()
    assert scripted.get() == (True, 0)
