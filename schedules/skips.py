"""Expiry of skipped run records, of which a schedule that runs every minute can produce many."""

from __future__ import annotations

from jobs.queue.rows import execute
from schedules import sql

KEEP_DAYS, BATCH = 90, 1000


def forget_old() -> int:
    """Delete skipped run records older than 90 days and return how many. This is an upkeep task."""
    forgotten = 0
    while True:
        batch = execute(sql.FORGET_SKIPS, {"days": KEEP_DAYS, "batch": BATCH})
        forgotten += batch
        if batch < BATCH:
            return forgotten
