"""Skipped runs are permanent history."""

from __future__ import annotations

import pytest
from django.conf import settings

from schedules import tick
from schedules.models import SkippedSlot
from tests.schedules.conftest import MakeSchedule, ago

pytestmark = pytest.mark.django_db


def test_old_skipped_runs_are_kept(make_schedule: MakeSchedule) -> None:
    SkippedSlot.objects.create(schedule=make_schedule(), slot=ago(days=1000), reason="…")

    assert tick.purge_old_skips() == 0
    assert SkippedSlot.objects.exists()
    assert "schedules.tick.purge_old_skips" not in {path for path, _, _ in settings.UPKEEP_DUTIES}
