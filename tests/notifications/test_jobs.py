"""What jobs give cause for: told once, to their owner, as it was wished."""

from __future__ import annotations

from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.models import BackupJob, Database, Instance, Notification, QueuedJob
from jobs.models.instance import instance_key
from jobs.notifications import outbox
from tests.notifications.conftest import ALL, MakeTarget, ended, later, runs, tell
from tests.schedules.conftest import MakeSchedule

pytestmark = pytest.mark.django_db

FAILED = ("ops", "The backup of shop failed")
AGAIN = ("ops", "The backup of shop succeeded again")
COMPLETED = ("ops", "The backup of shop completed")


def test_each_job_by_hand_is_told_once(database: Database, make_target: MakeTarget) -> None:
    make_target()
    ended(database)
    ended(database)
    ended(database, "completed", queue="restore")
    ended(database, "cancelled")

    assert tell() == [FAILED, FAILED, ("ops", "The restore into shop completed")]
    assert tell() == []


def test_schedule_that_goes_on_failing_is_told_once_a_day_and_when_it_is_good_again(
    make_schedule: MakeSchedule, make_target: MakeTarget
) -> None:
    make_target()
    schedule = make_schedule()
    runs(schedule, "completed", "failed", "failed", "failed", ago=60)
    assert tell() == [COMPLETED, FAILED]

    later(hours=21)
    runs(schedule, "failed", ago=50)
    assert tell() == [FAILED]

    BackupJob.objects.filter(status="failed").delete()  # as retention may
    runs(schedule, "completed", ago=40)
    assert tell() == [AGAIN]
    assert len(set(Notification.objects.exclude(kind="success").values_list("thread"))) == 1

    runs(schedule, "completed", ago=30)
    assert tell() == [COMPLETED]


def test_after_days_without_a_look_nothing_is_lost(database: Database, make_target: MakeTarget) -> None:
    make_target(since=Now() - timedelta(days=5))
    ended(database, completed_at=Now() - timedelta(days=2))
    instance_key()
    Instance.objects.update(notified_until=Now() - timedelta(days=3))
    outbox.collect_problems()

    assert tell() == [FAILED]


def test_who_was_not_told_of_the_failure_is_not_told_of_its_end(
    make_schedule: MakeSchedule, make_target: MakeTarget
) -> None:
    schedule = make_schedule()
    runs(schedule, "failed", "failed", ago=60)
    make_target(since=Now() - timedelta(seconds=50))
    runs(schedule, "completed", ago=40)

    assert tell() == [COMPLETED]


def test_only_the_owner_is_told_not_even_a_superuser(
    database: Database, make_target: MakeTarget, other_user: User, superuser: User
) -> None:
    make_target()
    make_target("eve", user=other_user)
    make_target("root", user=superuser, kinds=["failed"])
    ended(database)

    assert tell() == [FAILED]


def test_only_what_was_wished(
    database: Database, make_target: MakeTarget, make_schedule: MakeSchedule
) -> None:
    nightly = make_schedule()
    make_target("1 all")
    make_target("2 no failures", kinds=[kind for kind in ALL if kind != "failed"])
    make_target("3 off", enabled=False)
    make_target("4 this database", chosen=[database.pk])
    make_target("5 this schedule", chosen=[nightly.pk])
    make_target("6 another", chosen=[make_schedule("other").pk])
    runs(nightly, "failed", ago=60)
    ended(database)

    assert [name[0] for name, _ in tell()] == ["1", "1", "4", "4", "5"]


def test_account_that_is_switched_off_is_told_nothing(database: Database, make_target: MakeTarget) -> None:
    make_target()
    ended(database)
    User.objects.update(is_active=False)

    assert tell() == []


def test_message_says_what_happened_and_where_to_look(
    make_schedule: MakeSchedule, make_target: MakeTarget
) -> None:
    make_target()
    runs(make_schedule(), "completed", ago=60)
    assert tell() == [COMPLETED]

    facts = Notification.objects.get().facts
    job = QueuedJob.objects.get()
    assert facts["path"] == f"/admin/jobs/backupjob/{job.pk}/change/"
    assert (facts["job"], facts["queue"], facts["database"], facts["schedule"]) == (
        str(job.pk), "backup", "shop", "nightly",
    )  # fmt: skip
    assert facts["size"]
    assert facts["duration"] is not None
