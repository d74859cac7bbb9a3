from __future__ import annotations

import pytest

from bench.crowd import Crowd
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, RestoreJob
from schedules.models import Schedule

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def test_a_crowd_is_as_large_as_it_says(crowd: Crowd) -> None:
    assert Database.objects.count() == 500
    assert Database.objects.filter(user=crowd.ordinary).count() == 300
    assert 197_000 <= BackupJob.objects.count() <= 200_100
    assert BackupCopy.objects.count() > BackupJob.objects.filter(status="completed").count()
    assert BackupJob.objects.filter(status="running").exists()
    assert QueuedJob.objects.filter(status="pending").exists()
    assert RestoreJob.objects.count() > 4000
    assert Schedule.objects.count() == 450
