"""The decision for one due schedule: run, skip, only set the next time, or mark it as broken."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import lru_cache
from uuid import UUID

from jobs.models import QueuedJob, Storage
from jobs.pgtools.errors import InvalidFlags
from jobs.queue.rows import storable
from jobs.services import ServiceError, plan_backup
from schedules import cron
from schedules.models import Schedule
from schedules.plans import sealed_to

# A run that is later than this counts as missed. Workers tick every 30 seconds.
GRACE = timedelta(minutes=5)

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Verdict:
    """The scheduler tick's decision for one schedule.

    `next_run_at` is None to leave it unchanged. For a due `slot`, either `job` is the job to enqueue or
    `left_out` is the reason for skipping it. `unfinished` is the id of the earlier job that caused the skip.
    """

    schedule_id: UUID
    next_run_at: datetime | None = None
    slot: datetime | None = None
    job: QueuedJob | None = None
    left_out: str = ""
    unfinished: UUID | None = None
    broken: str | None = None

    def instead_of_overlapping(self, job_id: UUID, status: str) -> Verdict:
        """Return this decision changed to a skip, because the given earlier job has not finished."""
        doing = "runs" if status == "active" else "waits in the queue"
        words = f"The previous run has not ended: job {job_id} still {doing}."
        return replace(self, job=None, left_out=words, unfinished=job_id)


def decide(schedule: Schedule, storages: Sequence[Storage], now: datetime) -> Verdict:
    """Decide what to do for a due schedule.

    The dump goes to the first of `storages`, or to the database's storage if there are none. This never
    raises: an error affects only its own schedule and is returned as `broken`.
    """
    try:
        return _decide(schedule, storages, now)
    except (cron.CronError, InvalidFlags, ServiceError) as error:
        return Verdict(schedule.id, broken=storable(str(error)))
    except Exception as error:
        if schedule.broken is None:
            log.exception("schedule %s cannot be read", schedule.id)
        return Verdict(schedule.id, broken=storable(f"It cannot be read: {type(error).__name__}: {error}"))


def _decide(schedule: Schedule, storages: Sequence[Storage], now: datetime) -> Verdict:
    if schedule.user_id != schedule.database.user_id:
        raise ServiceError(
            f"The database {schedule.database.name!r} belongs to another account by now: that account has "
            "to make a schedule of its own."
        )
    job = plan_backup(
        schedule.database,
        schedule.flags,
        storage=next(iter(storages), None),
        seal_to=sealed_to(schedule, storages),
        schedule_id=schedule.id,
    )
    due = schedule.next_run_at
    slot, after = _times(schedule.cron_expression, schedule.timezone, due, now)
    if due is None or due > now:
        return Verdict(schedule.id, next_run_at=after if due is None else None)
    verdict = Verdict(schedule.id, next_run_at=after, slot=slot)
    late = now - slot > GRACE
    if late and schedule.skip_missed:
        return replace(verdict, left_out=_missed(slot, due))
    job.slot = slot
    if late:
        job.payload["late"] = True
    return replace(verdict, job=job)


@lru_cache(maxsize=2000)
def _times(expression: str, timezone: str, due: datetime | None, now: datetime) -> tuple[datetime, datetime]:
    """Return the latest due run time and the next one. Earlier missed runs are not caught up.

    If `next_run_at` was set manually to a time that the expression does not match, the run uses that time.
    """
    after = cron.next_run(expression, timezone, now)
    if due is None or due > now:
        return after, after
    return cron.previous_run(expression, timezone, now, due) or due, after


def _missed(slot: datetime, due: datetime) -> str:
    words = f"Missed: no worker looked within {GRACE.total_seconds() / 60:.0f} minutes."
    return f"{words} So were those from {due:%Y-%m-%d %H:%M} UTC on." if due < slot else words
