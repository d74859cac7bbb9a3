"""When scheduled restore drills are queued, and for which backup."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import Group, User

from jobs.models import Database, QueuedJob
from schedules.drills import enqueue_due_drills
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.runs import backup, end_all

pytestmark = pytest.mark.django_db


def drilled() -> list[str]:
    """Return the backup IDs of the queued drills, in the order they were queued."""
    jobs = QueuedJob.objects.filter(payload__mode="drill").order_by("created_at", "id")
    return list(jobs.values_list("payload__backup_id", flat=True))


def test_no_drill_is_queued_for_a_schedule_without_drill_settings(make_schedule: MakeSchedule) -> None:
    backup(make_schedule(), ago(days=1))
    assert enqueue_due_drills() == 0


def test_scheduled_drills_run_one_at_a_time_and_test_the_newest_backup_once(
    make_schedule: MakeSchedule,
) -> None:
    schedule = make_schedule(drill_every=1)
    assert enqueue_due_drills() == 0
    first = backup(schedule, ago(days=3))
    assert [enqueue_due_drills(), enqueue_due_drills()] == [1, 0]
    backup(schedule, ago(days=2))
    newest = backup(schedule, ago(days=1))
    assert enqueue_due_drills() == 0
    end_all()
    assert [enqueue_due_drills(), enqueue_due_drills()] == [1, 0]
    end_all()
    assert enqueue_due_drills() == 0
    assert drilled() == [str(first.id), str(newest.id)]


def test_drill_every_third_backup_does_not_count_failed_backups(make_schedule: MakeSchedule) -> None:
    schedule = make_schedule(drill_every=3)
    backup(schedule, ago(days=5))
    backup(schedule, ago(days=4), "failed")
    backup(schedule, ago(days=3))
    assert enqueue_due_drills() == 0
    third = backup(schedule, ago(days=2))
    assert enqueue_due_drills() == 1
    assert drilled() == [str(third.id)]


def test_weekly_drill_is_due_for_a_backup_that_ends_just_under_a_week_later(
    make_schedule: MakeSchedule,
) -> None:
    schedule = make_schedule(drill_days=7)
    backup(schedule, ago(days=8))
    assert enqueue_due_drills() == 1
    end_all()
    backup(schedule, ago(days=2))
    assert enqueue_due_drills() == 0
    backup(schedule, ago(days=1, hours=1))
    assert enqueue_due_drills() == 1


def test_scheduled_drill_is_queued_even_if_the_owner_has_only_the_viewer_role(
    make_schedule: MakeSchedule, user: User
) -> None:
    """The user who configured the drills had the permission to do so."""
    user.groups.add(Group.objects.get_or_create(name="viewer")[0])
    backup(make_schedule(drill_every=1), ago(days=1))
    assert enqueue_due_drills() == 1


def test_schedule_does_not_drill_a_backup_that_belongs_to_another_database(
    make_schedule: MakeSchedule, user: User
) -> None:
    schedule = make_schedule(drill_every=1)
    made = backup(schedule, ago(days=1))
    made.database = Database.objects.create(user=user, name="other", sealed_url="")
    made.save()
    assert enqueue_due_drills() == 0
