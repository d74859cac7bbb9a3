"""The decision for one due schedule: run, skip, only set the next time, or mark it as broken."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import lru_cache
from uuid import UUID

from jobs.db.sql import sanitize_text
from jobs.models import QueuedJob, Storage
from jobs.pgtools.errors import InvalidFlags
from jobs.services import ServiceError, plan_backup
from schedules import cron
from schedules.models import Schedule
from schedules.spec import encryption_recipients

# A run that is later than this counts as missed. Workers tick every 30 seconds.
MISSED_AFTER = timedelta(minutes=5)

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class TickDecision:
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

    def skipped_for_overlap(self, job_id: UUID, status: str) -> TickDecision:
        """Return this decision changed to a skip, because the given earlier job has not finished."""
        state = "runs" if status == "active" else "waits in the queue"
        reason = f"The previous run has not ended: job {job_id} still {state}."
        return replace(self, job=None, left_out=reason, unfinished=job_id)


def decide_run(schedule: Schedule, storages: Sequence[Storage], now: datetime) -> TickDecision:
    """Decide whether a due schedule enqueues a backup, skips the run or only gets its next run time.

    The dump goes to the first of `storages`, or to the database's storage if there are none. This never
    raises: an error affects only its own schedule and is returned as `broken`.
    """
    try:
        return _decide_run(schedule, storages, now)
    except (cron.CronError, InvalidFlags, ServiceError) as error:
        return TickDecision(schedule.id, broken=sanitize_text(str(error)))
    except Exception as error:
        if schedule.broken is None:
            log.exception("schedule %s cannot be read", schedule.id)
        return TickDecision(
            schedule.id, broken=sanitize_text(f"It cannot be read: {type(error).__name__}: {error}")
        )


def _decide_run(schedule: Schedule, storages: Sequence[Storage], now: datetime) -> TickDecision:
    if schedule.user_id != schedule.database.user_id:
        raise ServiceError(
            f"The database {schedule.database.name!r} belongs to another account by now: that account has "
            "to make a schedule of its own."
        )
    job = plan_backup(
        schedule.database,
        schedule.flags,
        storage=next(iter(storages), None),
        seal_to=encryption_recipients(schedule, storages),
        schedule_id=schedule.id,
    )
    due = schedule.next_run_at
    slot, after = _due_and_next(schedule.cron_expression, schedule.timezone, due, now)
    if due is None or due > now:
        return TickDecision(schedule.id, next_run_at=after if due is None else None)
    decision = TickDecision(schedule.id, next_run_at=after, slot=slot)
    late = now - slot > MISSED_AFTER
    if late and schedule.skip_missed:
        return replace(decision, left_out=_missed_reason(slot, due))
    job.slot = slot
    if late:
        job.payload["late"] = True
    return replace(decision, job=job)


@lru_cache(maxsize=2000)
def _due_and_next(
    expression: str, timezone: str, due: datetime | None, now: datetime
) -> tuple[datetime, datetime]:
    """Return the latest due run time and the next one. Earlier missed runs are not caught up.

    If `next_run_at` was set manually to a time that the expression does not match, the run uses that time.
    """
    after = cron.next_run(expression, timezone, now)
    if due is None or due > now:
        return after, after
    return cron.previous_run(expression, timezone, now, due) or due, after


def _missed_reason(slot: datetime, due: datetime) -> str:
    reason = f"Missed: no worker looked within {MISSED_AFTER.total_seconds() / 60:.0f} minutes."
    return f"{reason} So were those from {due:%Y-%m-%d %H:%M} UTC on." if due < slot else reason
