"""The schedule checks of `doctor`."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.db.models.functions import Now

from dashboard.health.doctor.schedules import check_schedules
from jobs.catalog.storages import default_storage
from jobs.models import BackupCopy, QueuedJob, Storage
from jobs.runtime.finding import Finding, Level
from schedules.models import Schedule, ScheduleStorage
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.runs import Run, run

__all__ = ["run"]

pytestmark = pytest.mark.django_db


def only_finding() -> Finding:
    (finding,) = check_schedules()
    return finding


@pytest.fixture
def nightly(make_schedule: MakeSchedule) -> Schedule:
    return make_schedule(next_run_at=Now() + timedelta(hours=9))


def change(schedule: Schedule, **columns: Any) -> None:
    Schedule.objects.filter(pk=schedule.pk).update(**columns)


def test_doctor_passes_a_schedule_whose_last_due_backup_completed(nightly: Schedule, run: Run) -> None:
    change(nightly, last_slot=ago(hours=15))
    run(nightly, "completed", hours_ago=14.9)

    assert (only_finding().level, only_finding().title) == (Level.OK, "schedule 'nightly'")


def test_doctor_fails_an_overdue_schedule_and_says_since_when(nightly: Schedule) -> None:
    change(nightly, next_run_at=ago(hours=3))

    found = only_finding()

    assert (found.level, "overdue" in found.detail, "runworker" in found.remedy) == (
        Level.FAILED,
        True,
        True,
    )
    assert f"{ago(hours=3):%Y-%m-%d %H:%M}"[:13] in found.detail


def test_doctor_fails_an_hour_old_schedule_that_no_worker_has_processed(nightly: Schedule) -> None:
    change(nightly, next_run_at=None)
    assert only_finding().level is Level.OK  # the next tick computes it
    change(nightly, created_at=ago(hours=1))
    assert (only_finding().level, "No worker has processed" in only_finding().detail) == (Level.FAILED, True)


def test_doctor_fails_a_schedule_whose_last_due_backup_was_cancelled(nightly: Schedule, run: Run) -> None:
    run(nightly, "completed", hours_ago=40)
    run(nightly, "cancelled", hours_ago=14)
    change(nightly, last_slot=ago(hours=15))

    found = only_finding()

    assert (found.level, "backup due at" in found.detail) == (Level.FAILED, True)
    assert "Back up 'shop' now" in found.remedy


def test_doctor_passes_a_schedule_whose_due_backup_is_still_running(nightly: Schedule) -> None:
    change(nightly, last_slot=ago(hours=15))
    assert "Last successful backup: none" in only_finding().detail
    QueuedJob.objects.create(
        queue="backup", user=nightly.user, payload={}, status="active", schedule_id=nightly.id,
        slot=ago(hours=15), claim_id=nightly.id, locked_by="w", locked_at=Now(), heartbeat_at=Now(),
    )  # fmt: skip
    assert only_finding().level is Level.OK


def test_doctor_reports_the_number_of_consecutive_failed_runs_of_a_schedule(
    nightly: Schedule, run: Run
) -> None:
    run(nightly, "failed", hours_ago=2)
    run(nightly, "failed", hours_ago=1)

    assert "2 runs failed in a row" in only_finding().detail


def test_doctor_reports_why_a_broken_schedule_cannot_run(nightly: Schedule) -> None:
    change(nightly, broken="No such zone.")

    assert "cannot run. No such zone." in only_finding().detail


def test_doctor_fails_a_schedule_and_names_its_storage_that_failed_the_last_test(nightly: Schedule) -> None:
    storage = default_storage()
    Storage.objects.filter(pk=storage.pk).update(test_result={"put": "denied"})
    ScheduleStorage.objects.create(schedule=nightly, storage=storage)

    assert (only_finding().level, f"{storage.name!r} failed its last test" in only_finding().detail) == (
        Level.FAILED,
        True,
    )


def test_doctor_warns_about_a_schedules_lagging_copies_and_retention_errors(
    nightly: Schedule, run: Run
) -> None:
    backup = run(nightly, "completed", hours_ago=1)
    BackupCopy.objects.create(
        backup=backup, storage=default_storage(), storage_key="k", is_first=False, state="failed", error="no"
    )
    change(nightly, retention_error="denied")

    found = only_finding()

    assert (found.level, "1 copy is" in found.detail, "denied" in found.detail) == (
        Level.WARNING,
        True,
        True,
    )


def test_doctor_passes_a_disabled_schedule(nightly: Schedule) -> None:
    change(nightly, enabled=False, next_run_at=None, last_slot=ago(days=9), created_at=ago(days=10))

    assert (only_finding().level, only_finding().detail) == (Level.OK, "disabled")
