"""Retention and schedule health after a schedule's options change its scope."""

from __future__ import annotations

from typing import Any

import pytest

from dashboard.health.doctor import schedules as doctor
from jobs.catalog import deletion
from jobs.models import BackupJob, Storage
from jobs.runtime.finding import Level
from schedules.health import health_by_schedule
from schedules.models import Schedule
from schedules.prune.task import prune_schedule
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.retention.conftest import Backup

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
FLAGS: dict[str, dict[str, Any]] = {"F": {}, "t": {"tables": ["orders"]}, "s": {"schema_only": True}}


@pytest.mark.parametrize(
    ("policy", "history", "kept"),
    [  # oldest first: F is full, t one table, s schema only, and a dot a deleted backup
        ({"keep_last": 2}, "FFFsss", ".FF.ss"),
        ({"keep_last": 2}, "sssFFF", "....FF"),
        ({"keep_last": 1}, "FFttss", ".F.t.s"),
        ({"keep_daily": 2}, "FFFsss", ".FF.ss"),
        ({"keep_days": 1}, "FFss", ".F.s"),
        ({"keep_bytes": 1}, "FFttss", ".F.t.s"),
    ],
)
def test_retention_never_expires_a_full_backup_in_favour_of_a_partial_one(
    make_schedule: MakeSchedule, backup: Backup, policy: dict[str, int], history: str, kept: str
) -> None:
    schedule = make_schedule(**policy)
    made = [backup(schedule, ago(days=20 - day), flags=FLAGS[letter]) for day, letter in enumerate(history)]
    prune_schedule(schedule)
    left = set(BackupJob.objects.all())
    assert "".join(letter if row in left else "." for letter, row in zip(history, made, strict=True)) == kept


def test_the_last_full_copy_is_not_deleted_on_an_outdated_decision(
    make_schedule: MakeSchedule, backup: Backup, storage: Storage
) -> None:
    schedule = make_schedule(keep_last=1)
    full = backup(schedule, ago(days=3))
    backup(schedule, ago(days=2), flags=FLAGS["s"])
    assert deletion.mark_expired(schedule.id, storage.id, [full.id]) == []


def test_schema_only_backup_does_not_make_a_full_backup_schedule_healthy(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule = make_schedule(flags=FLAGS["s"])
    backup(schedule, ago(days=2), flags=FLAGS["s"])
    assert health_by_schedule(Schedule.objects.all())[schedule.pk].is_healthy
    Schedule.objects.update(flags={})
    assert not health_by_schedule(Schedule.objects.all())[schedule.pk].is_healthy
    full = backup(schedule, ago(days=3))
    assert health_by_schedule(Schedule.objects.all())[schedule.pk].last_success_id == full.pk


def test_doctor_warns_until_a_schedule_backs_up_data(make_schedule: MakeSchedule) -> None:
    make_schedule("definitions", flags=FLAGS["s"])
    (finding,) = doctor.check_schedules()
    assert "No schedule backs up the data of 'shop'" in finding.detail
    make_schedule("full")
    assert {finding.level for finding in doctor.check_schedules()} == {Level.OK}
