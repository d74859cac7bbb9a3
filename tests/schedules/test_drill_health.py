"""A scheduled drill that fails or cannot run makes its schedule unhealthy."""

from __future__ import annotations

import pytest
from django.db.models.functions import Now

from dashboard.health.doctor import schedules as doctor
from dashboard.monitoring import metrics
from dashboard.monitoring.endpoints import instance_status
from jobs.models import BackupJob, RestoreJob
from jobs.runtime.finding import Level
from schedules import listing
from schedules.drills import enqueue_due_drills
from schedules.health import health_by_schedule, schedules_with_problems
from schedules.models import Schedule
from tests.dashboard.pages.conftest import browser
from tests.schedules.conftest import MakeSchedule, ago, clock, fresh
from tests.schedules.runs import backup, end_all

pytestmark = pytest.mark.django_db


@pytest.fixture
def nightly(make_schedule: MakeSchedule) -> Schedule:
    return make_schedule(drill_every=1)


def drill(schedule: Schedule, status: str, *, days_ago: int, proof: str | None = None) -> BackupJob:
    """Make a backup, let the schedule queue its drill and record the result as a worker does."""
    tested = backup(schedule, ago(days=days_ago))
    assert enqueue_due_drills() == 1
    row = RestoreJob.objects.create(
        id=fresh(schedule).drill_id, user=schedule.user, mode="drill", backup=tested, status=status,
        proof=proof, completed_at=clock(), error="No key can decrypt it." if status == "failed" else None,
    )  # fmt: skip
    RestoreJob.objects.filter(pk=row.pk).update(created_at=clock())
    BackupJob.objects.filter(pk=tested.pk).update(proof=proof, proof_at=Now() if proof else None)
    end_all()
    return tested


def state(schedule: Schedule) -> str:
    found = health_by_schedule(Schedule.objects.all())[schedule.pk]
    assert bool(schedules_with_problems(Schedule.objects.all())) == (not found.is_healthy)
    return listing.describe_health(fresh(schedule), found)


@pytest.mark.parametrize(("proof", "label"), [("failed", "drill failed"), (None, "drill could not run")])
def test_failed_drill_shows_in_schedule_health_doctor_metrics_status_and_overview(
    nightly: Schedule, proof: str | None, label: str
) -> None:
    drill(nightly, "failed", days_ago=2, proof=proof)
    assert state(nightly) == label
    (finding,) = doctor.check_schedules()
    assert finding.level is Level.FAILED
    assert finding.detail.endswith(f"The last {label}: No key can decrypt it.")
    (gauge,) = (
        family for family in metrics.collect_metrics() if family.name == "pgbr_schedule_drill_failing"
    )
    assert gauge.samples[0].value == 1
    assert instance_status(None)["schedules"]["drill_failed"] == 1
    client = browser(nightly.user)
    assert label in client.get("/admin/schedules/schedule/").content.decode()
    overview = client.get("/admin/").content.decode()
    assert "needs attention." in overview
    assert overview.count("did not pass its last drill") + overview.count("that failed its drill") == 1


def test_schedule_stays_unhealthy_after_a_failed_drill_until_a_later_drill_passes(nightly: Schedule) -> None:
    drill(nightly, "failed", days_ago=5).delete()
    assert RestoreJob.objects.get().backup is None
    drill(nightly, "cancelled", days_ago=4)
    drill(nightly, "running", days_ago=3)
    assert state(nightly) == "drill could not run"
    drill(nightly, "completed", days_ago=2, proof="partly")
    assert state(nightly) == "healthy"


def test_passing_manual_drill_of_the_same_backup_clears_the_schedules_drill_failure(
    nightly: Schedule,
) -> None:
    older = drill(nightly, "completed", days_ago=3, proof="proven")
    tested = drill(nightly, "failed", days_ago=2)
    (finding,) = doctor.check_schedules()
    assert f"manage.py backups drill {tested.pk}" in finding.remedy
    for passed, expected in ((older, "drill could not run"), (tested, "healthy")):
        BackupJob.objects.filter(pk=passed.pk).update(proof="proven", proof_at=clock())
        assert state(nightly) == expected


def test_disabling_drills_clears_the_schedules_drill_failure(nightly: Schedule) -> None:
    drill(nightly, "failed", days_ago=2)
    Schedule.objects.update(drill_every=None)
    assert state(nightly) == "healthy"
