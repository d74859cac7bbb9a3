"""Repair of schedules whose `next_run_at` is too late, and expiry of records of skipped runs.

The scheduler tick would never notice these. A clock that briefly ran ahead skips every run until that time,
and new time zone rules can move a run earlier.
"""

from __future__ import annotations

import logging

from jobs.db.sql import execute, fetch_rows
from schedules import cron
from schedules.models import Schedule
from schedules.tick import sql

log = logging.getLogger(__name__)

TIMING_FIELDS = ("id", "cron_expression", "timezone", "next_run_at")

SKIP_KEEP_DAYS, PURGE_BATCH = 90, 1000


def repair_next_runs() -> int:
    """Correct schedules whose `next_run_at` is later than their cron expression gives.

    Returns how many changed. This is an upkeep task. Schedules that are changed concurrently are left alone.
    """
    waiting = Schedule.objects.filter(enabled=True, broken=None, next_run_at__isnull=False)
    timings = list(waiting.values(*TIMING_FIELDS))
    (clock,) = fetch_rows(sql.CLOCK, {})
    repaired = 0
    for timing in timings:
        try:
            due = cron.next_run(timing["cron_expression"], timing["timezone"], clock["now"])
        except cron.CronError:  # The scheduler tick reports invalid expressions.
            continue
        if due < timing["next_run_at"] and waiting.filter(**timing).update(next_run_at=due):
            log.warning(
                "schedule %s was to run at %s only: now at %s", timing["id"], timing["next_run_at"], due
            )
            repaired += 1
    return repaired


def purge_old_skips() -> int:
    """Delete skipped run records older than 90 days and return how many. This is an upkeep task."""
    purged = 0
    while True:
        batch = execute(sql.PURGE_SKIPS, {"days": SKIP_KEEP_DAYS, "batch": PURGE_BATCH})
        purged += batch
        if batch < PURGE_BATCH:
            return purged
