"""What `doctor` says of schedules."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.db.models.functions import Now

from jobs.catalog.storages import default_storage
from jobs.health.doctor.finding import Finding, Level
from jobs.models import BackupCopy, QueuedJob, Storage
from schedules.doctor import check_schedules
from schedules.models import Schedule, ScheduleStorage
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.test_health import Run, run

__all__ = ["run"]

pytestmark = pytest.mark.django_db


def said() -> Finding:
    (finding,) = check_schedules()
    return finding


@pytest.fixture
def nightly(make_schedule: MakeSchedule) -> Schedule:
    return make_schedule(next_run_at=Now() + timedelta(hours=9))


def change(schedule: Schedule, **columns: Any) -> None:
    Schedule.objects.filter(pk=schedule.pk).update(**columns)


def test_a_schedule_that_keeps_its_promise_is_well(nightly: Schedule, run: Run) -> None:
    change(nightly, last_slot=ago(hours=15))
    run(nightly, "completed", hours_ago=14.9)

    assert (said().level, said().subject) == (Level.OK, "schedule 'nightly'")


def test_an_overdue_one_says_since_when(nightly: Schedule) -> None:
    change(nightly, next_run_at=ago(hours=3))

    found = said()

    assert (found.level, "overdue" in found.message, "runworker" in found.remedy) == (
        Level.FAILED,
        True,
        True,
    )
    assert f"{ago(hours=3):%Y-%m-%d %H:%M}"[:13] in found.message


def test_one_that_never_fired_is_told(nightly: Schedule) -> None:
    change(nightly, next_run_at=None)
    assert said().level is Level.OK  # the next tick computes it
    change(nightly, created_at=ago(hours=1))
    assert (said().level, "No worker has processed" in said().message) == (Level.FAILED, True)


def test_a_promise_that_was_not_kept_is_told_whatever_became_of_the_run(nightly: Schedule, run: Run) -> None:
    run(nightly, "completed", hours_ago=40)
    run(nightly, "cancelled", hours_ago=14)
    change(nightly, last_slot=ago(hours=15))

    found = said()

    assert (found.level, "backup due at" in found.message) == (Level.FAILED, True)
    assert "Back up 'shop' now" in found.remedy


def test_a_run_under_way_keeps_the_promise(nightly: Schedule) -> None:
    change(nightly, last_slot=ago(hours=15))
    assert "Last successful backup: none" in said().message
    QueuedJob.objects.create(
        queue="backup", user=nightly.user, payload={}, status="active", schedule_id=nightly.id,
        slot=ago(hours=15), claim_id=nightly.id, locked_by="w", locked_at=Now(), heartbeat_at=Now(),
    )  # fmt: skip
    assert said().level is Level.OK


def test_failed_runs_are_counted(nightly: Schedule, run: Run) -> None:
    run(nightly, "failed", hours_ago=2)
    run(nightly, "failed", hours_ago=1)

    assert "last 2 runs failed" in said().message


def test_a_broken_row_says_why(nightly: Schedule) -> None:
    change(nightly, broken="No such zone.")

    assert "cannot run: No such zone." in said().message


def test_a_storage_that_failed_its_test_is_named(nightly: Schedule) -> None:
    storage = default_storage()
    Storage.objects.filter(pk=storage.pk).update(test_result={"put": "denied"})
    ScheduleStorage.objects.create(schedule=nightly, storage=storage)

    assert (said().level, f"{storage.name!r} failed its last test" in said().message) == (Level.FAILED, True)


def test_late_copies_and_retention_are_doubtful(nightly: Schedule, run: Run) -> None:
    backup = run(nightly, "completed", hours_ago=1)
    BackupCopy.objects.create(
        backup=backup, storage=default_storage(), storage_key="k", is_first=False, state="failed", error="no"
    )
    change(nightly, retention_error="denied")

    found = said()

    assert (found.level, "1 copy is" in found.message, "denied" in found.message) == (
        Level.WARNING,
        True,
        True,
    )


def test_one_that_is_switched_off_is_well(nightly: Schedule) -> None:
    change(nightly, enabled=False, next_run_at=None, last_slot=ago(days=9), created_at=ago(days=10))

    assert (said().level, said().message) == (Level.OK, "disabled")
