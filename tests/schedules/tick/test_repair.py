from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest

from dashboard.wiring.upkeep import TASKS
from schedules import cron
from schedules.models import Schedule
from schedules.tick import repair_next_runs
from tests.schedules.conftest import RARELY, MakeSchedule, ago, clock, next_of

pytestmark = pytest.mark.django_db


def test_next_run_time_set_a_year_ahead_by_a_wrong_clock_is_repaired(make_schedule: MakeSchedule) -> None:
    ahead = cron.next_run("@daily", "Europe/Berlin", clock() + timedelta(days=366))
    schedule = make_schedule(cron_expression="@daily", timezone="Europe/Berlin", next_run_at=ahead)
    assert repair_next_runs() == 1
    assert next_of(schedule) == cron.next_run("@daily", "Europe/Berlin", clock())
    assert repair_next_runs() == 0
    assert "schedules.tick.repair_next_runs" in {task.name for task in TASKS}


def test_next_run_repair_skips_due_new_disabled_invalid_and_early_schedules(
    make_schedule: MakeSchedule,
) -> None:
    year, soon = clock() + timedelta(days=366), clock() + timedelta(seconds=50)
    make_schedule("due", "@hourly", next_run_at=ago(seconds=9))
    make_schedule("new", "@hourly")
    make_schedule("off", "@hourly", enabled=False, next_run_at=year)
    make_schedule("sooner", RARELY, next_run_at=soon)
    make_schedule("odd", "at noon", next_run_at=year)
    before = set(Schedule.objects.values_list("name", "next_run_at"))
    assert repair_next_runs() == 0
    assert set(Schedule.objects.values_list("name", "next_run_at")) == before


def test_next_run_repair_does_not_overwrite_a_concurrent_schedule_edit(
    make_schedule: MakeSchedule, monkeypatch: pytest.MonkeyPatch
) -> None:
    schedule = make_schedule(cron_expression="@hourly", next_run_at=clock() + timedelta(days=366))
    saved = clock() + timedelta(days=20)
    computed = cron.next_run

    def next_run(*args: Any) -> datetime:
        Schedule.objects.filter(id=schedule.id).update(cron_expression="@monthly", next_run_at=saved)
        return computed(*args)

    monkeypatch.setattr(cron, "next_run", next_run)
    assert repair_next_runs() == 0
    assert next_of(schedule) == saved
