"""Whose turn it is to be proven."""

from __future__ import annotations

from datetime import datetime

import pytest
from django.contrib.auth.models import Group, User
from django.db.models.functions import Now

from jobs.catalog.storages import default_storage
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob
from schedules.drills import enqueue_due_drills
from schedules.models import Schedule
from tests.schedules.conftest import MakeSchedule, ago

pytestmark = pytest.mark.django_db


def backup(schedule: Schedule, ended: datetime, status: str = "completed") -> BackupJob:
    made = BackupJob.objects.create(
        user=schedule.user, database=schedule.database, database_name="shop", schedule_id=schedule.id,
        status=status, started_at=ended, completed_at=ended, storage_key="k", size=1, sha256="0" * 64,
    )  # fmt: skip
    state = "good" if status == "completed" else "failed"
    BackupCopy.objects.create(backup=made, storage=default_storage(), storage_key=str(made.id), state=state)
    return made


def drilled() -> list[str]:
    """The backups that drills were asked for, in that order."""
    jobs = QueuedJob.objects.filter(payload__mode="drill").order_by("created_at", "id")
    return list(jobs.values_list("payload__backup_id", flat=True))


def end_all() -> None:
    QueuedJob.objects.update(status="completed", completed_at=Now())


def test_nobody_asked(make_schedule: MakeSchedule) -> None:
    backup(make_schedule(), ago(days=1))
    assert enqueue_due_drills() == 0


def test_each_backup_once_and_one_at_a_time(make_schedule: MakeSchedule) -> None:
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


def test_one_of_three_of_which_failed_runs_are_none(make_schedule: MakeSchedule) -> None:
    schedule = make_schedule(drill_every=3)
    backup(schedule, ago(days=5))
    backup(schedule, ago(days=4), "failed")
    backup(schedule, ago(days=3))
    assert enqueue_due_drills() == 0
    third = backup(schedule, ago(days=2))
    assert enqueue_due_drills() == 1
    assert drilled() == [str(third.id)]


def test_once_a_week_though_the_backup_ends_a_little_earlier(make_schedule: MakeSchedule) -> None:
    schedule = make_schedule(drill_days=7)
    backup(schedule, ago(days=8))
    assert enqueue_due_drills() == 1
    end_all()
    backup(schedule, ago(days=2))
    assert enqueue_due_drills() == 0
    backup(schedule, ago(days=1, hours=1))
    assert enqueue_due_drills() == 1


def test_an_owner_who_may_only_look_has_them_all_the_same(make_schedule: MakeSchedule, user: User) -> None:
    """Whoever set it up might."""
    user.groups.add(Group.objects.get_or_create(name="viewer")[0])
    backup(make_schedule(drill_every=1), ago(days=1))
    assert enqueue_due_drills() == 1


def test_a_backup_of_another_database_is_none_of_its_own(make_schedule: MakeSchedule, user: User) -> None:
    schedule = make_schedule(drill_every=1)
    made = backup(schedule, ago(days=1))
    made.database = Database.objects.create(user=user, name="other", sealed_url="")
    made.save()
    assert enqueue_due_drills() == 0
