"""Job notifications are sent once, to the job's owner, according to the channel's filters."""

from __future__ import annotations

from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.health import notifying
from jobs.models import BackupJob, Database, Instance, Notification, QueuedJob
from jobs.models.instance import instance_key
from tests.jobs.notifications.conftest import ALL, MakeTarget, collect_notifications, ended, later, runs
from tests.schedules.conftest import MakeSchedule

pytestmark = pytest.mark.django_db

FAILED = ("ops", "The backup of shop failed")
AGAIN = ("ops", "The backup of shop succeeded again")
COMPLETED = ("ops", "The backup of shop completed")


def test_each_failed_or_completed_manual_job_is_notified_once(
    database: Database, make_target: MakeTarget
) -> None:
    make_target()
    ended(database)
    ended(database)
    ended(database, "completed", queue="restore")
    ended(database, "cancelled")

    assert collect_notifications() == [FAILED, FAILED, ("ops", "The restore into shop completed")]
    assert collect_notifications() == []


def test_failing_schedule_is_notified_once_a_day_and_again_when_it_recovers(
    make_schedule: MakeSchedule, make_target: MakeTarget
) -> None:
    make_target()
    schedule = make_schedule()
    runs(schedule, "completed", "failed", "failed", "failed", ago=60)
    assert collect_notifications() == [COMPLETED, FAILED]

    later(hours=21)
    runs(schedule, "failed", ago=50)
    assert collect_notifications() == [FAILED]

    BackupJob.objects.filter(status="failed").delete()  # as retention may
    runs(schedule, "completed", ago=40)
    assert collect_notifications() == [AGAIN]
    assert len(set(Notification.objects.exclude(kind="success").values_list("thread"))) == 1

    runs(schedule, "completed", ago=30)
    assert collect_notifications() == [COMPLETED]


def test_job_failure_is_still_notified_after_days_without_collecting_notifications(
    database: Database, make_target: MakeTarget
) -> None:
    make_target(since=Now() - timedelta(days=5))
    ended(database, completed_at=Now() - timedelta(days=2))
    instance_key()
    Instance.objects.update(notified_until=Now() - timedelta(days=3))
    notifying.collect_problems()

    assert collect_notifications() == [FAILED]


def test_channel_added_after_a_failure_gets_no_recovery_notification(
    make_schedule: MakeSchedule, make_target: MakeTarget
) -> None:
    schedule = make_schedule()
    runs(schedule, "failed", "failed", ago=60)
    make_target(since=Now() - timedelta(seconds=50))
    runs(schedule, "completed", ago=40)

    assert collect_notifications() == [COMPLETED]


def test_job_failure_is_notified_only_to_its_owner_and_not_to_superusers(
    database: Database, make_target: MakeTarget, other_user: User, superuser: User
) -> None:
    make_target()
    make_target("eve", user=other_user)
    make_target("root", user=superuser, kinds=["failed"])
    ended(database)

    assert collect_notifications() == [FAILED]


def test_channel_is_notified_only_of_its_selected_events_databases_and_schedules(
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

    assert [name[0] for name, _ in collect_notifications()] == ["1", "1", "4", "4", "5"]


def test_disabled_user_gets_no_notifications(database: Database, make_target: MakeTarget) -> None:
    make_target()
    ended(database)
    User.objects.update(is_active=False)

    assert collect_notifications() == []


def test_job_notification_contains_the_job_details_and_a_link_to_its_page(
    make_schedule: MakeSchedule, make_target: MakeTarget
) -> None:
    make_target()
    runs(make_schedule(), "completed", ago=60)
    assert collect_notifications() == [COMPLETED]

    facts = Notification.objects.get().facts
    job = QueuedJob.objects.get()
    assert facts["path"] == f"/admin/jobs/backupjob/{job.pk}/change/"
    assert (facts["job"], facts["queue"], facts["database"], facts["schedule"]) == (
        str(job.pk), "backup", "shop", "nightly",
    )  # fmt: skip
    assert facts["size"]
    assert facts["duration"] is not None
