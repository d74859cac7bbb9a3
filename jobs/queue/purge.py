"""Deletion of old finished queue rows. Their history rows are kept."""

from __future__ import annotations

from django.conf import settings

from jobs.queue import sql
from jobs.queue.rows import execute

BATCH = 1000


def purge_finished() -> int:
    """Delete queue rows that finished over PURGE_DAYS ago and return their number (upkeep task)."""
    purged = 0
    while True:
        batch = execute(sql.PURGE, {"days": settings.PURGE_DAYS, "batch": BATCH})
        purged += batch
        if batch < BATCH:
            return purged
