"""Repair of schedules whose `next_run_at` is later than their next scheduled time.

The scheduler tick would never notice these. A clock that briefly ran ahead skips every run until that time,
and new time zone rules can move a run earlier.
"""

from __future__ import annotations

import logging

from jobs.queue.rows import rows
from schedules import cron, sql
from schedules.models import Schedule

log = logging.getLogger(__name__)

TIMING = ("id", "cron_expression", "timezone", "next_run_at")


def set_right() -> int:
    """Move each late `next_run_at` back to the next scheduled time, and return how many changed.

    This is an upkeep task. Schedules that are changed concurrently are left alone.
    """
    waiting = Schedule.objects.filter(enabled=True, broken=None, next_run_at__isnull=False)
    timings = list(waiting.values(*TIMING))
    (clock,) = rows(sql.CLOCK, {})
    mended = 0
    for timing in timings:
        try:
            due = cron.next_run(timing["cron_expression"], timing["timezone"], clock["now"])
        except cron.CronError:  # The scheduler tick reports invalid expressions.
            continue
        if due < timing["next_run_at"] and waiting.filter(**timing).update(next_run_at=due):
            log.warning(
                "schedule %s was to run at %s only: now at %s", timing["id"], timing["next_run_at"], due
            )
            mended += 1
    return mended
