"""Follow docs/schedules.md."""

from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from jobs.models import BackupCopy
from schedules import nightly
from schedules.models import Schedule
from schedules.retention import Policy

pytestmark = pytest.mark.slow


def test_the_guide_creates_the_buttons_schedule_and_stores_its_backup(guide, shop, start_worker):
    start_worker()
    page = guide("schedules.md")
    page.run(until="schedule run")
    schedule = Schedule.objects.get()
    assert (schedule.cron_expression, schedule.drill_days) == (nightly.CRON, 7)
    assert Policy.of(schedule) == nightly.POLICY
    assert (schedule.rerun_failed, schedule.give_way) == (3, True)
    assert f"{schedule.next_run_at.astimezone(ZoneInfo('Europe/Berlin')):%H:%M}" == "03:30"

    # A drill would start after the backup, and change the listings at an unknown moment.
    Schedule.objects.update(drill_days=None)
    page.run()

    copy = BackupCopy.objects.get(backup__schedule_id=schedule.pk)
    assert (Path(copy.storage.folder) / copy.storage_key).read_bytes().startswith(b"PGDMP")
