from __future__ import annotations

import pytest

from bench.crowd import Crowd
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, RestoreJob
from schedules.models import Schedule

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def test_scale_data_set_has_the_expected_numbers_of_databases_jobs_and_schedules(crowd: Crowd) -> None:
    assert Database.objects.count() == 500
    assert Database.objects.filter(user=crowd.ordinary).count() == 300
    assert 197_000 <= BackupJob.objects.count() <= 200_100
    assert BackupCopy.objects.count() > BackupJob.objects.filter(status="completed").count()
    assert BackupJob.objects.filter(status="running").exists()
    assert QueuedJob.objects.filter(status="pending").exists()
    assert RestoreJob.objects.count() > 4000
    assert Schedule.objects.count() == 450
