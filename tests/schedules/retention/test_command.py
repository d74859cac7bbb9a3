"""manage.py prune"""

from __future__ import annotations

import json

import pytest
from django.contrib.auth.models import User

from jobs.models import BackupJob, Database
from schedules.models import Schedule
from tests.dashboard.management.conftest import Call, call
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.retention.conftest import Backup, remaining

__all__ = ["call"]

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@pytest.fixture
def made(
    make_schedule: MakeSchedule, backup: Backup, superuser: User, database: Database
) -> tuple[Schedule, list[BackupJob]]:
    schedule = make_schedule(keep_last=1, keep_failed=0)
    backup(schedule, ago(days=4), status="failed")
    return schedule, [backup(schedule, ago(days=days)) for days in (1, 2)]


Made = tuple[Schedule, list[BackupJob]]


def test_prune_dry_run_lists_each_decision_and_deletes_nothing(call: Call, made: Made) -> None:
    said = call("prune", "--dry-run")
    assert said.code == 0
    lines = said.out.splitlines()
    assert lines[0].split() == ["SCHEDULE", "STORAGE", "BACKUP", "TIME", "SIZE", "ACTION"]
    assert "keep: the newest successful backup, 1 of the last 1" in lines[1]
    assert lines[2].endswith("delete")
    assert "1 failed runs would be deleted" in lines[3]
    assert len(remaining()) == 3


def test_prune_dry_run_prints_each_decision_as_json(call: Call, made: Made) -> None:
    schedule, backups = made
    kept, gone, failed = [json.loads(line) for line in call("prune", "--dry-run", "--json").out.splitlines()]
    assert (kept["backup"], kept["delete"]) == (str(backups[0].id), False)
    assert (gone["backup"], gone["delete"], gone["reasons"]) == (str(backups[1].id), True, "")
    assert gone.keys() == {"schedule", "storage", "backup", "of", "size", "delete", "reasons"}
    assert failed == {"schedule": schedule.name, "failed_runs": 1, "delete": True}


def test_prune_command_is_limited_to_the_given_user_or_schedule(
    call: Call, made: Made, make_schedule: MakeSchedule, backup: Backup, other_user: User
) -> None:
    other = make_schedule("other", keep_last=1)
    for days in (1, 2):
        backup(other, ago(days=days))
    assert "There are no schedules" in call("prune", "--user", other_user.username).out
    assert call("prune", "--schedule", "nightly").out == "nightly: 2 deleted.\n"
    assert call("schedule", "prune", "nightly").out == "nightly: 0 deleted.\n"
    assert call("schedule", "prune", "").code == 2
    assert "not allowed with" in call("schedule", "prune", "nightly", "--schedule", "other").err
    assert json.loads(call("prune", "--json").out.splitlines()[-1]) == {
        "schedule": "other",
        "deleted": 1,
        "error": None,
    }
    assert call("prune", "--schedule", "nothing").code == 2


def test_prune_command_reports_an_invalid_time_zone_and_exits_with_status_1(call: Call, made: Made) -> None:
    Schedule.objects.update(timezone="Mars/Base")
    for arguments in (["prune"], ["prune", "--dry-run"]):
        said = call(*arguments)
        assert said.code == 1
        assert "Mars/Base" in said.err
    assert BackupJob.objects.filter(status="completed").count() == 2
